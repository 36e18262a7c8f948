"""The island client. Each process has one, shared by all handles.

The client batches operations, maintains a session that makes them safe to resend, and finds the
coordinator again after losing it (see `retries`). All of this runs on a dedicated event loop (see
`event_loop`). Other threads enqueue their operations and are woken when the responses arrive.
"""

import asyncio
import gc
import weakref
from collections import deque
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

from paxos_ray.client import blocking
from paxos_ray.client.citizen_directory import CitizenDirectory
from paxos_ray.client.encodable import PLACEHOLDER, check_sizes, encodable
from paxos_ray.client.event_loop import Waker, in_thread, shared_loop
from paxos_ray.client.flow_control import FlowControl, weigh
from paxos_ray.client.home import IslandClient, IslandId, home, home_client
from paxos_ray.client.interfaces import DISTANT_S, Caller, CallFailed, Link, ProcessEnded
from paxos_ray.client.leader_calls import OPEN, Inquiry, LeaderCall, LeaderCalls
from paxos_ray.client.read_batches import Consistency
from paxos_ray.client.replica_reads import ReadAccess, ReplicaReads
from paxos_ray.client.response import Response
from paxos_ray.client.retries import Retries
from paxos_ray.client.session import ClientSession
from paxos_ray.client.steps import current_step, repeater_for, task_of_step, waiting_writes
from paxos_ray.client.streams.event_reader import EventReader
from paxos_ray.client.tracing import trace
from paxos_ray.client.waiting_writes import target_of
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.core.retirement import EPOCH
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import Malformed, step_erased
from paxos_ray.machines.level import FIRST, OLDEST_SERVED
from paxos_ray.machines.operations import Operation, encode_close
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Ends
from paxos_ray.machines.values.limits import MAX_NAME_LENGTH
from paxos_ray.retry import spawn
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.codec import seal, unseal
from paxos_ray.wire.errors import (
    InvalidArgument,
    IslandShutDown,
    NoQuorum,
    NotAdmitted,
    PaxosError,
    RayNotInitialised,
    TimedOut,
    UpgradeNeeded,
)
from paxos_ray.wire.messages import ClientAnswer, ReplicaRoster, SessionOpened
from paxos_ray.wire.requests import ReadLimits
from paxos_ray.wire.settings import Limits
from paxos_ray.wire.signing import Credentials

if TYPE_CHECKING:
    from paxos_ray.client.streams.subscriptions import Subscriptions


IDENTIFY_TIMEOUT_S = 20.0
"""How long to wait for an island to report its cluster ID."""

CHECK_INTERVAL_S = 0.025
"""How often pending calls are checked."""

IDLE_CHECK_INTERVAL_S = 0.5
"""How often the connection is checked when no calls are pending."""

_LIMITS_RETRY_DELAY_S = 1.0
_LIMITS_TIMEOUT_S = 5.0
_FRESH_S = 0.2  # see `Client.fresh`
_NO_QUERIES = seal([])


