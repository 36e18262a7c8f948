"""What a citizen must have on its disk, and what waits until it is there.

A citizen whose process ends can go on as itself if its disk has all that others rely on. The rules:

* A reply to another citizen leaves only when everything that the citizen had accepted, promised or
  appended before is on its disk.
* The citizen takes the results of its own pulse only then, too: as leader it is one of those that
  must accept its entries.
* A pulse or an outcome waits for all but two things. Entries of the application may go out while
  they are being written, as the leader counts itself only later. And that accepted entries are
  committed may be forgotten, as an election finds it out again.
* That does not hold for a change of government. A candidate may cancel a pending one if nobody has
  committed it, so a citizen must not forget that it has.
* A pulse with a new change of government waits as well. No schedule is known that needs this, but
  changes are rare, and so each ballot has one at most.
"""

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
    """What a citizen's disk lacks: one transaction.

    - `number`: changes are numbered from 1, and written in that order.
    - `start`: if given, the log begins anew with `committed`, where this government is in force.
      What was stored of the log and of the application's state is void.
    - `committed`: entries that follow the committed ones.
    - `top`: the end of the committed log with these.
    - `register`, `promised`: what the citizen has accepted and promised now.
    """

    number: int
    start: Government | None
    committed: Sequence[Entry]
    top: Position
    register: Register | None
    promised: Ballot


class Journal:
    """Follows a Legislator. `replies` and `pulses` are the numbers of the changes that must be on
    the disk before these leave, and `commits` that of the change that must be there before the
    committed entries count: they are applied, and outcomes are told, only then."""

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
        """What has changed since the last call; None if nothing has. To be called after each call
        of the Legislator: the next one may trim the log."""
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
    """Whether `register` is what is left of the one before, after the rest was committed."""
    if before is None or before.ballot != register.ballot:
        return False
    known = before.entries[-len(register.entries) :]
    return len(known) == len(register.entries) and all(map(is_, register.entries, known))
