"""Each checker detects a forged history."""

from collections.abc import Callable
from typing import Any

import pytest

from paxos_ray.core import changes
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import Ballot, Position
from tests.simulator.world import invariants
from tests.simulator.world.application import Snapshot
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.clock import VirtualClock
from tests.simulator.world.monitor import Checker, GlobalLog, Monitor, Violation

FOUNDED = changes.found(Citizen(id="a", properties={}, cookie="island"))


class Forger:
    """A history of one government and two entries, and citizens that report false events."""

    def __init__(self) -> None:
        self.global_log = GlobalLog()
        self.incarnations: dict[tuple[str, Any], SimulatedCitizen] = {}
        self.now = 1_000
        self.monitor = Monitor(
            self.global_log,
            [
                invariants.OneEntry(self.global_log),
                invariants.OneLog(self.global_log),
                invariants.SameBallot(self.global_log),
                invariants.Chosen(self.global_log, self.incarnations),
                invariants.NothingLost(self.global_log),
                invariants.NothingTwice(self.global_log),
                invariants.FreshReads(self.global_log),
                invariants.OneState(self.global_log),
                invariants.ValidGovernments(self.global_log, 5, 3),
                invariants.Positions(self.global_log),
                invariants.Attached(self.global_log),
                invariants.Minimum(self.global_log, self.incarnations),
                invariants.Receipts(self.global_log, self.incarnations),
                invariants.Stamps(self.global_log, lambda: self.now),
            ],
        )
        self.a = self.new_citizen("a", "island")
        self.b = self.new_citizen("b", "b.1")
        self.first = Entry(Position(1, 0), NOTHING, 0, FOUNDED)
        self.second = Entry(Position(1, 1), Position(1, 0), 10, b"one")
        self.third = Entry(Position(1, 2), Position(1, 1), 20, b"two")
        self.commit(self.a, self.first, self.second, self.third)

    def new_citizen(self, id: str, cookie: str) -> SimulatedCitizen:
        legislator = Legislator(id)
        if cookie == "island":
            legislator.bootstrap(0, "island", {})
        citizen = SimulatedCitizen(id, legislator, VirtualClock(), 0, len(self.incarnations))
        citizen.cookie = cookie
        citizen.stateful = True
        self.incarnations[(id, cookie)] = citizen
        return citizen

    def commit(self, citizen: SimulatedCitizen, *entries: Entry) -> None:
        """Let `citizen` report that it has committed these entries."""
        self.monitor.committed(citizen, entries)
        citizen.top = entries[-1].position
        citizen.application.apply(entries)

    def settle(
        self, citizen: SimulatedCitizen, kind: str, subject: Any, position: Position | None
    ) -> None:
        """Let `citizen` report the outcome of a ticket."""
        self.monitor.settled(citizen, OpenTicket(kind, subject, 1, 0), position)

    def notify(self, method: str, *arguments: Any) -> None:
        """Notify all checkers of an event."""
        for checker in self.monitor.checkers:
            getattr(checker, method)(*arguments)


@pytest.fixture
def forger() -> Forger:
    return Forger()


def caught(name: str, forge: Callable[[], object]) -> str:
    """The detail of the violation with that name."""
    with pytest.raises(Violation) as info:
        forge()
    assert info.value.name == name
    return info.value.detail


def after(forger: Forger, government: Government, **changed: Any) -> Entry:
    """An entry with this government, perhaps changed, after all others."""
    forged = government.model_copy(update=changed)
    return Entry(forged.position, forger.global_log.tip, 30, forged)


def test_a_correct_history_passes(forger: Forger) -> None:
    forger.commit(forger.b, forger.first, forger.second)
    forger.settle(forger.a, "write", b"one", Position(1, 1))
    forger.settle(forger.a, "read", Position(1, 1), Position(1, 2))
    arrived = changes.arrive(FOUNDED, Citizen(id="b", properties={}, cookie="b.1"))
    forger.commit(forger.a, after(forger, arrived))
    assert forger.global_log.changes == {"arrive": 1}


def test_two_entries_at_one_position(forger: Forger) -> None:
    other = forger.second._replace(body=b"another")
    caught("one entry per position", lambda: forger.commit(forger.b, forger.first, other))
    moved = forger.third._replace(previous=Position(1, 0))
    caught("one entry per position", lambda: forger.commit(forger.b, forger.first, moved))


def test_two_logs(forger: Forger) -> None:
    fork = Entry(Position(2, 1), Position(1, 1), 30, b"fork")
    caught("one log", lambda: forger.commit(forger.b, forger.first, forger.second, fork))
    gap = Entry(Position(1, 9), Position(1, 8), 30, b"gap")
    caught("one log", lambda: forger.commit(forger.a, gap))
    caught("one log", lambda: forger.notify("log_moved", forger.a, Position(1, 2), Position(1, 1)))


def test_two_registers_of_one_ballot(forger: Forger) -> None:
    ballot = Ballot(2, "b")
    forger.a.promised = forger.b.promised = ballot
    entry = Entry(Position(2, 1), Position(1, 2), 30, b"x")
    forger.notify("accepted", forger.a, None, Register(ballot, (entry,)))
    forger.notify("accepted", forger.b, None, Register(ballot, (entry._replace(),)))
    other = Register(ballot, (entry._replace(body=b"y"),))
    caught("same ballot, same register", lambda: forger.notify("accepted", forger.b, None, other))