class Client(IslandClient):
    """Sends operations and queries to an island. See `write` and `read`.

    Args:
        link: The connection to the island.
        refuse_older: Passed for an island on Ray. Raises `UpgradeNeeded` if its processes are too
            old, and may block. See `_check_level`.
        subscriptions: Passed by an island embedded in this process, which closes the client when it
            stops.
        location: The real path of an embedded island's directory.
    """

    is_in_host = False
    """Whether durable actor hosts use this client. A host process sets this on the class."""

    is_remote = False
    """Whether this client calls a worker in another process, or a gateway.

    Its handles can be created before the worker is running.
    """

    on_send: Callable[[Hashable], None] | None = None
    """A hook that test islands set, which is called in each sender's context.

    It receives the group, key, method and payload of an actor call; the group, key and ID of a new
    run; or None.
    """

    def __init__(
        self,
        link: Link,
        refuse_older: Callable[[], None] | None = None,
        subscriptions: Subscriptions | None = None,
        location: str = "",
    ) -> None:
        self.island = link.island
        self.island_id = IslandId(link.island, location)
        self.link = link
        self.limits = Limits()
        """The island's limits, or the defaults until the island has reported them."""
        self._has_limits = False
        self.flow_control = FlowControl()
        self._loop = shared_loop()
        self.replica_reads = ReplicaReads(
            self.island,
            ReadAccess(
                self._fetch_roster,
                CitizenDirectory(link),
                self._ask_leader,
                self.flow_control.leave,
            ),
            self._loop,
        )
        self.events = EventReader(self)
        self.subscriptions = subscriptions
        self.callers: dict[str, Caller] = {}
        """The callers that handle calls to durable actors, keyed by group name."""
        self.recipients: dict[str, object] = {}
        """The classes that the client has sent messages to. See `handles.sending`."""
        self.level = FIRST
        """The island's feature level, as of the last response. See `feature_level.require`."""
        self.answered_at = float("-inf")
        """When the coordinator last responded, in monotonic time."""
        self.core = self
        """The original client, even in the copies that `reference_for_task` returns."""
        self._calls = LeaderCalls(self.flow_control.leave, wall_clock=real_time.wall_time)
        self._calls.aligns_keepalives = subscriptions is not None
        # A subclass can replace these two to postpone calls.
        self._writes = self._calls.waiting
        self._add_query = self._calls.read
        self._retries = Retries(self, self._calls, self._loop.time)
        self._queries: deque[tuple[Operation, Response[Any]]] = deque()  # from other threads
        self._closed: Exception | None = None
        self.is_frozen = False
        """See `freeze`."""
        self._next_epoch = 0  # the first government after the next recovery
        self._refuse_older = refuse_older
        self._is_asking_releases = False  # the client makes no calls in the meantime
        self._collected_for: ClientSession | None = None  # see `_end_with_task`
        self._task_reference: weakref.ref[Client] | None = None
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0  # uvloop's handles do not always report their due time
        self._wake = Waker(self._loop, self._dispatch)
        self._loop.call_soon_threadsafe(self._begin)

    @property
    def credentials(self) -> Credentials:
        """The credentials for calling the island from any process. See `Link.credentials`."""
        return self.coordinator.credentials if self.closed else self.link.credentials

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the client, which happens whenever one of its handles is pickled.

        An unpickled handle uses the receiving process's client for the same incarnation of the
        island. Its calls raise `IslandReplaced` if another island has since taken the name.
        """
        own = home.get()
        if own is not None and own.island_id == self.island_id:
            return home_client, ()
        # Stored pickles and digests must not change, so they never refer to a step.
        is_passed_by_step = own is None and current_step.get() is not None
        return self.link.pickled(is_for_step=is_passed_by_step)

    @property
    def coordinator(self) -> Any:
        """The island's current coordinator. Call `check` before using it."""
        return self.link.coordinator

    # -- callable from any thread -------------------------------------------------------------

    def write(self, operation: Operation, patience_s: float | None = None) -> Response[Any]:
        """Apply an operation exactly once, after this client's earlier operations.

        If too many calls are pending, waits up to `patience_s` seconds for capacity, or forever if
        it is None. If this raises `Overloaded` or `TooLarge`, the operation was not sent. See
        `FlowControl.wait`.
        """
        refuse_nested_call(self.island)
        weight = weigh(operation)
        if weight > MAX_NAME_LENGTH or len(operation[0]) > MAX_NAME_LENGTH:
            check_sizes(operation, weight)
        if not self.flow_control.enter(weight) and not self._admit_release(operation, weight):
            self.flow_control.wait(weight, patience_s)
        return self._write_admitted(operation, weight)

    async def write_async(
        self, operation: Operation, patience_s: float | None = None
    ) -> Response[Any]:
        """Async version of `write`."""
        refuse_nested_call(self.island)
        weight = weigh(operation)
        if weight > MAX_NAME_LENGTH or len(operation[0]) > MAX_NAME_LENGTH:
            check_sizes(operation, weight)
        if not self.flow_control.enter(weight) and not self._admit_release(operation, weight):
            await self.flow_control.wait_async(weight, patience_s)
        return self._write_admitted(operation, weight)

    def _admit_release(self, operation: Operation, weight: int) -> bool:
        """Admit a call if it ends a grant or a wait, since the pending calls may depend on that."""
        role = declaration_of(operation[1]).role
        is_release = role.is_cleanup and role.ends is Ends.FIRST_ARGUMENT
        if is_release:
            self.flow_control.force(weight)
        return is_release

    def _write_admitted(self, operation: Operation, weight: int) -> Response[Any]:
        response: Response[Any] = Response(weight)
        step = current_step.get()
        context: Any = step or current_context.get()
        if context is not None and hasattr(context, "_allowed_write"):  # a `CallingContext`
            allowed = context._allowed_write(operation)  # noqa: SLF001 - not for users
            if allowed is None:
                self.flow_control.leave(weight, 1)
                response.set_error(step_erased("step" if step else "method"))
                return response
            operation = allowed
        response.may_repeat = repeater_for(operation)
        trace(self.island, operation, response)
        if self.on_send is not None:
            self.on_send(None)
        if self._closed is not None:
            self._fail_closed(response)
        elif (step or task_of_step.get()) and (writes := waiting_writes()):
            send = partial(self._queue_write, operation, response)
            writes.add((self.island_id, target_of(operation)), response, send, self.flow_control)
        else:
            self._writes.append((operation, response))
            self._wake()
        return response

    def _queue_write(self, operation: Operation, response: Response[Any]) -> None:
        self._writes.append((operation, response))
        self._wake()  # if the client is closed, this fails the write

    def read(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        """Run a query with the given `consistency`. See `handles.methods.Method`.

        Waits for capacity and raises in the same way as `write`.
        """
        refuse_nested_call(self.island)
        weight = weigh(query)
        if not self.flow_control.enter(weight):
            self.flow_control.wait(weight, patience_s)
        return self._read_admitted(query, weight, consistency)

    async def read_async(
        self,
        query: Operation,
        patience_s: float | None = None,
        consistency: Consistency = "linearizable",
    ) -> Response[Any]:
        """Async version of `read`."""
        refuse_nested_call(self.island)
        weight = weigh(query)
        if not self.flow_control.enter(weight):
            await self.flow_control.wait_async(weight, patience_s)
        return self._read_admitted(query, weight, consistency)

    def read_unthrottled(
        self, query: Operation, consistency: Consistency = "linearizable"
    ) -> Response[Any]:
        """Run a query regardless of the backlog. The caller must limit its own calls."""
        weight = weigh(query)
        self.flow_control.force(weight)
        return self._read_admitted(query, weight, consistency)

    def _read_admitted(
        self, query: Operation, weight: int, consistency: Consistency
    ) -> Response[Any]:
        response: Response[Any] = Response(weight)
        trace(self.island, query, response)
        if self._closed is not None:
            self._fail_closed(response)
        else:
            self._queue_query(query, response, consistency)
        return response

    def _queue_query(
        self, query: Operation, response: Response[Any], consistency: Consistency
    ) -> None:
        try:
            query = encodable(query)
        except InvalidArgument as error:
            self.flow_control.leave(response.weight, 1)
            response.set_error(error)
            return
        if consistency != "linearizable":
            self.replica_reads.read(query, response, consistency)
        else:
            self._queries.append((query, response))
            self._wake()

    def submit(self, operation: Operation, response: Response[Any], is_query: bool) -> bool:
        """Submit a write or a linearizable read without waiting for capacity.

        Must be called on the event loop, and the caller must limit its own calls. Returns False if
        the client is closed.
        """
        if self._closed is not None:
            return False
        self.flow_control.force(response.weight)
        if is_query:
            self._queue_query(operation, response, "linearizable")
        else:
            self._writes.append((operation, response))
            self._wake.from_loop()
        return True

    def submit_first(self, operation: Operation, response: Response[Any]) -> bool:
        """Submit a write ahead of those that have not been sent yet. See `submit`."""
        if self._closed is not None:
            return False
        self.flow_control.force(response.weight)
        self._calls.waiting.appendleft((operation, response))
        self._wake.from_loop()
        return True

    def check_doubted_session(self) -> None:
        """Send a keepalive from the event loop. See `ClientSession.trusted_until`."""
        self._wake.from_loop()

    def _fail_closed(self, response: Response[Any]) -> None:
        error = self.closed_by
        assert error is not None
        response.set_error(error)

    def locate(
        self, done: Callable[[ClientAnswer], None], failed: Callable[[Exception], None]
    ) -> None:
        """Request the log's end position, as of now or later.

        Calls either `done` or `failed` on the client's event loop.
        """
        self._ask_leader(_NO_QUERIES, done, failed)

    def _ask_leader(
        self,
        queries: bytes,
        done: Callable[[ClientAnswer], None],
        failed: Callable[[Exception], None],
    ) -> None:
        """Send sealed queries to the leader, then call either `done` or `failed`."""
        if self._closed is None:
            self._calls.inquiries.append(Inquiry(queries, done, failed))
            self._wake()
        else:
            failed(self._closed)

    @property
    def seen(self) -> Position | None:
        """The latest log position that a response reflected, or None before the first.

        Subsequent calls get later positions.
        """
        return self.replica_reads.seen if self.replica_reads.seen > NOTHING else None

    @property
    def fresh(self) -> bool:
        """Whether the last response is too recent for another island to have taken the name."""
        return self._closed is None and real_time.monotonic() - self.answered_at < _FRESH_S

    @property
    def closed(self) -> bool:
        """Whether the client is closed."""
        return self._closed is not None

    @property
    def closed_by(self) -> Exception | None:
        """The error that the client was closed with, if any."""
        error = self._closed
        return (isinstance(error, RayNotInitialised) and self.link.end()) or error

    def check(self) -> None:
        """Check that the client is usable, waiting until it has identified the island.

        Raises:
            IslandShutDown: The client is closed, or about to be, because the island was shut down.
            RayNotInitialised: The client is closed, or about to be, because Ray is not initialized.
            TimedOut: It took too long to determine which island has the name.
            NestedCall: This was called from a replicated method.
        """
        refuse_nested_call(self.island)
        self.link.check()
        if not blocking.wait(self.link.known.wait, IDENTIFY_TIMEOUT_S):
            raise TimedOut(f"island {self.island!r}: none of its actors are responding")
        if isinstance(self._closed, IslandShutDown):
            raise self._closed.with_traceback(None)

    def reference_for_task(self) -> Client:
        """Return a separate reference to this client for a task's handles.

        The session ends once the task has returned and none of its handles remain. Call this from
        one thread at a time.
        """
        reference = None if self._task_reference is None else self._task_reference()
        if reference is None:
            reference = object.__new__(Client)
            reference.__dict__ = self.__dict__  # a distinct object that shares all state
            self._task_reference = weakref.ref(reference)
        return reference

    def orphan(self, error: Exception) -> None:
        """Close the client in a forked child, where no thread runs its event loop."""
        self._closed = error
        self.flow_control = FlowControl()
        self.flow_control.close()
        self.subscriptions = None  # a thread in the parent may have been holding their lock
        self._end(error)
        self.events.orphan(error)

    @property
    def session(self) -> ClientSession | None:
        """The current session, or None before the first write and after a session ends."""
        return self._calls.session

    @property
    def writing(self) -> bool:
        """Whether any operation is pending."""
        return self._calls.writing or any(caller.busy for caller in self.callers.copy().values())

    def end_session(self) -> Future[Any] | None:
        """End the session, releasing everything it holds.

        Returns a future, or None if there is no session.
        """
        session = self.session
        if session is None:
            return None
        session.is_closing = True
        future: Future[Any] = self.link.relay.write.remote(encode_close(session.name)).future()
        return future

    def release(self, limit_s: float) -> None:
        """Call `end_session` and wait up to `limit_s` seconds for it, ignoring errors."""
        ending = self.end_session()
        if ending is not None:
            with suppress(Exception):
                ending.result(limit_s)

    def freeze(self) -> None:
        """Stop sending and leave all calls pending forever, because the program is exiting.

        This keeps callers from reacting to the exit, just as if the program had been killed.
        """
        self.is_frozen = True
        if self.subscriptions is not None:
            self.subscriptions.is_frozen = True

    def close(self, error: Exception) -> None:
        """Fail all pending and future calls with `error`, unless the client is frozen."""
        if self._closed is None and not self.is_frozen:
            self._closed = error
            self.link.known.set()
            self.flow_control.close()
            self._loop.call_soon_threadsafe(self._end, error)

    def follow(self) -> bool:
        """Look for a successor after the coordinator exits permanently. See `Link.follow`.

        If the island was shut down, closes the client and returns False. May block for a long time.
        """
        return self._close_if(self.link.follow())

    def switch_to(self, coordinator: Any, root: str) -> None:
        """Switch to another coordinator. See `Link.switch_to`."""
        self._close_if(self.link.switch_to(coordinator, root))

    def _close_if(self, error: Exception | None) -> bool:
        if error is not None:
            self.close(error)
        return self._closed is None

    # -- in the event loop --------------------------------------------------------------------

    def _begin(self) -> None:
        self._task = self._loop.create_task(self._identify())

    async def _identify(self) -> None:
        """Determine which island has the name, fetch its limits and keep a line open to it."""
        while not self.link.known.is_set():
            self._close_if(await in_thread(self.link.identify))
        self._dispatch()
        if self._closed is None:
            self.fetch_limits()
            if self._refuse_older is not None:  # the island is on Ray
                self._loop.call_later(_LIMITS_RETRY_DELAY_S, self._retry_limits)
            await self.link.keep_line(self._on_relay_lost)

    def fetch_limits(self) -> None:
        """Request the island's limits. Must be called on the event loop."""
        ReadLimits().send(self.coordinator.ask, self._on_limits)

    def _retry_limits(self) -> None:
        """Keep asking for the limits until a relay responds, as the coordinator may be lost."""

        async def retry() -> None:
            with suppress(CallFailed, PaxosError):
                call = await in_thread(self.link.query, ReadLimits())
                self._on_limits(await in_thread(call.wait, _LIMITS_TIMEOUT_S), None)
            self._loop.call_later(_LIMITS_RETRY_DELAY_S, self._retry_limits)

        if not self._has_limits and self._closed is None:
            spawn(retry())

    def _on_limits(self, limits: Any, error: Exception | None) -> None:
        """Replace the default limits with the ones that the island reported."""
        if error is None:
            self.limits = limits
            self._has_limits = True
            self.flow_control.set_limit(limits.client_bytes)
        elif isinstance(error, NotAdmitted):
            self.close(error)

    def _on_relay_lost(self) -> None:
        """Resend calls through another relay when the coordinator appears to have exited."""
        if self._calls.open:
            self._retries.retry_overdue(lost=True)
            self._dispatch()

    def _dispatch(self) -> None:
        """Send every call that is ready."""
        if self._closed is not None:
            self._end(self._closed)
            return
        if self.is_frozen or self._is_asking_releases:
            return
        calls, queries = self._calls, self._queries
        while queries:
            self._add_query(*queries.popleft())
        if self.link.known.is_set():
            now = self._loop.time()
            while (call := calls.next(now)) is not None:
                self._send(call)
        self._set_timer()

    def _set_timer(self) -> None:
        now, timer = self._loop.time(), self._timer
        idle_s = IDLE_CHECK_INTERVAL_S if self.subscriptions is None else inf
        due = now + (CHECK_INTERVAL_S if self._calls.open else idle_s)
        wakeup = self._calls.wakeup(now)
        if wakeup is not None and wakeup < due:
            due = wakeup
        if due < (inf if timer is None else self._timer_due):
            if timer is not None:
                timer.cancel()
            self._timer, self._timer_due = self._loop.call_at(due, self._on_timer), due

    def _on_timer(self) -> None:
        self._timer = None
        try:
            ended = self.link.end()
            if ended is not None:
                self.close(ended)
                return
            self._retries.retry_overdue()
            self._adapt_to_network()
            self._end_with_task()
            self._report_session()
        except Exception:  # calls would hang if the timer were not set again
            log.exception("island %s: unexpected error in the client; continuing", self.island)
        self._dispatch()

    def _report_session(self) -> None:
        session = self.session
        self.link.report_session(None if session is None else session.name)

    def _adapt_to_network(self) -> None:
        is_distant = self.link.round_trip_s >= DISTANT_S
        self._calls.is_distant = is_distant
        self._calls.round_trip_s = self.link.round_trip_s
        # On a slow network, followers learn of a commit several round trips after the leader.
        self.replica_reads.is_distant = is_distant
        self.events.prefers_leader |= is_distant

    def _send(self, call: LeaderCall) -> None:
        relay = self.link.relay
        relay.ask(call.method, call.arguments, partial(self._on_answer, call, relay))

    def _on_answer(
        self, call: LeaderCall, relay: Any, sealed: Any, error: Exception | None
    ) -> None:
        if call not in self._calls.open:
            if error is None:
                self._on_late_answer(call, relay, sealed)
            return
        if call.method == OPEN and self.link.defer_until_line(
            partial(self._on_answer, call, relay, sealed, error)
        ):
            return
        if call.queries and isinstance(error, Malformed):
            self._calls.refused(call, error)
            self._dispatch()
            return
        if error is None:
            try:
                self._process_answer(call, unseal(sealed))
            except BaseException as failure:  # noqa: BLE001 - an unreadable response is a failure
                error = failure if isinstance(failure, Exception) else Exception(repr(failure))
        if error is not None:
            self._retries.failed(call, error, relay)
        if self._calls.has_waiting or self._queries or error is not None:
            self._dispatch()

    def _on_late_answer(self, call: LeaderCall, relay: Any, sealed: Any) -> None:
        """Use a late response to an abandoned call, since the retry may be just as slow."""
        try:
            repetition = self._calls.repetition_of(call, unseal(sealed), self._loop.time())
        except Exception:  # noqa: BLE001 - the response is unreadable, so the retry continues
            return
        if repetition is not None:
            repetition.began = call.began  # the response proves only that the earlier call arrived
            self._on_answer(repetition, relay, sealed, None)

    def _process_answer(self, call: LeaderCall, answer: ClientAnswer | SessionOpened) -> None:
        """Process a response from the leader.

        Propagates decoding errors, and raises `TimedOut` if the response must not be used. The
        calls are then left unchanged.
        """
        if self.level < OLDEST_SERVED:
            self._check_level(answer.level)
        self.answered_at = real_time.monotonic()
        self.replica_reads.saw(answer.position)
        if answer.level > self.level:
            self.level = answer.level
        self._retries.no_quorum = 0
        if isinstance(answer, SessionOpened):
            self._calls.opened(call, answer.position, answer.lifetime_ms)
            self._report_session()
            return
        session = self._calls.session
        self._calls.answered(call, answer)
        if answer.position.government >= self._next_epoch:
            self._check_session(answer.position.government // EPOCH * EPOCH)
        if session is not self._calls.session and session is not None and session.has_lost_writes:
            log.warning("island %s: a recovery lost some of this process's writes", self.island)
            self._close_session(session)  # otherwise it would keep its locks until it expires

    def _check_level(self, level: int) -> None:
        """Raise `TimedOut` if a response comes from an island below `OLDEST_SERVED`.

        Callers assume that all features up to that level are available. Every response from the
        leader includes the island's level, and a client writes nothing until it receives the
        response that opens its session. Checking the responses is therefore enough, and needs no
        extra call. A lower level has two possible causes:

        - The island was stored by an old release and has just been launched by a newer one. Its
          coordinator is about to raise the level, so the client retries the call.
        - The island's processes run an old release. The client is then closed with `UpgradeNeeded`.

        Only the processes can tell these cases apart, so they are asked after every such response.
        """
        if level >= OLDEST_SERVED or self._refuse_older is None:
            return
        if not self._is_asking_releases:
            self._is_asking_releases = True
            spawn(self._ask_releases(self._refuse_older))
        raise TimedOut(f"island {self.island!r} has not raised its feature level yet")

    async def _ask_releases(self, refuse_older: Callable[[], None]) -> None:
        try:
            await in_thread(refuse_older)
        except UpgradeNeeded as refusal:
            self.close(refusal)
        except Exception as error:  # noqa: BLE001 - retried after the next response
            log.debug("the island's processes did not report their release: %s", error)
        self._is_asking_releases = False
        self._dispatch()

    def _check_session(self, epoch: int) -> None:
        """Check whether a recovery lost any of the session's writes.

        `epoch` is the first government after the recovery. Only a write reveals the loss, and
        keepalives would otherwise renew the session forever.
        """
        self._next_epoch = epoch + EPOCH
        session = self.session
        if session is not None and session.name.government < epoch:
            self.submit(PLACEHOLDER, Response(weigh(PLACEHOLDER)), is_query=False)

    def _close_session(self, session: ClientSession) -> None:
        """Ask the island to end an unused session. If this fails, the session expires."""
        self.link.relay.ask(*calls.write(encode_close(session.name)), lambda *_: None)

    def interrupt(self, error: NoQuorum) -> None:
        """Raise `error` in all waiting callers. Calls that were already sent continue."""
        for response in [*self._calls.unanswered(), *self.replica_reads.waiting_for_leader()]:
            response.interrupt(error)
        for caller in self.callers.copy().values():
            for response in list(caller.unanswered()):
                response.interrupt(error)
        self.flow_control.reject_waiting(error)

    def _end_with_task(self) -> None:
        """End the session if the task that used it has returned. See `reference_for_task`."""
        session = self.session
        if self._task_reference is None or session is None or not self.link.is_idle():
            return
        if self._task_reference() is not None and self._collected_for is not session:
            self._collected_for = session
            gc.collect()  # handles may be in reference cycles
        if self._task_reference() is not None or self.writing:
            return
        abandoned = self._calls.leave_session()  # the next write opens another
        if abandoned is not None:
            self._close_session(abandoned)

    def _end(self, error: Exception) -> None:
        """Fail all calls after the client has been closed."""
        error = self.closed_by or error
        if self._task is not None:
            self._task.cancel()
        if self.subscriptions is not None:
            self.subscriptions.close()
            if self._timer is not None:  # it would retain the island until the next keepalive
                self._timer.cancel()
        self._calls.end(error)
        for caller in self.callers.copy().values():
            caller.end(error)
        while self._queries:
            self._queries.popleft()[1].set_error(error)
        self.replica_reads.close(error)

    # -- for reads from all citizens ----------------------------------------------------------

    async def _fetch_roster(self) -> ReplicaRoster | None:
        if not self.link.known.is_set() or self._closed is not None:
            return None
        try:
            return await in_thread(self.link.roster)
        except ProcessEnded:
            await in_thread(self.follow)
            return None
