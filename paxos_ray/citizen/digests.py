"""Computes digests of a citizen's state at a certain moment, while the citizen continues to
work."""

from __future__ import annotations

import pickle
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import cache, partial
from typing import TypeVar

from paxos_ray.citizen.fork import start_in_fork
from paxos_ray.machines import Replica
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.replica.registry import DEPLOYED
from paxos_ray.machines.values.digest import digest
from paxos_ray.serving.pauses import with_pauses
from paxos_ray.wire.reports import Digests

_T = TypeVar("_T")

IN_STEPS = 3
"""From this feature level on, digests of standard objects are computed in small steps, and most of
them are known already. Below it, a forked copy of the process computes all digests."""

_PAUSES = 3.0  # as a fraction of the time that the steps take


class DigestMaker:
    """Computes the digests of the state at the moment when this object is created. The creator must
    hold the citizen's lock. Raises `OSError` or `CannotSnapshot` if no process can be started."""

    def __init__(self, replica: Replica) -> None:
        kinds = replica.objects()
        deployed = [replica.deployed(name) for name in kinds if kinds[name] == DEPLOYED]
        apart = [hosted for hosted in deployed if hosted.apart]
        if replica.level < IN_STEPS:
            apart = [hosted for hosted in apart if hosted.elsewhere is not None]
            self._rest = _in_a_copy(lambda: _digests(replica, apart))
        else:
            self._rest = partial(_in_steps, replica.digesting())
        here = [hosted for hosted in apart if hosted.elsewhere is None]
        states: Callable[[], Mapping[str, bytes]] = dict
        if here:
            states = cache(_in_a_copy(lambda: {one.name: one.state_likeness() for one in here}))
        self._apart = [_Apart(hosted, states) for hosted in apart]

    def make(self) -> Digests:
        """Compute the digests. This takes long, so call it in a separate thread. Raises
        `CannotSnapshot`, and errors of the objects' processes."""
        parts, took_s = self._rest()
        began = time.monotonic()
        for each in self._apart:
            parts[each.hosted.name] = digest((DEPLOYED, each.likeness()))
        return Digests(parts, took_s + time.monotonic() - began)

    def keep(self) -> None:
        """Store the digests of large objects that have not changed since. The caller must hold the
        lock."""
        for each in self._apart:
            each.keep()


class _Apart:
    """The digest of one large object. It is computed in the object's own process, or, if the object
    is in this process, in a copy of it, by `states`."""

    def __init__(self, hosted: DeployedObject, states: Callable[[], Mapping[str, bytes]]) -> None:
        self.hosted = hosted
        self._as_of = hosted.journal, hosted.deeds
        self._whole = hosted.likeness_of()
        self._known = hosted.known_likeness
        self._state = b""
        self._made: Callable[[], bytes] = lambda: states()[hosted.name]
        if self._known is None and hosted.elsewhere is not None:
            self._made = hosted.elsewhere.aside("likeness")

    def likeness(self) -> bytes:
        if self._known is not None:
            return self._known
        self._state = self._made()
        return self._whole(self._state)

    def keep(self) -> None:
        journal, deeds = self._as_of
        if self._known is None and self.hosted.journal is journal and len(journal) == deeds:
            self.hosted.assume(self._state)


def _in_a_copy(work: Callable[[], _T]) -> Callable[[], _T]:
    """Run `work` in a copy of this process. Returns a function that waits for the result."""
    made = start_in_fork(lambda: pickle.dumps(work()))

    def result() -> _T:
        found: _T = pickle.loads(made())
        return found

    return result


def _digests(replica: Replica, apart: Iterable[DeployedObject]) -> Digests:
    """The digests of all objects except those in processes of their own. To be computed in a copy
    of this process."""
    began = time.process_time()
    for hosted in apart:
        hosted.assume(b"")  # a copy of this process must not call the object's process
    return Digests(replica.digests(), time.process_time() - began)


def _in_steps(steps: Generator[None, None, dict[str, str]]) -> Digests:
    """The digests of all objects except the large ones, computed with pauses between the steps."""
    began = time.thread_time()
    parts = with_pauses(steps, _PAUSES)
    return Digests(parts, time.thread_time() - began)
