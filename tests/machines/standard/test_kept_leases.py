"""A lease that is kept alive outlasts its session, on a log whose stamps the tests choose."""

import pytest

from paxos_ray import NotHeld, UnknownMethod
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.operations import (
    SEED_BYTES,
    encode_clock,
    encode_close,
    encode_pass,
    encode_raise,
)
from tests.machines.shop import Shop

REQUESTS = {"lock": "acquire", "semaphore": "acquire", "election": "campaign", "queue": "take"}
RELEASES = {"lock": "release", "semaphore": "release", "election": "resign", "queue": "release"}


class Caller(Shop):
    """A session that uses the object `x`."""

    def __init__(self, log, kind):
        super().__init__(log)
        self.kind = kind

    def change(self, method, *arguments):
        return value_of(*self.send(("x", f"{self.kind}.{method}", arguments)))

    def holds_at(self, stamp):
        """Advance to a stamp, and return which of the first two requests hold the object."""
        self.log.append(encode_pass(), stamp)
        self.twin()
        states = {n: self.replica.query("x", f"{self.kind}.state", (n,))[0] for n in (1, 2)}
        return [n for n, state in states.items() if state not in ("waiting", "gone")]


@pytest.fixture(params=REQUESTS)
def holder(request, log):
    """A holder with number 1, behind which another session waits with number 2."""
    log.append(encode_raise(LEVEL, ()))
    holder, waiter = Caller(log, request.param), Caller(log, request.param)
    if request.param == "queue":
        holder.change("put", "job")
    for caller in (holder, waiter):
        caller.change(REQUESTS[request.param])
    return holder


def test_a_closed_session_keeps_its_grant_until_the_lease_ends(holder, log):
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session), 100)
    assert holder.replica.due() == 500
    assert holder.holds_at(499) == [1]
    assert holder.holds_at(500) == [2]


def test_an_ordinary_lease_still_ends_with_its_session(holder, log):
    holder.change("renew", 1, 500)
    log.append(encode_close(holder.session), 100)
    assert holder.holds_at(100) == [2]


@pytest.mark.parametrize("lease_ms", [None, 10**9])
def test_a_plain_renewal_cannot_make_a_dead_holder_last_longer(holder, log, lease_ms):
    holder.change("keep_alive", 1, 500)
    holder.change("renew", 1, lease_ms)
    log.append(encode_close(holder.session), 100)
    assert holder.holds_at(599) == [1]
    assert holder.holds_at(600) == [2]


def test_a_release_is_immediate_and_leaves_nothing_behind(holder):
    holder.change("keep_alive", 1, 500)
    holder.change(RELEASES[holder.kind], 1)
    assert holder.holds_at(0) == [2]
    assert not holder.replica._objects._machines["x"]._kept_alive


def test_only_the_holder_keeps_a_lease_alive(holder, log):
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session), 100)
    for number in (1, 2, 3):
        with pytest.raises(NotHeld):
            Caller(log, holder.kind).change("keep_alive", number, 500)


def test_the_previous_level_rejects_it_as_the_previous_release_does(log):
    log.append(encode_raise(Feature.KEPT_LEASES - 1, ()))
    caller = Caller(log, "lock")
    caller.change("acquire")
    with pytest.raises(
        UnknownMethod, match=r"a lock has no method 'lock\.keep_alive' that changes"
    ):
        caller.change("keep_alive", 1, 500)


def test_the_replica_keeps_no_record_of_objects_whose_holder_is_gone(holder, log):
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session), 100)
    assert (0, 0) not in holder.replica._objects._owners


def set_clock(log, offset_ms, process):
    log.append(encode_clock(offset_ms, bytes(SEED_BYTES), (process, b"machine")))


@pytest.mark.parametrize("is_closed_first", [False, True])
def test_downtime_counts_for_a_holder_that_is_gone(holder, log, is_closed_first):
    set_clock(log, 0, b"first")
    holder.change("keep_alive", 1, 5_000)
    if is_closed_first:
        log.append(encode_close(holder.session))
    set_clock(log, 1_050, b"second")  # 50 ms of each jump may be drift
    holder.twin()
    set_clock(log, 3_100, b"third")
    log.append(encode_close(holder.session))
    assert holder.replica.due() == 2_000
    assert holder.holds_at(1_999) == [1]
    assert holder.holds_at(2_000) == [2]


def test_a_holder_that_outlives_a_restart_keeps_its_whole_lease(holder, log):
    set_clock(log, 0, b"first")
    holder.change("keep_alive", 1, 500)
    set_clock(log, 3_600_000, b"second")
    assert holder.holds_at(499) == [1]
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session))
    assert holder.holds_at(998) == [1]
    assert holder.holds_at(999) == [2]


def test_a_clock_that_jumps_in_a_running_process_is_not_downtime(holder, log):
    set_clock(log, 0, b"first")
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session))
    set_clock(log, 3_600_000, b"first")
    assert holder.holds_at(499) == [1]


def test_the_previous_level_ignores_downtime_as_the_previous_release_does(log):
    log.append(encode_raise(Feature.LEASE_DOWNTIME - 1, ()))
    holder = Caller(log, "lock")
    set_clock(log, 0, b"first")
    holder.change("acquire")
    holder.change("keep_alive", 1, 500)
    log.append(encode_close(holder.session))
    set_clock(log, 3_600_000, b"second")
    assert holder.holds_at(499) == [1]
