"""A method that returns the result of a rate limiter's `acquire` still responds with null."""


def test_a_grant_is_null(paxos_island):
    from paxos_ray.http.signatures import encoded  # FastAPI is slow to import

    assert encoded(paxos_island.rate_limiter("api", 5, period_s=60).acquire()) == b"null"