def test_a_register_that_the_log_has_left(forger: Forger) -> None:
    entry = Entry(Position(2, 0), Position(1, 1), 30, FOUNDED)
    register = Register(Ballot(2, "b"), (entry,))
    forger.notify("holds_accepted", forger.a, register, Position(1, 1))
    left = "registers follow the log"
    caught(left, lambda: forger.notify("holds_accepted", forger.a, register, Position(1, 2)))


def test_a_commit_that_too_few_have_recorded(forger: Forger) -> None:
    arrived = changes.arrive(FOUNDED, Citizen(id="b", properties={}, cookie="b.1"))
    seated = arrived.model_copy(update={"majority": ("a", "b"), "constituents": ()})
    forger.global_log.governments.append(seated)
    chosen = invariants.Chosen(forger.global_log, forger.incarnations)
    name = "committed is recorded by a majority"
    entry = Entry(Position(2, 1), Position(2, 0), 30, b"x")
    caught(name, lambda: chosen.first_commit(forger.a, entry))
    forger.b.register = Register(Ballot(2, "a"), (entry,))
    chosen.first_commit(forger.a, entry)
    forger.b.register, forger.b.top = None, Position(2, 1)
    chosen.first_commit(forger.a, entry)


def test_an_acknowledged_entry_is_lost(forger: Forger) -> None:
    lost = "no acknowledged entry is lost"
    caught(lost, lambda: forger.settle(forger.a, "write", b"one", Position(1, 2)))
    caught(lost, lambda: forger.settle(forger.b, "write", b"one", Position(1, 1)))
    forger.global_log.acknowledged = Position(1, 3)
    skipping = Entry(Position(2, 0), Position(1, 2), 30, FOUNDED)
    caught(lost, lambda: forger.commit(forger.a, skipping))


def test_something_is_written_or_settled_twice(forger: Forger) -> None:
    again = Entry(Position(1, 3), Position(1, 2), 30, b"one")
    caught("nothing twice", lambda: forger.commit(forger.a, again))
    caught("nothing twice", lambda: forger.settle(forger.a, "unknown", None, None))


def test_a_stale_read(forger: Forger) -> None:
    stale = "no stale read"
    caught(stale, lambda: forger.settle(forger.a, "read", Position(1, 2), Position(1, 1)))
    forger.a.application.restore(Snapshot(Position(1, 1), 1, 0))
    caught(stale, lambda: forger.settle(forger.a, "read", Position(1, 1), Position(1, 2)))


def test_two_states_at_one_position(forger: Forger) -> None:
    forger.a.application.restore(Snapshot(Position(1, 2), 7, 7))
    caught(
        "one state", lambda: forger.notify("log_moved", forger.a, Position(1, 1), Position(1, 2))
    )


def test_a_government_that_cannot_follow(forger: Forger) -> None:
    arrived = changes.arrive(FOUNDED, Citizen(id="b", properties={}, cookie="b.1"))
    late = after(forger, arrived, position=Position(3, 0))
    caught("valid governments", lambda: forger.commit(forger.a, late))


def test_a_citizen_vanishes(forger: Forger) -> None:
    arrived = changes.arrive(FOUNDED, Citizen(id="b", properties={}, cookie="b.1"))
    forger.commit(forger.a, after(forger, arrived))
    swapped = changes.arrive(FOUNDED, Citizen(id="c", properties={}, cookie="c.1"))
    swap = after(forger, swapped, position=Position(3, 0))
    caught("valid governments", lambda: forger.commit(forger.a, swap))
    another = {**arrived.citizens, "b": Citizen(id="b", properties={}, cookie="b.2")}
    reborn = after(forger, arrived, position=Position(3, 0), citizens=another)
    detail = caught("valid governments", lambda: forger.commit(forger.a, reborn))
    assert "has become" in detail


def test_a_promised_ballot_goes_down(forger: Forger) -> None:
    kept = "promises are kept"
    caught(kept, lambda: forger.notify("promised", forger.a, Ballot(3, "a"), Ballot(2, "b")))
    register = Register(Ballot(9, "b"), (forger.third,))
    positions = invariants.Positions(forger.global_log)
    caught(kept, lambda: positions.accepted(forger.a, None, register))


def test_a_trim_point_that_too_few_have_reached(forger: Forger) -> None:
    forger.notify("trimmed", forger.a, Position(1, 1))
    forger.a.stateful = False
    caught("minimum", lambda: forger.notify("trimmed", forger.a, Position(1, 2)))


def test_a_change_that_was_not_made(forger: Forger) -> None:
    position = Position(1, 2)
    caught("receipts", lambda: forger.settle(forger.a, "embark", forger.b, position))
    caught("receipts", lambda: forger.settle(forger.a, "emigrate", forger.a, position))
    forger.settle(forger.a, "emigrate", forger.b, position)
    forger.a.top = Position(1, 1)
    receipts = invariants.Receipts(forger.global_log, forger.incarnations)
    ticket = OpenTicket("emigrate", forger.b, 1, 0)
    caught("receipts", lambda: receipts.settled(forger.a, ticket, position))


def test_log_time_that_goes_back_or_ahead_of_the_clocks(forger: Forger) -> None:
    back = Entry(Position(1, 3), Position(1, 2), 19, b"x")
    caught("stamps", lambda: forger.commit(forger.a, back))
    ahead = back._replace(stamp=1_001, body=b"y")
    caught("stamps", lambda: forger.commit(forger.a, ahead))


def test_every_defined_checker_is_in_use(forger: Forger) -> None:
    known = {checker.name for checker in forger.monitor.checkers}
    bases = (Checker, invariants.CitizensChecker)
    defined = {
        value.name
        for value in vars(invariants).values()
        if isinstance(value, type) and issubclass(value, Checker) and value not in bases
    }
    assert known == defined
