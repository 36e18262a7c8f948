"""The exhaustive search: it visits every state once, and finds the bugs that are planted."""

import subprocess
import sys
from typing import Any

import pytest

from paxos_ray.core.leader import Leader
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Pulse
from tests.mutants.catalogue import MUTANTS
from tests.simulator.exhaustive import Bounds, explore
from tests.simulator.exhaustive.copying import Copier
from tests.simulator.exhaustive.states import SearchEvent, StateSpace


def bounds(**amounts: Any) -> Bounds:
    """Bounds in which nothing but these may happen."""
    nothing = {"entries": 0, "changes": 0, "elections": 0, "crashes": 0, "faults": 0}
    return Bounds(**{**nothing, **amounts})


# A change of the protocol may change these numbers, and nothing else should.
SMALL = {
    "nothing": (bounds(), 1),
    "an entry": (bounds(entries=1), 10),
    "an entry and a read": (bounds(entries=1, reads=1), 42),
    "a change": (bounds(changes=1), 35),
    "a newcomer": (bounds(changes=1, change="embark"), 34),
    "an election": (bounds(elections=1), 177),
    "an entry and a crash": (bounds(entries=1, crashes=1), 38),
    "an entry and a fault": (bounds(entries=1, faults=1), 718),
    "an entry and an alarm": (bounds(entries=1, alarms=1), 137),
    "an entry on an island of five": (bounds(citizens=5, entries=1), 30),
}


@pytest.mark.parametrize("name", SMALL)
def test_all_states_are_found(name: str) -> None:
    within, states = SMALL[name]
    exploration = explore(within)
    assert exploration.complete
    assert exploration.finding is None
    assert exploration.frontier == 0
    assert exploration.states == states


PLANTED = {
    "promise_not_checked": bounds(entries=1, elections=1),
    "promise_forgotten_on_a_change_of_government": bounds(entries=1, changes=1, elections=1),
    "lost_answer_taken_for_an_answer": bounds(entries=1, faults=1),
    "chain_dropped": bounds(entries=1, elections=1),
    "read_without_a_fresh_pulse": bounds(reads=2, elections=1),
    "acknowledged_when_queued": bounds(entries=1),
    "minimum_of_the_leader_only": bounds(entries=1),
    "shrinks_below_the_floor": bounds(changes=1),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    MUTANTS[name].plant(monkeypatch)
    finding = explore(PLANTED[name], limit=1_000).finding
    assert finding is not None
    assert finding.name in MUTANTS[name].checkers
    assert finding.path[-1].endswith(finding.name)


def test_the_way_to_a_violation_is_a_shortest_one(monkeypatch: pytest.MonkeyPatch) -> None:
    MUTANTS["lost_answer_taken_for_an_answer"].plant(monkeypatch)
    finding = explore(bounds(entries=1, faults=1)).finding
    assert finding is not None
    assert finding.name == "committed is recorded by a majority"
    assert finding.path == (
        "a is asked to write 1; it has recorded register (6,a): 6/1",
        "a gets no reply to Write a -> b (6,a) top 6/0 min 6/0: 6/1",
        "a gets the results b: lost: committed is recorded by a majority",
    )


def test_an_exception_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: Any) -> int:
        raise AssertionError("planted")

    monkeypatch.setattr(Leader, "confirm", broken)
    finding = explore(bounds(reads=1)).finding
    assert finding is not None
    assert finding.name == "no exception in the core"
    assert finding.detail == "AssertionError in the core: planted"


def test_endless_pulses_are_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    space = StateSpace(bounds(entries=1), reduced=True)
    monkeypatch.setattr(Legislator, "outbox", lambda self: Pulse("a/island/1", "a", ()))
    found = [str(after) for _, after in space.successors(space.first)]
    assert len(found) == 1
    assert "a sends pulses without end" in found[0]


def test_deaths_that_are_left_out_show_nothing_new() -> None:
    """The same local states, inputs and observations occur without the reduction."""
    within = bounds(elections=1, crashes=1)
    reduced, plain = explore(within), explore(within, reduced=False)
    assert reduced.complete
    assert plain.complete
    assert reduced.states < plain.states
    assert (reduced.postures, reduced.steps, reduced.courts) == (
        (plain.postures, plain.steps, plain.courts)
    )


def test_the_limit_stops_the_search() -> None:
    exploration = explore(bounds(entries=1, elections=1), limit=100)
    assert not exploration.complete
    assert exploration.finding is None
    assert 100 <= exploration.states < 120
    assert exploration.frontier > 0


def test_the_search_is_the_same_in_another_process() -> None:
    within = bounds(entries=1, changes=1, elections=1)
    code = f"from tests.simulator.exhaustive import Bounds, explore; print(explore({within}, 100))"
    ran = subprocess.run(
        [sys.executable, "-c", code],
        env={"PYTHONHASHSEED": "1"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert ran.stdout == f"{explore(within, 100)}\n"


@pytest.mark.parametrize(
    "wrong", [{"citizens": 2}, {"change": "depart"}, {"entries": -1}, {"faults": 101}]
)
def test_invalid_bounds(wrong: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"."):
        Bounds(**wrong)


# -- messages in flight ------------------------------------------------------------------


def events(within: Bounds, *names: str) -> list[str]:
    """What can happen after these events, each the first of its name."""
    space = StateSpace(within, reduced=True)
    state = space.first
    for name in names:
        state = next(after for event, after in space.successors(state) if called(event) == name)
    return [called(event) for event, _ in space.successors(state)]


def called(event: SearchEvent) -> str:
    return f"{event.action[0]} {event.how}".strip()


def test_a_fault_loses_or_repeats_a_message() -> None:
    within = bounds(entries=1, faults=1)
    assert events(within, "write") == ["receive", "receive repeated", "misses"]
    assert events(within, "write", "receive") == ["results"]
    assert events(within, "write", "receive repeated") == ["results", "receive late"]
    assert events(within, "write", "misses") == ["results", "receive late"]


def test_the_dead_do_not_reply() -> None:
    within = bounds(entries=1, crashes=1)
    assert events(within) == ["write"]
    assert events(within, "write") == ["receive", "dies"]
    assert events(within, "write", "dies") == ["results"]


# -- normal form -------------------------------------------------------------------------


def founded() -> Legislator:
    legislator = Legislator("a")
    legislator.bootstrap(0, "island", {})
    return legislator


def test_a_copy_has_the_same_normal_form_and_a_life_of_its_own() -> None:
    copier = Copier()
    legislator = founded()
    copy = copier.thaw(copier.freeze(legislator))
    assert copier.normal_form(copy) == copier.normal_form(legislator)
    copy.enqueue(0, "island", b"x")
    assert copier.normal_form(copy) != copier.normal_form(legislator)
