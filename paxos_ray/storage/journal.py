"""Decides which changes a citizen must write to its disk, and which messages wait for that.

A citizen can restart under the same identity if its disk has everything that others rely on. The
rules:

* A reply to another citizen is sent only when everything that the citizen had accepted, promised or
  appended before is on its disk.
* The citizen processes the replies to its own pulse only then, too: as leader it is one of those
  that must accept its entries.
* A pulse or an outcome waits for all changes but two. Entries of the application may be sent while
  they are being written, because the leader counts its own vote only later. And a citizen may
  forget that accepted entries are committed, because an election finds that out again.
* That does not hold for a change of government. A candidate may cancel a pending one if no citizen
  has committed it, so a citizen must not forget that it has.
* A pulse with a new change of government waits as well. No schedule is known that needs this, but
  changes are rare, and it ensures that each ballot has at most one."""

from __future__ import annotations

from collections.abc import Sequence
from operator import is_
from typing import NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position


class DiskChange(NamedTuple):
    """A change that is not on the citizen's disk yet: one transaction.

    - `number`: changes are numbered from 1, and written in that order.
    - `start`: if given, the log restarts with `committed`, where this government is in force. The
      stored log and state are discarded.
    - `committed`: entries that follow the committed ones.
    - `top`: the end of the committed log with these.
    - `register`, `promised`: the citizen's accepted entries and its promised ballot."""

    number: int
    start: Government | None
    committed: Sequence[Entry]
    top: Position
    register: Register | None
    promised: Ballot


class Journal:
    """Tracks the changes of a Legislator. `replies` and `pulses` are the numbers of the changes
    that must be on the disk before replies and pulses are sent. `commits` is the number of the
    change that must be there before committed entries are applied and their outcomes are
    reported."""

    def __init__(self) -> None:
        self.replies = 0
        self.pulses = 0
        self.commits = 0
        self._number = 0
        self._top = NOTHING
        self._register: Register | None = None
        self._promised = NO_BALLOT

    def resume(self, legislator: Legislator) -> None:
        """Begin with a Legislator that has resumed from the disk."""
        self._top = legislator.log.top
        self._register, self._promised = legislator.register, legislator.promised

    def follow(self, legislator: Legislator) -> DiskChange | None:
        """The Legislator's changes since the last call; None if there are none. To be called after
        each call of the Legislator: the next one may trim the log."""
        log, register, promised = legislator.log, legislator.register, legislator.promised
        top = log.top
        if register is self._register and top == self._top and promised == self._promised:
            return None
        start, committed = None, () if top == self._top else log.after(self._top)
        if committed is None:
            start, committed = log.base, tuple(log)
        self._number = number = self._number + 1
        if register is not None and not _continues(register, self._register):
            self.replies = number
            if _has_government(register.entries):
                self.pulses = number
        if promised != self._promised:
            self.replies = self.pulses = number
        if committed and (_has_government(committed) or not _accepted(committed, self._register)):
            self.replies = self.pulses = self.commits = number
        self._top, self._register, self._promised = top, register, promised
        return DiskChange(number, start, committed, top, register, promised)


def _has_government(entries: Sequence[Entry]) -> bool:
    """Whether there is a government among one or more consecutive entries."""
    return entries[0].previous.government != entries[-1].position.government


def _accepted(committed: Sequence[Entry], register: Register | None) -> bool:
    """Whether these entries are on the disk already, as accepted ones."""
    known = () if register is None else register.entries
    return len(committed) <= len(known) and all(map(is_, committed, known))


def _continues(register: Register, before: Register | None) -> bool:
    """Whether `register` is the uncommitted end of the register `before`."""
    if before is None or before.ballot != register.ballot:
        return False
    known = before.entries[-len(register.entries) :]
    return len(known) == len(register.entries) and all(map(is_, register.entries, known))
