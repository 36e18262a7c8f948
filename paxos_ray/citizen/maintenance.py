"""Maintenance of a citizen's state: renews checkpoints of objects, computes digests for audits, and
decides when log time needs an entry."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager
from functools import partial
from typing import TypeVar

from paxos_ray.citizen.digests import DigestMaker
from paxos_ray.citizen.fork import in_copy, start_in_fork
from paxos_ray.citizen.object_process.migration import moving
from paxos_ray.citizen.object_process.proxy import load_remote
from paxos_ray.core.position import Position
from paxos_ray.machines import Replica
from paxos_ray.machines.classes.call_records import CallRecord
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.replica.registry import DEPLOYED
from paxos_ray.wire.reports import Digests

log = logging.getLogger("paxos_ray")

_T = TypeVar("_T")
_KEPT_AUDITS = 4
_LONGEST_MS = 86_400_000
"""A citizen looks once a day at least whether anything is due: users may ask for any time."""

_PASS_AGAIN_MS = 1_000


def new_replica() -> Replica:
    """An empty replica for a citizen."""
    return Replica()


class Maintenance:
    """The maintenance of one citizen. `lock` is the citizen's. All methods except `audited` are
    called with the lock held."""

    def __init__(self, lock: AbstractContextManager[None]) -> None:
        self._lock = lock
        self._renewing: set[int] = set()
        self._audits: dict[Position, Future[Digests | None]] = {}
        self._stamped_at = 0  # when the last entry was applied
        self._passed_at: int | None = None
        DeployedObject.load_apart, DeployedObject.in_copy, DeployedObject.clock = (
            load_remote,
            in_copy,
            time.thread_time,
        )

    def adopt(self, replica: Replica) -> None:
        """Use `replica` from now on."""
        replica.renew_aside(self.renew)

    # -- checkpoints --------------------------------------------------------------------------

    def renew(self, hosted: DeployedObject) -> None:
        """Make a new checkpoint of an object in the background. If the object has grown large, move
        it to a process of its own instead."""
        if id(hosted) in self._renewing:
            return
        self._renewing.add(id(hosted))
        if hosted.outgrown:
            self._work(lambda: moving(hosted, self._lock), partial(self._moved, hosted), "moving")
        else:
            done = partial(self._packed, hosted, hosted.journal, hosted.deeds)
            self._work(lambda: _packing(hosted), done, "checkpoint")

    def checkpoint(self, replica: Replica, names: tuple[str, ...]) -> None:
        """Begin new checkpoints of those of these objects that have a journal. If their methods are
        not deterministic, a citizen that repeats the journal does not get this copy."""
        kinds = replica.objects()
        for name in names:
            if kinds.get(name) == DEPLOYED and replica.deployed(name).deeds:
                self.renew(replica.deployed(name))

    def _moved(self, hosted: DeployedObject, failed: Exception | None) -> None:
        """Make the checkpoint that is still missing, if the object was moved."""
        self._renewing.discard(id(hosted))
        if failed is not None:
            log.warning("%r stays in the citizen's process: %s", hosted.name, failed)
            hosted.stay()
        elif hosted.elsewhere is not None:
            self.renew(hosted)

    def _packed(
        self, hosted: DeployedObject, journal: list[CallRecord], deeds: int, made: bytes | Exception
    ) -> None:
        """Use the new checkpoint, which was made when this journal had `deeds` calls. If there is a
        later one by now, drop it."""
        self._renewing.discard(id(hosted))
        if hosted.journal is not journal:
            return
        if isinstance(made, Exception):
            log.error("no new checkpoint: %s", made)
            hosted.postpone()
            return
        hosted.renewed(made, deeds)
        if hosted.outgrown:
            self.renew(hosted)

    # -- digests ------------------------------------------------------------------------------

    def digest(self, replica: Replica) -> Future[Digests | None]:
        """Compute digests of the present state. Wait for the result without the lock. It is None if
        they could not be computed."""
        told: Future[Digests | None] = Future()
        position = replica.applied

        def start() -> Callable[[], tuple[DigestMaker, Digests]]:
            maker = DigestMaker(replica)
            return lambda: (maker, maker.make())

        def done(made: tuple[DigestMaker, Digests] | Exception) -> None:
            if isinstance(made, Exception):
                log.warning("no digests as of %s: %s", position, made)
                told.set_result(None)
                return
            maker, digests = made
            maker.keep()
            told.set_result(digests)

        self._work(start, done, "digests")
        return told

    def audit(self, replica: Replica, position: Position) -> None:
        """Compute digests of the present state, which is at `position`. `audited` returns them."""
        self._audits[position] = self.digest(replica)
        for old in sorted(self._audits)[:-_KEPT_AUDITS]:
            del self._audits[old]

    def audited(self, position: Position, applied: Position) -> Digests | None:
        """The digests of the state at `position`; None if they are not ready yet. `applied` is the
        present position. If there will never be any, the result has no parts."""
        audit = self._audits.get(position)
        if audit is not None and not audit.done():
            return None
        made = None if audit is None else audit.result()
        return Digests({}, 0.0) if made is None and applied >= position else made

    # -- background work ----------------------------------------------------------------------

    def _work(
        self,
        start: Callable[[], Callable[[], _T]],
        done: Callable[[_T | Exception], None],
        what: str,
    ) -> None:
        """Call `start`, and then what it returns, in a new thread. In the end, call `done` with the
        result or the error, with the lock held.

        This runs within calls of objects, so it must not raise: the error would become the reply to
        a call that has taken effect."""

        def finish() -> None:
            made: _T | Exception
            try:
                made = work()
            except Exception as error:  # noqa: BLE001 - `done` must be called after any error
                made = error
            with self._lock:
                done(made)

        try:
            work = start()
            threading.Thread(target=finish, name=what, daemon=True).start()
        except Exception as error:  # noqa: BLE001 - see above
            done(error)

    # -- log time -----------------------------------------------------------------------------

    def applied(self, now: int) -> None:
        """Note that an entry was applied at the time `now`."""
        self._stamped_at = now
        self._passed_at = None

    def waits_ms(self, replica: Replica, now: int) -> int | None:
        """How many ms until something expires by log time; None if nothing is known to. If no other
        entry is written until then, the leader must write one, so that log time advances."""
        due = replica.due()
        if due is None:
            return None
        waits_ms = due - replica.last_stamp - (now - self._stamped_at)
        if self._passed_at is not None:
            waits_ms = max(waits_ms, self._passed_at + _PASS_AGAIN_MS - now)
        return max(0, min(waits_ms, _LONGEST_MS))

    def is_due(self, replica: Replica, now: int) -> bool:
        """Whether the leader must write an entry now, so that log time advances. The caller then
        does."""
        if self.waits_ms(replica, now) != 0:
            return False
        self._passed_at = now
        return True


def _packing(hosted: DeployedObject) -> Callable[[], bytes]:
    """Begin to make a checkpoint of the present state. Returns a function that waits for it."""
    if hosted.elsewhere is not None:
        return hosted.elsewhere.aside("checkpoint")
    return start_in_fork(hosted.pack_state)
