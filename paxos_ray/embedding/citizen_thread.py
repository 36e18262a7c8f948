"""The thread that drives an embedded island's citizen, like a coordinator on Ray."""

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import ExitStack, closing
from itertools import count
from typing import Any, NamedTuple

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.core.government import Government
from paxos_ray.local.server import Done, outcome_of, settle
from paxos_ray.machines.errors import Malformed
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.procession.wakeup import Wakeup
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire import messages
from paxos_ray.wire.codec import VERSION, seal
from paxos_ray.wire.errors import Overloaded, StorageError
from paxos_ray.wire.messages import CallResult, RelayedCall, TurnResult

_RELAY = "embedded"  # stands in for a coordinator ID
_MIN_PAUSE_S = 0.002  # between idle turns
_MAX_PAUSE_S = 1.0
_OPEN_CALL_POLL_INTERVAL_S = 0.005
_RETRY_DELAY_S = 0.03  # when the citizen had no capacity or was not the leader yet
_FILE_CHECK_INTERVAL_S = 0.5
_FULL_DISK_WAIT_S = 10.0  # after this, writes are rejected and their clients retry


class _Call(NamedTuple):
    relayed: RelayedCall
    done: Done
    uses_reserve: bool


class CitizenThread:
    """Starts a citizen, feeds it all calls, and closes it.

    A dedicated thread ensures that entries are never applied in an application thread, where Ctrl-C
    could interrupt them. Calls that arrive during a disk write are batched into the next one.

    Args:
        directory: The island's directory, for error messages.
        start: Creates the citizen, given the function that stops it.
        on_end: Called in this thread after the files are closed.
        on_failure: Called with the error if the citizen fails. May run in any thread and must not
            block.
    """

    def __init__(
        self,
        directory: str,
        start: Callable[[Callable[[str], None]], Citizen],
        on_end: Callable[[], None],
        on_failure: Callable[[Exception], object] = bool,
    ) -> None:
        self.started: Future[Citizen] = Future()
        self.error: Exception | None = None
        """The error that all calls raise after the citizen fails or is stopped."""
        self.government: Government | None = None
        self.is_disk_full = False
        """Whether writes are blocked because only reserved disk space is left."""
        self.before_close = ExitStack()
        """Cleanup that runs in this thread after the last call, before the files close."""
        self._directory = directory
        self._start = start
        self._on_failure = on_failure
        self._on_end = on_end
        self._numbers = count(1)
        self._new: deque[_Call] = deque()
        self._open: dict[int, _Call] = {}
        self._refused: list[_Call] = []  # retried at `_retry_at`
        self._retry_at = 0.0
        self._without_room: list[_Call] = []  # waiting for disk space until `_give_back_at`
        self._give_back_at = 0.0
        self._inspections: deque[tuple[Callable[[Replica], Any], Future[Any]]] = deque()
        self._check_file_at = 0.0
        self._turn_due_at = 0.0
        self._has_completed_round = False
        self._saves = False
        self._has_failed = False
        self._wake = Wakeup()  # takes no lock that could block a signal handler
        self._thread = threading.Thread(target=self._run, name="paxos_ray citizen", daemon=True)

    def begin(self) -> None:
        """Start the thread."""
        self._thread.start()

    @property
    def open_calls(self) -> int:
        """The number of pending calls."""
        return len(self._new) + len(self._open) + len(self._refused) + len(self._without_room)

    def submit(self, kind: str, payload: bytes, done: Done, uses_reserve: bool = False) -> None:
        """Submit a write or read to the citizen.

        `done` may be called in any thread. With `uses_reserve`, a write proceeds even if the disk
        is full.
        """
        relayed = RelayedCall(next(self._numbers), kind, payload, VERSION)
        self._new.append(_Call(relayed, done, uses_reserve))
        self._wake.set()
        if self.error is not None:
            self._fail_new_calls()

    def inspect[T](self, read: Callable[[Replica], T]) -> Future[T]:
        """Run `read` between turns, under the citizen's lock. It must not modify anything."""
        future: Future[T] = Future()
        self._inspections.append((read, future))
        self._wake.set()
        if self.error is not None:
            self._fail_new_calls()
        return future

    def stop(self, error: Exception, saves: bool) -> None:
        """Stop the citizen after its current turn, and make calls raise `error`.

        If `saves` is true, the citizen first writes a checkpoint to speed up the next start.
        """
        if self.error is None:
            self._saves = saves
            self.error = error
        if self.started.cancel():  # the thread has not started and will now do nothing
            self._on_end()
        self._wake.set()

    def orphan(self, error: Exception) -> None:
        """Make all calls raise `error` in a forked child, where the thread does not exist."""
        self.error = error
        self._new = deque()
        self._inspections = deque()

    def join(self, limit_s: float | None) -> bool:
        """Wait for the files to close and return whether they did."""
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(limit_s)
        return not self._thread.is_alive()

    def _fail(self, why: str) -> None:
        if self._has_failed:
            return
        self._has_failed = True
        advice = "Fix the problem and call embed again"
        error = StorageError(self._directory, f"the island has stopped, because {why}. {advice}")
        self.error = self.error or error
        self._on_failure(self.error)
        self._wake.set()

    def _run(self) -> None:
        if not self.started.set_running_or_notify_cancel():
            return
        try:
            citizen = self._start(self._fail)
        except BaseException as error:  # noqa: BLE001 - `embed` raises it
            failure = self.error if self._has_failed else None
            self._fail(f"it cannot start: {error}")
            try:
                self._on_end()
            finally:
                self.started.set_exception(failure or error)
            return
        self.started.set_result(citizen)
        try:
            self._serve(citizen)
        except BaseException as error:
            if not self._has_failed:
                log.critical(
                    "the embedded island in %s is stopping", self._directory, exc_info=True
                )
                citizen.state.end(f"its citizen has failed: {error!r}")
        self._fail_calls()
        try:
            with closing(citizen):
                self.before_close.close()
        except Exception as error:  # noqa: BLE001 - all acknowledged writes are on disk
            log.warning("the files in %s were not closed cleanly: %s", self._directory, error)
        finally:
            self._on_end()

    def _serve(self, citizen: Citizen) -> None:
        while True:
            self._wake = wake = Wakeup()
            if self.error is not None:
                break
            pause_s = self._turn(citizen)
            while self._inspections and self.error is None:
                self._inspect(citizen)
            wake.wait(pause_s)
        self._fail_calls()
        if self._saves and not self._has_failed and citizen.persistence is not None:
            citizen.persistence.save()
        if self._saves and not self._has_failed and citizen.archiver is not None:
            citizen.archiver.finish_or_warn()
        if self._saves and not self._has_failed and citizen.scrubber is not None:
            citizen.scrubber.finish()

    def _inspect(self, citizen: Citizen) -> None:
        try:
            read, future = self._inspections.popleft()
        except IndexError:  # the island has just stopped
            return
        with citizen.state.lock:
            result, error = outcome_of(read, citizen.state.applied_log.replica)
        settle(future, result, self.error or error)

    def _fail_calls(self) -> None:
        calls = [*self._open.values(), *self._refused, *self._without_room]
        self._open = {}
        self._refused = []
        self._without_room = []
        for call in calls:
            call.done(None, self.error)
        self._fail_new_calls()

    def _fail_new_calls(self) -> None:
        while call := _take(self._new):
            call.done(None, self.error)
        while inspection := _take(self._inspections):
            settle(inspection[1], None, self.error)

    def _turn(self, citizen: Citizen) -> float:
        """Run one turn and return the delay until the next, unless a call arrives first."""
        if citizen.persistence is not None and real_time.monotonic() >= self._check_file_at:
            self._check_file_at = real_time.monotonic() + _FILE_CHECK_INTERVAL_S
            citizen.persistence.check_ownership()
        calls = self._take_calls()
        self._open.update((call.relayed.number, call) for call in calls)
        # A read must see the timers that are due, and the writes that were submitted before it.
        pause_s = self._turn_due_at - real_time.monotonic()
        is_lone_read = len(calls) == len(self._open) == 1 and calls[0].relayed.kind == messages.READ
        if is_lone_read and pause_s > 0 and self._has_completed_round:
            result = citizen.read_alone(_RELAY, calls[0].relayed)
            if result is not None:
                self._answer(result)
                return pause_s if result.status == messages.DONE else _MIN_PAUSE_S
        return self._full_turn(citizen, calls)

    def _full_turn(self, citizen: Citizen, calls: list[_Call]) -> float:
        sealed = seal([call.relayed for call in calls], False, VERSION) if calls else None
        turn = self._process(citizen.take_calls(_RELAY, self._known, sealed, True, VERSION))
        while turn.bundle is not None and not self._has_failed:
            own_id = citizen.state.identity.id
            replies = {
                to: citizen.receive(request) if to == own_id else None
                for to, request in turn.bundle.envelopes
            }
            turn = self._process(
                citizen.take_replies(_RELAY, turn.bundle.key, self._known, replies)
            )
        pause_s = _MAX_PAUSE_S if turn.wakeup_ms is None else turn.wakeup_ms / 1000
        if self._open or self._refused:
            pause_s = min(pause_s, _OPEN_CALL_POLL_INTERVAL_S)
        self._turn_due_at = real_time.monotonic() + min(pause_s, _MAX_PAUSE_S)
        return min(max(pause_s, _MIN_PAUSE_S), _MAX_PAUSE_S)

    @property
    def _known(self) -> int:
        return 0 if self.government is None else self.government.number

    def _take_calls(self) -> list[_Call]:
        calls: list[_Call] = []
        if self._refused and real_time.monotonic() >= self._retry_at:
            calls, self._refused = self._refused, []
        while self._new and (call := _take(self._new)):
            if call.relayed.kind != messages.WRITE:
                calls.append(call)
            elif self.is_disk_full and not call.uses_reserve:
                self._without_room.append(call)
            else:  # a write must not overtake an earlier one from its session
                (self._refused if self._refused else calls).append(call)
        if self._without_room and real_time.monotonic() >= self._give_back_at:
            self._give_back_at = real_time.monotonic() + _FULL_DISK_WAIT_S
            while self._without_room:
                self._without_room.pop().done(None, Overloaded("the disk is full"))
        return calls

    def _process(self, turn: TurnResult) -> TurnResult:
        self.government = turn.government or self.government
        if turn.disk_full != self.is_disk_full:
            self._set_disk_full(turn.disk_full)
        for result in turn.results:
            self._answer(CallResult._make(result))
        return turn

    def _set_disk_full(self, is_full: bool) -> None:
        self.is_disk_full = is_full
        if is_full:
            self._give_back_at = real_time.monotonic() + _FULL_DISK_WAIT_S
        else:
            self._refused += self._without_room
            self._without_room = []

    def _answer(self, result: CallResult) -> None:
        # After a failure, the result may be wrong.
        if result.status == messages.WAITS or self._has_failed:
            return
        call = self._open.pop(result.number)
        if result.status == messages.DONE:
            self._has_completed_round = True
            call.done(result.value, None)
        elif result.status != messages.REFUSED:
            self._refused.append(call)
            self._retry_at = real_time.monotonic() + _RETRY_DELAY_S
        elif isinstance(result.value, Exception):
            call.done(None, result.value)
        else:
            refusal = Malformed if call.relayed.kind == messages.READ else ValueError
            call.done(None, refusal(result.value))


def _take[T](items: deque[T]) -> T | None:
    """Remove the first item, if there is one. Another thread may be doing the same."""
    try:
        return items.popleft()
    except IndexError:
        return None
