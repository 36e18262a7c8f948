"""The thread that drives the only citizen of an embedded island, as a coordinator does on Ray."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from itertools import count
from typing import NamedTuple

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.core.government import Government
from paxos_ray.local.server import Done
from paxos_ray.machines.errors import Malformed
from paxos_ray.wire import messages
from paxos_ray.wire.codec import VERSION, seal
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.messages import CallResult, RelayedCall, TurnResult

log = logging.getLogger("paxos_ray")

_RELAY = "embedded"  # in place of the id of a coordinator
_MIN_PAUSE_S = 0.002  # between two turns without calls
_MAX_PAUSE_S = 1.0
_OPEN_CALL_POLL_INTERVAL_S = 0.005
_RETRY_DELAY_S = 0.03  # after the citizen has had no room for a call, or did not lead yet


class _Call(NamedTuple):
    relayed: RelayedCall
    done: Done


class CitizenThread:
    """Starts a citizen, gives it all calls, and closes it in the end. So no entry is applied in a
    thread of the program, where Ctrl-C could interrupt it. Calls that arrive during a write of the
    disk share the next one.

    `start` makes the citizen, given the function that ends it. `on_end` is called in this thread
    when the files are closed. `directory` is for errors."""

    def __init__(
        self,
        directory: str,
        start: Callable[[Callable[[str], None]], Citizen],
        on_end: Callable[[], None],
    ) -> None:
        self.started: Future[Citizen] = Future()
        self.error: Exception | None = None
        """The error of all calls, once the citizen has failed or was stopped."""
        self.government: Government | None = None
        self._directory = directory
        self._start = start
        self._on_end = on_end
        self._numbers = count(1)
        self._new: deque[_Call] = deque()
        self._open: dict[int, _Call] = {}
        self._refused: list[_Call] = []  # they are repeated at `_retry_at`
        self._retry_at = 0.0
        self._saves = False
        self._wake = threading.Event()
        self._thread = threading.Thread(target=self._run, name="paxos_ray citizen", daemon=True)

    def begin(self) -> None:
        """Start the thread."""
        self._thread.start()

    @property
    def open_calls(self) -> int:
        """The number of calls that have no answer yet."""
        return len(self._new) + len(self._open) + len(self._refused)

    def submit(self, kind: str, payload: bytes, done: Done) -> None:
        """Give the citizen a write or a read. `done` may be called in any thread."""
        self._new.append(_Call(RelayedCall(next(self._numbers), kind, payload, VERSION), done))
        self._wake.set()
        if self.error is not None:
            self._fail_new_calls()

    def stop(self, error: Exception, saves: bool) -> None:
        """End the citizen after its present turn. Calls then raise `error`. If it `saves`, it
        first writes a checkpoint, so that the next start is quick."""
        if self.error is None:
            self._saves = saves
            self.error = error
        self._wake.set()

    def join(self, limit_s: float | None) -> bool:
        """Wait until the files are closed. Returns whether they are."""
        self._thread.join(limit_s)
        return not self._thread.is_alive()

    def _fail(self, why: str) -> None:
        advice = "The island has stopped. Mend the cause, and call embed again"
        self.stop(StorageError(self._directory, f"{why}. {advice}"), saves=False)
        self._saves = False

    def _run(self) -> None:
        try:
            citizen = self._start(self._fail)
        except BaseException as error:  # noqa: BLE001 - `embed` raises it
            self._fail(f"it cannot start: {error}")
            self._on_end()
            self.started.set_exception(error)
            return
        self.started.set_result(citizen)
        try:
            while self.error is None:
                self._wake.clear()
                self._wake.wait(self._turn(citizen))
            if self._saves and citizen.persistence is not None:
                citizen.persistence.save()
            if self._saves and citizen.archiver is not None:
                citizen.archiver.finish_or_warn()
        except BaseException as error:
            if self.error is None:
                log.critical("the embedded island in %s stops", self._directory, exc_info=True)
            self._fail(f"its citizen has failed: {error!r}")
        finally:
            for call in (*self._open.values(), *self._refused):
                call.done(None, self.error)
            self._fail_new_calls()
            try:
                citizen.close()
            finally:
                self._on_end()

    def _fail_new_calls(self) -> None:
        while True:
            try:
                call = self._new.popleft()
            except IndexError:  # another thread may be doing the same
                return
            call.done(None, self.error)

    def _turn(self, citizen: Citizen) -> float:
        """Give the citizen one turn. Returns the time until the next, unless a call comes."""
        calls = self._take_calls()
        self._open.update((call.relayed.number, call) for call in calls)
        sealed = seal([call.relayed for call in calls], False, VERSION) if calls else None
        turn = self._process(citizen.take_calls(_RELAY, self._known, sealed, True, VERSION))
        while turn.bundle is not None and self.error is None:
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
        return min(max(pause_s, _MIN_PAUSE_S), _MAX_PAUSE_S)

    @property
    def _known(self) -> int:
        return 0 if self.government is None else self.government.number

    def _take_calls(self) -> list[_Call]:
        calls: list[_Call] = []
        if self._refused and time.monotonic() >= self._retry_at:
            calls, self._refused = self._refused, []
        while self._new and self.error is None:
            call = self._new.popleft()
            # A write must not pass an earlier one of its session.
            must_wait = self._refused and call.relayed.kind == messages.WRITE
            (self._refused if must_wait else calls).append(call)
        return calls

    def _process(self, turn: TurnResult) -> TurnResult:
        self.government = turn.government or self.government
        if self.error is None or self._saves:  # a failed citizen may have wrong results
            for result in turn.results:
                self._answer(CallResult._make(result))
        return turn

    def _answer(self, result: CallResult) -> None:
        if result.status == messages.WAITS:
            return
        call = self._open.pop(result.number)
        if result.status == messages.DONE:
            call.done(result.value, None)
        elif result.status != messages.REFUSED:
            self._refused.append(call)
            self._retry_at = time.monotonic() + _RETRY_DELAY_S
        elif isinstance(result.value, Exception):
            call.done(None, result.value)
        else:
            refusal = Malformed if call.relayed.kind == messages.READ else ValueError
            call.done(None, refusal(result.value))
