"""Tracking a grant does not restrict the leases that an island accepts."""

from math import inf

from paxos_ray.handles.grants import Lease


def test_a_lease_that_is_too_long_for_a_float_never_expires():
    assert Lease.starting_now(10**400).left_s(1.0) == inf
    assert Lease.starting_now(5_000).length_s == 5
