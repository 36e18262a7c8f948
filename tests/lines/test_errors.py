"""The errors of calls by a line are understood across releases."""

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.lines.errors import decode_error, encode_error


def test_a_foreign_error_travels_under_the_released_name() -> None:
    encoded = encode_error(KeyError("rope"))
    assert b"paxos_ray.client.link" in encoded
    error = decode_error(encoded)
    assert (type(error), str(error)) == (CallFailed, "KeyError: 'rope'")
