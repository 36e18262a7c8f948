"""Every duration can be an integer, a float or a `timedelta`."""

import math
import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import numpy as np
import pytest

import paxos_ray
from paxos_ray import InvalidArgument, InvalidArguments, TimedOut, testing
from paxos_ray.machines.level import Feature
from paxos_ray.testing import LocalIsland


@pytest.fixture
def local() -> Iterator[LocalIsland]:
    with testing.island() as island:
        yield island


def expiry_of_put(island: LocalIsland, ms: Any) -> Any:
    island.map("m").put("a", 1, ttl_ms=ms)
    return island.map("m").entry.remote("a").result()[3]  # type: ignore[index]


def expiry_in_a_transaction(island: LocalIsland, ms: Any) -> Any:
    return island.map("m").transaction([], [("put", "a", 1, ms), ("entry", "a")])[1][1][3]


def expiry_of_lock(island: LocalIsland, ms: Any) -> Any:
    island.lock("l").acquire(lease_ms=ms)
    return island.lock("l").holder()[2]  # type: ignore[index]


def expiry_of_renewal(island: LocalIsland, ms: Any) -> Any:
    return island.semaphore("s").renew(island.semaphore("s").acquire(), ms)


def expiry_of_term(island: LocalIsland, ms: Any) -> Any:
    island.election("e").campaign(lease_ms=ms)
    return island.election("e").leader()[2]  # type: ignore[index]


EXPIRIES = [
    expiry_of_put,
    expiry_in_a_transaction,
    expiry_of_lock,
    expiry_of_renewal,
    expiry_of_term,
]
WRONG = [math.nan, math.inf, -0.5, -1, timedelta(microseconds=-1), True, "1"]


@pytest.mark.parametrize("expiry", EXPIRIES)
@pytest.mark.parametrize(
    ("duration", "ms"),
    [
        (300_000.0, 300_000),
        (0.2, 1),
        (np.float32(1.5), 2),
        (timedelta(minutes=5), 300_000),
        (timedelta(microseconds=1_001), 2),
    ],
)
def test_the_island_gets_whole_milliseconds(
    local: LocalIsland, expiry: Callable[..., Any], duration: Any, ms: int
) -> None:
    expires = expiry(local, duration)
    assert (type(expires), expires) == (int, ms)


@pytest.mark.parametrize("expiry", EXPIRIES)
@pytest.mark.parametrize("wrong", [*WRONG, 0.0, timedelta()], ids=repr)
def test_an_invalid_duration_is_rejected(
    local: LocalIsland, expiry: Callable[..., Any], wrong: Any
) -> None:
    with pytest.raises(InvalidArguments, match="_ms must be a finite number of milliseconds"):
        expiry(local, wrong)


@paxos_ray.replicated
class Alarm:
    def __init__(self) -> None:
        self.rang: list[int] = []

    def set(self, verb: str, ms: Any) -> None:
        getattr(paxos_ray.context(), verb)(ms, self.ring)

    def ring(self) -> None:
        self.rang.append(paxos_ray.context().stamp)

    def read(self) -> list[int]:
        return self.rang


def test_timers(local: LocalIsland) -> None:
    alarm = local.deploy("alarm", Alarm)
    alarm.set("after", 99.5)
    alarm.set("every", timedelta(seconds=1))
    for wrong in WRONG:
        with pytest.raises(InvalidArguments, match="the time for after must be"):
            alarm.set("after", wrong)
    with pytest.raises(InvalidArguments, match="at least 1 ms"):
        alarm.set("every", timedelta())
    local.advance(timedelta(seconds=2))
    assert alarm.read() == [100, 1_000, 2_000]


def test_timers_at_earlier_levels_reject_the_same_durations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("paxos_ray.testing.local.server.LEVEL", Feature.TIMER_DURATIONS - 1)
    with testing.island() as island, pytest.raises(InvalidArguments) as refused:
        island.deploy("alarm", Alarm).set("after", 1.0)
    assert str(refused.value) == "after takes a whole number of milliseconds of at least 0, not 1.0"


def test_a_large_value_expires(local: LocalIsland) -> None:
    values = local.large_map("m")
    values.put("a", b"value", timedelta(seconds=1), timeout_s=timedelta(seconds=30))
    local.advance(999.0)
    assert values.contains("a")
    local.advance(0.5)
    assert not values.contains("a")


def test_timeouts_accept_durations(local: LocalIsland) -> None:
    lock, other = local.lock("l"), local.another_client().lock("l")
    lock.acquire(timeout_s=timedelta(seconds=30))
    with pytest.raises(TimedOut):
        other.acquire(timeout_s=timedelta(milliseconds=1))
    for wrong in (math.nan, -1, timedelta(seconds=-1), True):
        with pytest.raises(InvalidArgument, match="timeout_s must be a number of seconds"):
            other.acquire(timeout_s=wrong)


def test_rules_for_scaling() -> None:
    rules = paxos_ray.Autoscale(3, 5, 100, timedelta(seconds=1.5), calm_s=timedelta(minutes=1))
    assert rules == paxos_ray.Autoscale(3, 5, 100, 1.5, 60)


def test_an_object_under_test() -> None:
    alarm = testing.twice(Alarm).client(lifetime_ms=timedelta(days=1))
    alarm.set("after", timedelta(seconds=1))
    alarm.advance(1_000.0)
    assert alarm.read() == [1_000]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_the_settings_of_an_island(name: str) -> None:
    for setting in ("audit_s", "session_ms", "timeout_s"):
        for wrong in (math.nan, timedelta(seconds=-1), True):
            arguments: dict[str, Any] = {setting: wrong}
            with pytest.raises(InvalidArgument, match=f"{setting} must be"):
                paxos_ray.launch(name, **arguments)
    minute = timedelta(minutes=1)
    island = paxos_ray.launch(name, 1, audit_s=minute, session_ms=2 * minute, timeout_s=2 * minute)
    settings = island.ask("progress", time.monotonic() + 60).settings
    assert (settings.audit_s, settings.session_ms) == (60, 120_000)
