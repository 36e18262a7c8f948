"""An embedded island's server, which provides both coordinator and citizen methods."""

import time
from concurrent.futures import Future
from functools import partial
from typing import Any, override

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.kept_level import offered_level
from paxos_ray.citizen.requests import citizen_handlers
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.interfaces import RemoteCall
from paxos_ray.core.position import Position
from paxos_ray.embedding.citizen_thread import CitizenThread
from paxos_ray.embedding.large_values import CitizenValueStores
from paxos_ray.embedding.opening import NODE
from paxos_ray.embedding.reports import Reporter
from paxos_ray.local.server import Done, IslandServer, LocalCall, settle
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_open, encode_raise
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls, messages
from paxos_ray.wire.calls import Receiver
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.errors import python_needed_error
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.messages import ClientAnswer, SessionOpened
from paxos_ray.wire.requests import (
    Handlers,
    KeepLevel,
    RaiseLevel,
    ReadEvents,
    ReadLimits,
    ReadSamples,
)

_LOG_METHODS = {name for name, method in calls.METHODS.items() if method.receiver is Receiver.RELAY}
_LOG_POLL_INTERVAL_S = 0.02


class EmbeddedServer(IslandServer):
    """Serves the clients of the citizen that runs in `thread`."""

    def __init__(self, thread: CitizenThread, citizen: Citizen) -> None:
        super().__init__(citizen.state.identity.id)
        self.node = NODE
        self.thread = thread
        self.citizen = citizen
        self.settings = citizen.state.settings
        self.credentials = citizen.state.credentials
        self.value_stores = CitizenValueStores(self)
        self.reporter = Reporter(thread, citizen)
        self.progress = self.reporter.progress
        self.survey = self.reporter.survey
        self.look = citizen.replica_queries.answer
        self.watch = citizen.await_events
        self.extract = citizen.read_log
        self.remote_sessions: frozenset[Position] = frozenset()
        """The sessions of commands and clients, which outlive this owner."""
        self.handlers = Handlers(
            *citizen_handlers(citizen),
            ReadLimits.handler(lambda _: self.settings.limits),
            ReadEvents.handler(self.reporter.read_events),
            ReadSamples.handler(self.reporter.read_samples),
            RaiseLevel.handler(lambda _: self._raise_level()),
        )
        self._loop = shared_loop()

    @property
    @override
    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    @override
    def end(self, island: str) -> Exception | None:
        error = self.thread.error
        return None if error is None else error.with_traceback(None)

    @override
    def ask(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        if method in _LOG_METHODS:
            self._submit(method, arguments, partial(self._in_loop, done))
        else:
            super().ask(method, arguments, done)

    @override
    def call(self, method: str, arguments: tuple[Any, ...]) -> RemoteCall:
        future: Future[Any] = Future()
        if self.thread.error is not None:
            future.set_exception(self.thread.error)
        elif method in _LOG_METHODS:
            self._submit(method, arguments, partial(settle, future))
        else:
            return super().call(method, arguments)
        return LocalCall(future)

    def _in_loop(self, done: Done, result: Any, error: Exception | None) -> None:
        self._loop.call_soon_threadsafe(done, result, error)

    def _submit(self, method: str, arguments: tuple[Any, ...], done: Done) -> None:
        kind = messages.READ if method == calls.read.name else messages.WRITE
        done = self.reporter.meter.timed(kind, done)
        if method != calls.open.name:
            self.thread.submit(kind, arguments[0], done)
            return
        lifetime_ms = self.settings.session_ms

        def opened(sealed: bytes, error: Exception | None) -> None:
            if error is None:
                answer: ClientAnswer = unseal(sealed)
                session = SessionOpened(answer.position, lifetime_ms, answer.level)
                sealed = seal(session, version=reply_version())
            done(sealed, error)

        self.thread.submit(messages.WRITE, encode_open(lifetime_ms), opened)

    def _raise_level(self) -> int:
        """Serve a `RaiseLevel` request as a coordinator would."""
        self.handlers.answer(KeepLevel(level=0))
        if (level := self.raise_offered_level()) < LEVEL:
            raise python_needed_error(self.settings.island, level)
        return level

    def raise_level_to(self, level: int) -> None:
        """Raise the island's feature level, unless it is already that high."""
        if self.citizen.state.applied_log.replica.level < level:
            raised: Future[Any] = Future()
            entry = encode_raise(level, (self.citizen_id,))
            self.thread.submit(messages.WRITE, entry, partial(settle, raised))
            raised.result()

    def raise_offered_level(self) -> int:
        """Raise the feature level to the one that the citizen offers, and return the level."""
        state = self.citizen.state
        if state.applied_log.replica.level < LEVEL:
            self.call(*calls.read(seal([]))).future().result()  # the offer depends on the whole log
        while state.applied_log.replica.level < LEVEL:
            with state.lock:
                level = offered_level(state)
                is_final = bool(state.python_needs.found) or not state.python_needs.is_searching
            self.raise_level_to(level)
            if is_final:
                break
        return state.applied_log.replica.level

    # -- further methods of the coordinator, and of the citizen -------------------------------

    def holders(self, since: Position, _: str | None, limit_s: float) -> tuple[str, ...]:
        """See `Coordinator.holders`."""
        deadline = Deadline(limit_s)
        while self.citizen.state.applied_log.replica.applied <= since:
            if deadline.expired or self.thread.error is not None:
                return ()
            time.sleep(_LOG_POLL_INTERVAL_S)
        return (self.citizen_id,)

    def keep_piece(self, content: Content, number: int, piece: bytes) -> bool:
        """See `LargeValues.hold`."""
        return self.citizen.large_values.store.hold(content, number, piece)

    def has_value(self, content: Content) -> bool:
        """See `LargeValues.has`."""
        return self.citizen.large_values.store.has(content)

    def read_piece(self, content: Content, number: int) -> bytes | None:
        """See `LargeValues.piece`."""
        return self.citizen.large_values.store.piece(content, number)
