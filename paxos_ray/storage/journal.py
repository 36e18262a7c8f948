"""Decide which changes a citizen must persist and which messages wait for them.

A citizen can restart under the same identity if its disk contains everything that others rely on.
The rules are:

* A citizen replies to another only after everything it previously accepted, promised or appended is
  on disk.
* The same condition applies before it processes the replies to its own pulse, because the leader is
  one of the citizens that must accept its entries.
* A pulse or an outcome waits for all changes, with two exceptions. Application entries may be sent
  while they are being written, because the leader counts its own vote only later. Also, a citizen
  may forget that accepted entries are committed, because an election rediscovers this.
* A change of government is different. A candidate may cancel a pending change if no citizen has
  committed it, so a citizen must not forget that it committed one.
* A pulse that carries a new change of government also waits. No known schedule requires this, but
  such changes are rare, and waiting ensures that each ballot has at most one.
"""

from collections.abc import Sequence
from operator import is_
from typing import NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position


class DiskChange(NamedTuple):
    """One transaction that has not yet been written to the citizen's disk.

    Attributes:
        number: Changes are numbered from 1 and written in order.
        start: If set, the stored log and state are discarded, and the log restarts at `committed`
            under this government.
        committed: The entries to append to the committed log.
        top: The end of the committed log, including these entries.
        register: The citizen's accepted entries.
        promised: The citizen's promised ballot.
    """

    number: int
    start: Government | None
    committed: Sequence[Entry]
    top: Position
    register: Register | None
    promised: Ballot


class Journal:
    """Tracks a Legislator's changes.

    Attributes:
        replies: The number of the change that must be on disk before replies are sent.
        pulses: The number of the change that must be on disk before pulses are sent.
        commits: The number of the change that must be on disk before committed entries are applied
            and their outcomes are reported.
    """

    def __init__(self) -> None:
        self.replies = 0
        self.pulses = 0
        self.commits = 0
        self._number = 0
        self._top = NOTHING
        self._register: Register | None = None
        self._promised = NO_BALLOT

    def resume(self, legislator: Legislator) -> None:
        """Start tracking a Legislator that resumed from disk."""
        self._top = legislator.log.top
        self._register, self._promised = legislator.register, legislator.promised

    def follow(self, legislator: Legislator) -> DiskChange | None:
        """Return the Legislator's changes since the last call, or None.

        Call this after every Legislator call, because the next one may trim the log.
        """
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
    """Return whether a non-empty run of consecutive entries contains a government."""
    return entries[0].previous.government != entries[-1].position.government


def _accepted(committed: Sequence[Entry], register: Register | None) -> bool:
    """Return whether these entries are already on disk as accepted entries."""
    known = () if register is None else register.entries
    return len(committed) <= len(known) and all(map(is_, committed, known))


def _continues(register: Register, before: Register | None) -> bool:
    """Return whether `register` is the uncommitted tail of `before`."""
    if before is None or before.ballot != register.ballot:
        return False
    known = before.entries[-len(register.entries) :]
    return len(known) == len(register.entries) and all(map(is_, register.entries, known))
