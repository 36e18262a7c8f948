"""A chaos client reports its calls to the ledger, even if responses are lost."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from paxos_ray import TimedOut
from paxos_ray.chaos.checks import Told
from paxos_ray.chaos.client import Diary
from paxos_ray.simulation import Operation

CALL = Told(1, Operation("home-0.0/0", "x", "increment", (1,), 5, None))


class FakeLedger:
    """A ledger that can be made unreachable."""

    def __init__(self) -> None:
        self.told: list[Any] = []
        self.reached = True
        self.loses_replies = False
        self.closed = False

    def tell(self, told: Sequence[Any], timeout_s: float) -> bool:
        if self.reached:
            self.told += told
        if not self.reached or self.loses_replies:
            raise TimedOut("no answer")
        return self.closed


def diary() -> tuple[Any, Diary]:
    ledger: Any = FakeLedger()
    return ledger, Diary(ledger)


def test_a_call_is_announced_at_once() -> None:
    ledger, own = diary()
    assert own.announce([CALL])
    assert ledger.told == [CALL]


def test_a_call_whose_announcement_is_not_confirmed_must_not_be_made() -> None:
    ledger, own = diary()
    ledger.loses_replies = True
    assert not own.announce([CALL])
    ledger.reached = False
    assert not own.announce([CALL])


def test_notes_are_kept_until_they_are_sent() -> None:
    ledger, own = diary()
    ledger.reached = False
    own.note(CALL)
    own.note("KeyError: 1")
    assert not own.send()
    ledger.reached = True
    assert own.send()
    assert ledger.told == [CALL, "KeyError: 1"]
    assert own.send()
    assert len(ledger.told) == 2


def test_notes_that_are_made_while_sending_are_not_lost() -> None:
    ledger, own = diary()
    own.note(CALL)
    tell = ledger.tell

    def tell_and_note(told: Sequence[Any], timeout_s: float) -> bool:
        own.note(CALL._replace(number=2))
        ledger.tell = tell
        return bool(tell(told, timeout_s))

    ledger.tell = tell_and_note
    assert own.send()
    assert own.send()
    assert [told.number for told in ledger.told] == [1, 2]


def test_a_client_learns_that_the_ledger_is_closed() -> None:
    ledger, own = diary()
    assert own.send()
    assert not own.closed
    ledger.closed = True
    assert own.send()
    assert own.closed
