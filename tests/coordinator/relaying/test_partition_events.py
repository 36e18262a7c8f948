"""What the events say about a partition, which each relay sees from only one side."""

import asyncio
import time
from types import SimpleNamespace

import pytest
from ray.exceptions import ActorDiedError, RayTaskError

from paxos_ray import IslandEvent
from paxos_ray.coordinator.relaying.event_log import EventLog, event_id, new_observer
from paxos_ray.coordinator.relaying.leader_queue import LeaderQueue
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.narrator import Narrator
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.wire.events import EventList
from paxos_ray.wire.settings import Settings
from tests.coordinator.fake_citizens import Silent
from tests.core.harness import government

pytestmark = pytest.mark.may_log("There is no majority|The island is down")


def outage_seen_by(relay: str, monkeypatch) -> EventLog:
    """Return the events of a relay that has no majority from second 100 to second 130."""

    async def run() -> EventLog:
        log = EventLog("shop", Settings(), {})
        log.is_deputy = relay == "deputy"
        log.include_past()  # as when it acts for the coordinator
        narrator = Narrator(log, Settings(), LeaderQueue())
        narrator.on_government(government("ab", "c"))
        with monkeypatch.context() as patch:
            patch.setattr(time, "time", lambda: now)
            now = 100.0
            narrator.on_silent("b", "so")
            narrator.on_silent("c", "so")
            now = 110.0
            log.record("down", "error", "The island is down.")
            now = 130.0
            narrator.on_answer("b")
        return log

    return asyncio.run(run())


DEPUTY, SECOND = new_observer(), new_observer()


def deputy_served(at: float, deputy: str = DEPUTY) -> IslandEvent:
    return IslandEvent(at, "deputy", "warning", "Clients failed over.", id=event_id(deputy))


def deputy_lacked_majority(at: float) -> IslandEvent:
    return IslandEvent(at, "quorum_lost", "error", "There is no majority.", id=event_id(DEPUTY))


@pytest.mark.parametrize("is_successor", [False, True])
def test_an_isolated_coordinator_s_outage_is_corrected_in_every_copy(is_successor, monkeypatch):
    log = outage_seen_by("coordinator", monkeypatch)
    citizen_copy, claims = EventList(), log.known.events
    citizen_copy.merge(claims)
    if is_successor:
        log = EventLog("shop", Settings(), {})
    log.merge([deputy_served(99.7)])
    log.merge(claims)
    citizen_copy.merge(log.known.events)
    assert citizen_copy.events == log.known.events
    assert len(citizen_copy.events) == len(claims) + 1
    assert "error" not in [event.severity for event in citizen_copy.events]
    kinds = [event.kind for event in citizen_copy.events]
    assert "down" not in kinds and {"quorum_lost", "degraded", "quorum_regained"} <= {*kinds}
    text = " ".join(f"{event.text} {event.title} {event.detail}" for event in citizen_copy.events)
    assert "cut off" in text and "is down" not in text and "are blocked" not in text
    mark = log.known.mark
    log.merge([*claims, deputy_served(500.0)])
    assert len(log.known.since(mark)) == 1, "a correction is final"


@pytest.mark.parametrize(
    ("relay", "others"),
    [
        ("coordinator", []),
        ("coordinator", [deputy_served(50.0)]),
        ("coordinator", [deputy_served(129.9)]),  # the voters were already back
        ("coordinator", [deputy_served(99.7), deputy_lacked_majority(105.0)]),
        ("coordinator", [deputy_lacked_majority(99.5), deputy_served(101.0)]),
        ("deputy", []),
    ],
)
def test_a_real_outage_stays_on_record(relay, others, monkeypatch):
    log = outage_seen_by(relay, monkeypatch)
    claims = log.known.events
    log.merge(others)
    assert {*claims} <= {*log.known.events}


def test_a_deputy_does_not_refute_its_own_outage(monkeypatch):
    log = outage_seen_by("deputy", monkeypatch)
    claims = log.known.events
    monkeypatch.setattr(time, "time", lambda: 101.0)
    log.record("deputy", "warning", "The deputy now supervises the hosts.")
    assert {*claims} <= {*log.known.events}


def test_outages_are_corrected_even_if_their_relays_never_saw_the_end(monkeypatch):
    """The coordinator and then its deputy were cut off, and Ray stopped both."""
    claims = [e for e in outage_seen_by("coordinator", monkeypatch).known.events if e.time < 130]
    claims += [deputy_served(99.7), deputy_lacked_majority(125.0), deputy_served(126.0, SECOND)]
    log = EventLog("shop", Settings(), {})
    log.merge(claims)
    assert {event.id for event in log.known.events} == {event.id for event in claims}
    assert "error" not in [event.severity for event in log.known.events]
    assert not any("stopped responding" in event.text for event in log.known.events)


def test_a_citizen_that_has_left_is_not_reported_as_lost():
    """A relay can see the process exit before it learns of the planned removal."""
    log = EventLog("shop", Settings(), {})
    kinds = [("died", "warning", "b"), ("left", "info", "a"), ("silent", "warning", "a")]
    log.merge(IslandEvent(at, kind, how, "", id) for at, (kind, how, id) in enumerate(kinds))
    assert [event.severity for event in log.known.events] == ["warning", "info", "info"]


def test_a_new_relay_says_where_a_file_is_missing():
    """It does not know the citizen's own node yet, and a lost disk would call for a recovery."""
    traceback = "Traceback (…):\npaxos_ray.StorageError: /data/c.citizen: there is no such file"
    failure = RayTaskError("__init__", traceback, OSError(), "ray::Citizen", 7, "10.0.0.11")

    async def run() -> None:
        router = Router("shop", Settings(storage="/data"))
        router.failure_handler.on_death(Member("c", Silent()), ActorDiedError(failure))
        router.narrator.on_government(government("ab", "c"))
        (died,) = router.events.known.events
        assert "tried the node at 10.0.0.11" in died.text
        router.close()

    asyncio.run(run())


@pytest.mark.parametrize(("address", "is_its_disk"), [("10.0.0.1", True), ("10.0.0.11", False)])
def test_a_file_is_blamed_only_if_it_is_missing_on_the_citizen_s_own_node(address, is_its_disk):
    traceback = "Traceback (…):\npaxos_ray.StorageError: /data/c.citizen: there is no such file"
    failure = RayTaskError("__init__", traceback, OSError(), "ray::Citizen", 7, address)

    async def run() -> None:
        router = Router("shop", Settings(storage="/data"))
        router.government = government("ab", "c")
        router.narrator.on_government(router.government)
        member = router.members["c"] = Member("c", Silent())
        member.introduction = SimpleNamespace(ray_address=("10.0.0.1", 10_002))
        router.failure_handler.on_death(member, ActorDiedError(failure))
        (died,) = router.events.known.events
        assert died.kind == "died"
        assert ("no such file" in died.text) == is_its_disk
        assert (f"restarted it on {address}" in died.text) != is_its_disk
        assert bool(router.failure_handler.unusable_files) == is_its_disk
        router.close()

    asyncio.run(run())
