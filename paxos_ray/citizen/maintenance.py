"""Background maintenance of a citizen's state.

Refreshes object checkpoints, computes digests for audits, and decides when an entry is needed to
advance log time.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from paxos_ray.citizen.background import Background
from paxos_ray.citizen.digests import DigestMaker
from paxos_ray.citizen.fork import run_in_fork, start_in_fork
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.services import ObjectProcess, ObjectServices
from paxos_ray.machines.replica.meter import StateMeter
from paxos_ray.machines.replica.registry import DEPLOYED
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.system.logs import log
from paxos_ray.wire.reports import Digests

if TYPE_CHECKING:
    from paxos_ray.machines.classes.call_records import CallRecord
    from paxos_ray.machines.classes.deployed_object import DeployedObject

_KEPT_AUDITS = 4
_MAX_THREADS = 32  # for each kind of job; most only wait for another process
_MAX_WAIT_MS = 86_400_000
"""A citizen checks for due work at least once a day, since users can request any delay."""

_PASS_RETRY_MS = 1_000

SLICE_S, MAX_SLICE_S = 0.002, 0.1
"""How long the leader measures without pausing. Slices grow if its turns are long."""

PAUSE_MS = 5
"""The minimum time between slices."""

_SHARE, _SHARE_WITH_QUOTA, _URGENT_SHARE = 0.01, 0.05, 1.0
_URGENT_ROUNDS = 8
_REPEAT_VERDICT_S = 0.5
_CHECKPOINT_PAUSE_S = 2.0
_CHECKPOINT_BYTES_PER_S = 5e6
_SPEEDUP_WHILE_FULL = 10


class QuotaWatch:
    """Decides when the leader measures its state and records that the island is full.

    It runs a `StateMeter` while the citizen leads. `renew` starts a checkpoint in the background.
    Callers must hold the citizen's lock.
    """

    def __init__(
        self, renew: Callable[[DeployedObject], None], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.meter: StateMeter | None = None
        self._renew = renew
        self._clock = clock
        self._round: Iterator[None] | None = None
        self._applied = NOTHING  # applied position at the last slice
        self._measured_at = self._took_s = 0.0  # end time and duration of the last slice
        self._renewed_at = self._renewal_pause_s = 0.0
        self._verdict: bytes | None = None  # the verdict in flight through the log
        self._verdict_at = 0.0

    def stop(self) -> None:
        """Stop measuring because the citizen is not leading or its replica was replaced."""
        if self.meter is not None:
            self.meter.close()
            self.meter = self._round = self._verdict = None

    def waits_ms(self) -> int | None:
        """Return the time until the current round should continue, or None between rounds."""
        return None if self._round is None else PAUSE_MS

    def poll(self, replica: Replica) -> bytes | None:
        """Measure if due and return the body of any entry that the leader must write."""
        now, (limit, is_full) = self._clock(), replica.quota
        share = self._share(replica)
        pause_s = self._took_s / share
        if replica.applied == self._applied:
            pause_s = PAUSE_MS / 1000
        elif not is_full:  # when full, the first call after a deletion should see the free space
            pause_s = max(pause_s, PAUSE_MS / 1000)
        if self.meter is None:
            self.measure(replica)
        elif now >= self._measured_at + pause_s:
            self.measure(replica, min(max(SLICE_S, share * (now - self._measured_at)), MAX_SLICE_S))
        if limit is None or self.meter is None:
            return None
        pause_s = self._renewal_pause_s / (_SPEEDUP_WHILE_FULL if is_full else 1)
        if now >= self._renewed_at + pause_s and (deployed := self.meter.take_uncertain()):
            extra_s = deployed.size_bytes / _CHECKPOINT_BYTES_PER_S
            self._renewed_at = now
            self._renewal_pause_s = _CHECKPOINT_PAUSE_S + extra_s
            self._renew(deployed)
        verdict = self.meter.verdict()
        if verdict == self._verdict and now < self._verdict_at + _REPEAT_VERDICT_S:
            return None
        self._verdict = verdict
        self._verdict_at = now
        return verdict

    def _share(self, replica: Replica) -> float:
        """Return the time to spend measuring, as a fraction of the time for other work.

        Measuring is urgent if the state may reach its quota within a few rounds.
        """
        meter, (limit, is_full) = self.meter, replica.quota
        if limit is None or meter is None:
            return _SHARE
        is_near = meter.total is None or meter.total + _URGENT_ROUNDS * meter.growth >= limit
        return _URGENT_SHARE if is_near and not is_full else _SHARE_WITH_QUOTA

    def measure(self, replica: Replica, slice_s: float = SLICE_S) -> None:
        """Measure for one slice, or to the end of the round."""
        began = self._clock()
        self.meter = self.meter or replica.new_meter()
        self._round = self._round or self.meter.measuring()
        for _ in self._round:
            if self._clock() >= began + slice_s:
                break
        else:
            self._round = None
        self._applied = replica.applied
        self._measured_at = self._clock()
        # A longer slice was either paid for in advance or spent waiting for a CPU.
        self._took_s = min(self._measured_at - began, SLICE_S)


def new_replica(state_file: OwnStateFile | None = None) -> Replica:
    """Create an empty replica that runs large objects in their own processes."""
    replica = Replica(stored=None if state_file is None else state_file.new_tables())
    _configure_services(replica.services)
    return replica


def _configure_services(services: ObjectServices) -> None:
    services.start_process = _start_process
    services.run_in_fork = run_in_fork
    services.clock = time.thread_time


def _start_process(name: str, snapshot: dict[str, Any]) -> ObjectProcess | None:
    from paxos_ray.citizen.object_process.proxy import start_process

    return start_process(name, snapshot)


class Maintenance:
    """Runs maintenance for one citizen.

    `lock` is the citizen's lock, which callers hold when they call these methods. If `may_fork`
    is false, all objects stay in the citizen's process, and their checkpoints and digests are
    computed synchronously.
    """

    def __init__(
        self,
        lock: AbstractContextManager[None],
        state_file: OwnStateFile | None = None,
        may_fork: bool = True,
        background: Background | None = None,
    ) -> None:
        self._background = background or Background()
        self._lock = lock
        self._state_file = state_file
        self._may_fork = may_fork
        self._renewing: set[int] = set()
        self._audits: dict[Position, Future[Digests | None]] = {}
        self._stamped_at = 0  # when the last entry was applied
        self._passed_at: int | None = None
        self.quota_watch = QuotaWatch(self.renew)

    def adopt(self, replica: Replica) -> None:
        """Maintain `replica` from now on."""
        _configure_services(replica.services)
        if self._may_fork:
            replica.renew_aside(self.renew)
        else:
            replica.services.start_process = None
            replica.services.run_in_fork = None
        self.quota_watch.stop()

    # -- checkpoints --------------------------------------------------------------------------

    def renew(self, deployed: DeployedObject) -> None:
        """Checkpoint an object in the background.

        If the object has grown large, it is moved to its own process instead.
        """
        if not self._may_fork:
            deployed.renew()
            return
        if id(deployed) in self._renewing:
            return
        self._renewing.add(id(deployed))
        if deployed.should_move:
            from paxos_ray.citizen.object_process.proxy import prepare_move

            self._in_background(
                lambda: prepare_move(deployed, self._lock),
                partial(self._on_moved, deployed),
                "moving",
            )
        else:
            journal = deployed.checkpoints.journal
            done = partial(self._on_checkpoint, deployed, journal, len(journal))
            self._in_background(lambda: _start_checkpoint(deployed), done, "object checkpoint")

    def checkpoint(self, replica: Replica, names: tuple[str, ...]) -> None:
        """Start new checkpoints of the named objects that have a journal.

        If their methods are nondeterministic, a citizen that replays the journal would not
        reproduce this copy.
        """
        kinds = replica.objects()
        for name in names:
            if kinds.get(name) == DEPLOYED and replica.deployed(name).checkpoints.journal:
                self.renew(replica.deployed(name))

    def _on_moved(self, deployed: DeployedObject, error: Exception | None) -> None:
        """Take the outstanding checkpoint if the object was moved."""
        self._renewing.discard(id(deployed))
        if error is not None:
            log.warning(
                "%r stays in the citizen's process: %s", deployed.name, escaped_lines(str(error))
            )
            deployed.pin()
        elif deployed.process is not None:
            self.renew(deployed)

    def _on_checkpoint(
        self,
        deployed: DeployedObject,
        journal: list[CallRecord],
        length: int,
        result: bytes | Exception,
    ) -> None:
        """Adopt a checkpoint that was taken when `journal` held `length` calls.

        The checkpoint is dropped if a newer one already exists.
        """
        self._renewing.discard(id(deployed))
        if deployed.checkpoints.journal is not journal:
            return
        if isinstance(result, Exception):
            log.error("no new checkpoint: %s", escaped_lines(str(result)))
            deployed.checkpoints.postpone()
            return
        deployed.checkpoints.write_earlier(result, journal[length:])
        if deployed.should_move:
            self.renew(deployed)

    # -- digests ------------------------------------------------------------------------------

    def digest(self, replica: Replica) -> Future[Digests | None]:
        """Start computing digests of the current state.

        Wait for the future without holding the lock. Its result is None if the computation failed.
        """
        future: Future[Digests | None] = Future()
        position = replica.applied

        def start() -> Callable[[], tuple[DigestMaker, Digests]]:
            maker = DigestMaker(replica, self._state_file, self._may_fork)
            return lambda: (maker, maker.make())

        def done(result: tuple[DigestMaker, Digests] | Exception) -> None:
            if isinstance(result, Exception):
                log.warning(
                    "cannot compute digests as of %s: %s", position, escaped_lines(str(result))
                )
                future.set_result(None)
                return
            maker, digests = result
            maker.store()
            future.set_result(digests)

        self._in_background(start, done, "digests")
        return future

    def audit(self, replica: Replica, position: Position) -> None:
        """Start digesting the current state, which is at `position`, for `audited` to return."""
        self._audits[position] = self.digest(replica)
        for old in sorted(self._audits)[:-_KEPT_AUDITS]:
            del self._audits[old]

    def audited(self, position: Position, applied: Position) -> Digests | None:
        """Return the digests of the state at `position`, or None if they are not ready.

        `applied` is the current position. If the digests will never be available, the result has no
        parts.
        """
        audit = self._audits.get(position)
        if audit is not None and not audit.done():
            return None
        result = None if audit is None else audit.result()
        return Digests({}, 0.0) if result is None and applied >= position else result

    # -- background work ----------------------------------------------------------------------

    def _in_background[T](
        self,
        start: Callable[[], Callable[[], T]],
        done: Callable[[T | Exception], None],
        name: str,
    ) -> None:
        """Call `start`, then run the function that it returns in the background.

        Finally, `done` is called with the result or exception while the lock is held.

        This runs inside object calls, so it must not raise: the exception would become the reply to
        a call that already took effect.
        """

        def finish() -> None:
            result: T | Exception
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - `done` must be called after any error
                result = error
            with self._lock:
                done(result)
            del result  # an error's traceback references this frame, which holds a snapshot

        try:
            work = start()
            self._background.start(name, finish, _MAX_THREADS)
        except Exception as error:  # noqa: BLE001 - see above
            done(error)

    # -- log time -----------------------------------------------------------------------------

    def applied(self, now: int) -> None:
        """Record that an entry was applied at time `now`."""
        self._stamped_at = now
        self._passed_at = None

    def waits_ms(self, replica: Replica, now: int) -> int | None:
        """Return the milliseconds until something expires in log time, or None if nothing will.

        If no other entry is written by then, the leader must write one to advance log time.
        """
        due = replica.due()
        if due is None:
            return None
        waits_ms = due - replica.last_stamp - (now - self._stamped_at)
        if self._passed_at is not None:
            waits_ms = max(waits_ms, self._passed_at + _PASS_RETRY_MS - now)
        return max(0, min(waits_ms, _MAX_WAIT_MS))

    def is_due(self, replica: Replica, now: int) -> bool:
        """Return whether the leader must write an entry now to advance log time.

        If so, the caller is expected to write it.
        """
        if self.waits_ms(replica, now) != 0:
            return False
        self._passed_at = now
        return True


def _start_checkpoint(deployed: DeployedObject) -> Callable[[], bytes]:
    """Start checkpointing the current state and return a function that waits for it."""
    if deployed.process is not None:
        return deployed.process.start_checkpoint()
    return start_in_fork(deployed.pack_state)
