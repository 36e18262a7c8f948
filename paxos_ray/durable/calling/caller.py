"""Drives a process's `PendingCalls` in the client event loop.

Other threads only enqueue their calls.
"""

import asyncio
import pickle
import secrets
import weakref
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextvars import Context
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

from paxos_ray.client import program_waits
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import Waker, in_thread, shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.home import home
from paxos_ray.client.response import Response
from paxos_ray.client.session import deliver, value_for
from paxos_ray.client.steps import current_step, task_of_step, waiting_writes
from paxos_ray.durable.calling.context_base import CallingContext
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.large_values import RunName, content_of, expand
from paxos_ray.durable.calling.pending_calls import Call, PendingCalls
from paxos_ray.durable.calling.port import ClientPort, lazy_hosts, note_use, read_from_worker
from paxos_ray.durable.calling.run_waiting import announced_reply, ended_run, reply_in, taken_run
from paxos_ray.durable.calling.shares import LargeCallLimit, ParkedCalls, Shares
from paxos_ray.durable.calling.waiters import Blocking, Waiter, finish
from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.deployment_fields import About, source_of
from paxos_ray.durable.data.protocol import (
    DELETE,
    NO_RESULT,
    RUN_STARTED,
    STOPPING,
    Done,
    HostResponse,
    Request,
    decode_reply,
)
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import Summary, start_error_in
from paxos_ray.machines.actors.schema.run_rows import FAILED, RunRecord
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import step_erased
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.machines.user_code.by_value import Catalogue
from paxos_ray.machines.user_code.loader import loads
from paxos_ray.retry import Deadline, spawn
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire import calls
from paxos_ray.wire.errors import NoQuorum, PaxosError

CHECK_INTERVAL_S = 0.05
"""How often unanswered calls are checked."""

CONFIRM_ALL_DELAY_S = 60.0
"""How long small replies wait for another call to confirm them.

The store keeps unconfirmed replies, even if their actor was erased.
"""

SUPERVISE_INTERVAL_S = 5.0
"""How often the coordinator is asked to supervise the group while calls have no host."""

SOURCE_TIMEOUT_S = 10.0
"""How long a process that received a handle waits to learn if its group is deployed from source."""


class ActorCaller:
    """Manages one client's calls to the group `name`. Implements `client.interfaces.Caller`."""

    def __init__(self, client: Client, name: str) -> None:
        self.about: About | None = None
        """The description of the actors' class, once it is known."""
        self.concurrent: frozenset[str] | None = None
        """The methods declared with `query(waits=False)`, once they are known."""
        self.workflows: frozenset[str] = frozenset()
        """The methods that are workflows, once they are known."""
        self.run_keys: dict[Response[Any], str] = {}
        """The actor key of each call that started a run and is waiting for its result."""
        self.parked = ParkedCalls()
        self.shares = Shares(client, name)
        self.large_calls = LargeCallLimit(client.is_in_host)
        self._source_fields: Mapping[str, Any] | None = None  # while `about` is unknown
        self._source_read: Response[Any] | None = None
        self._source_deadline = Deadline(0)
        self._client = client
        self._name = name
        self._loop = shared_loop()
        self._queued: deque[Call] = deque()
        self._wake = Waker(self._loop, self._flush)
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due = 0.0
        self._will_confirm = False
        self._session = client.session
        self._hosted_at = 0.0  # the last time that every call had a host
        self._logged_error = ""
        self._port = port = ClientPort(client, self._wake.from_loop)
        new_id = partial(secrets.token_hex, 8)
        self._calls = PendingCalls(
            name,
            port,
            self._exchange,
            new_id,
            self._deliver,
            self._leave,
            self._is_crowded,
            self._park,
        )

    @classmethod
    def of(cls, client: Client, name: str) -> ActorCaller:
        """Return the client's caller for this group, creating it if necessary."""
        caller = client.callers.get(name)
        if caller is None:  # another thread may be creating one, too
            caller = client.callers.setdefault(name, cls(client.core, name))
        return caller  # type: ignore[return-value]

    def known_classes(self) -> Catalogue | None:
        """Return a catalog of the group's application if the group is deployed from source.

        Pickled arguments must not include the application's code, because its global variables may
        contain secrets. Can block unless `learn_source` was called first.
        """
        if self.about is None:
            is_callback = in_event_loop() and asyncio.get_running_loop() is self._loop
            if not is_callback:
                finish(self.learn_source(Blocking(self._client)))
        fields = self.about or self._source_fields
        source = source_of(fields) if fields else None
        return None if source is None else Catalogue({}, Application(source.packages))

    async def learn_source(self, waiter: Waiter, limit_s: float | None = None) -> None:
        """Find out whether the group is deployed from source, unless that is already known.

        An outage delays only the first call and does not fail any. A host knows its own application
        and never asks. A client of an embedded island waits up to `limit_s` for the worker.
        """
        if self.about or self._source_fields or self._client.is_in_host or current_context.get():
            return
        query = query_of(self._name, Store.deployment, ["source", "fingerprint"])
        if self._client.is_remote:  # the worker is routinely down, so do not guess
            if isinstance(waiter, Blocking):
                self._source_fields = read_from_worker(self._client, query, limit_s)
            else:
                self._source_fields = await waiter.ask(query, limit_s or inf)
            return
        read = self._source_read
        try:
            if read is None:
                self._source_deadline = Deadline(SOURCE_TIMEOUT_S)
                read = self._source_read = await waiter.read(query, SOURCE_TIMEOUT_S)
            self._source_fields = await waiter.result(read, self._source_deadline.left_s())
        except PaxosError:
            if read is not None and read.done():
                self._source_read = None  # the group may not exist yet

    def add(self, call: Call) -> None:
        """Make a call that flow control has admitted. Thread-safe."""
        if lazy_hosts:
            note_use(self._client, self._name)
        if self._client.on_send is not None:
            self._client.on_send((self._name, call.key, call.method, call.payload))
        if program_waits.is_stopping and self.about and self.about["methods"].get(call.method):
            program_waits.note_poll(
                program_waits.Target(self._client.island_id, self._name, call.key)
            )
        error = self._client.closed_by
        step = current_step.get()
        context = step or current_context.get()
        is_erased = context and isinstance(context, CallingContext) and context._is_erased()  # noqa: SLF001
        if error is not None:
            call.response.set_error(error)
        elif is_erased and call.method not in (DELETE, *STOPPING):  # even a query creates an actor
            self._client.flow_control.leave(call.response.weight, 1)
            call.response.set_error(step_erased("step" if step else "method"))
        elif (step or task_of_step.get()) and (writes := _writes_for(call)):
            client = self._client
            target = client.island_id, self._name, call.key
            methods = self.about["methods"] if self.about else {}
            is_query = methods.get(call.method) is True
            send = partial(self._add_copy, call)
            writes.add(target, call.response, send, client.flow_control, is_query)
        else:
            self._queued.append(call)
            self._wake()

    def _add_copy(self, call: Call) -> None:
        self._queued.append(replace(call))  # a response clears the call's payload
        call.lost_hosts = 1  # the method may run before a rejection, so later copies are repeats
        self._wake()  # if the client is closed, this fails the call

    @property
    def busy(self) -> bool:
        """See `Caller.busy`."""
        return bool(self._queued) or self._calls.busy

    def unanswered(self) -> Iterator[Response[Any]]:
        """See `Caller.unanswered`."""
        yield from self._calls.unanswered()
        yield from (call.response for call in self._queued.copy())

    def awaiting_hosts(self) -> Iterator[Response[Any]]:
        """See `PendingCalls.awaiting_hosts`."""
        return self._calls.awaiting_hosts()

    def excuse_lost_hosts(self) -> None:
        """Stop blaming the pending calls for hosts that were stopped. Call from the event loop."""
        for call in self._calls.unanswered_calls():
            call.lost_hosts = 0

    def end(self, error: Exception) -> None:
        """See `Caller.end`."""
        self._calls.end(error)
        while self._queued:
            self._queued.popleft().response.set_error(error)

    def _flush(self) -> None:
        client = self._client
        calls = self._calls
        now = self._loop.time()
        error = client.closed_by
        if error is not None:
            self.end(error)
            return
        if client.session is not self._session:
            if self._session is not None:
                calls.session_ended()
            self._session = client.session
        was_busy = calls.busy
        queued, session = self._queued, self._session
        wall_time = real_time.wall_time()
        if queued and session and wall_time > session.trusted_until and not session.may_hold:
            client.check_doubted_session()
        else:
            for _ in range(len(queued)):  # other threads may add calls meanwhile
                calls.add(queued.popleft())
        if not self._will_confirm and (was_busy or calls.busy):
            self._confirm_later()
        due = calls.flush(now, client.link.round_trip_s) or now + CHECK_INTERVAL_S
        still_lacks_host = was_busy and calls.lacks_host
        if not still_lacks_host:
            self._hosted_at = now
        elif now - self._hosted_at >= SUPERVISE_INTERVAL_S:
            self._hosted_at = now
            client.link.hosts.supervise()
            self._port.read(query_of(self._name, Store.summary), self._log_start_error)
        if (queued or calls.has_work) and (self._timer is None or due < self._timer_due):
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(due, self._on_timer)
            self._timer_due = due

    def _log_start_error(self, summary: Summary, error: Exception | None) -> None:
        """Say why calls have no host, once for each reason."""
        failed = None if error else start_error_in(summary)
        if failed is not None and failed.error != self._logged_error and self._calls.lacks_host:
            self._logged_error = failed.error
            log.warning(
                "calls to the actors %r are waiting, because a host cannot start: %s",
                self._name,
                failed.error,
            )

    def _confirm_later(self) -> None:
        self._will_confirm = True
        # A timer this long must not keep the client or a step's context alive.
        confirm = weakref.WeakMethod(self._confirm_all)
        self._loop.call_later(CONFIRM_ALL_DELAY_S, _call_if_alive, confirm, context=Context())

    def _confirm_all(self) -> None:
        self._will_confirm = False
        if self._client.closed_by is None and self._calls.confirm_all():
            self._confirm_later()  # a slot may have no host yet
        self._flush()

    def _leave(self, weight: int, calls: int) -> None:
        self._client.flow_control.leave(weight, calls)  # a forked child has its own flow control

    def _is_crowded(self) -> bool:
        flow_control = self._client.flow_control
        return not self._client.is_in_host and 2 * flow_control.weight >= flow_control.limit

    def _park(self, calls: list[Call]) -> None:
        self.parked.park(calls, self._client.flow_control)

    def _on_timer(self) -> None:
        self._timer = None
        self._flush()

    def _exchange(self, host: str, request: Request, done: Done) -> None:
        def answered(body: bytes, error: Exception | None) -> None:
            if error is None:
                done(HostResponse.parse(pickle.loads(body)), None)
            else:
                done(None, error)
            if self._calls.has_work:
                self._wake.from_loop()

        body = pickle.dumps(request.plain(), 5)
        self._client.link.hosts.ask(host, calls.exchange.name, (body,), answered)

    def _deliver(self, response: Response[Any], reply: bytes) -> None:
        if reply == NO_RESULT:
            response.set_result(None)
        elif len(reply) > pieces.MAX_WHOLE_BYTES:
            spawn(self._deliver_large(response, reply))
        elif reply[:1] == pickle.PROTO and reply.find(b"paxos_ray") < 0:
            # It contains no handle or class.
            try:
                result = loads(reply)
            except BaseException:  # noqa: BLE001 - `deliver` also fails, and reports why
                deliver(response, decode_reply(reply))
            else:
                response.set_result(result)
        elif reply.startswith(RUN_STARTED):
            response.has_run = True
            if response.intercept is not None:  # a run's errors are not rejections of this call
                response.intercept(None)
            key, id = pickle.loads(reply.removeprefix(RUN_STARTED))
            spawn(self._await_run(response, key, id))
        else:
            with home.set(self._client):
                deliver(response, decode_reply(reply))

    async def _await_run(self, response: Response[Any], key: str, id: str) -> None:
        self.run_keys[response] = key
        try:
            name = RunName(self._name, key, id)
            is_new = id.startswith(f"{self._calls.caller_id}-")  # a keyed call may find an old run
            reply = await announced_reply(
                self._client, name, real_time.monotonic() if is_new else -inf
            )
            reply = reply or reply_in(await self._ended_run(response, name))
            if content_of(reply) is None:
                self._deliver(response, reply)
            else:
                await self._deliver_large(response, reply)
        except Exception as error:  # noqa: BLE001 - passed to the caller
            response.set_error(error)
        finally:
            self.run_keys.pop(response, None)

    async def _ended_run(self, response: Response[Any], name: RunName) -> RunRecord:
        """Wait for a run to end and return its record.

        If a step is waiting, its failed child may be retried: rule "retried children".
        """
        while response.step is None:
            try:
                return await ended_run(self._client, *name)
            except NoQuorum as error:  # the caller may wait again
                response.interrupt(error)
        dependency = Dependency(self._client.island_id, Callee(*name), response.step)
        run = await taken_run(self._client, dependency)
        if run.state == FAILED:
            dependency.note_error(response)
        return run

    async def _deliver_large(self, response: Response[Any], reply: bytes) -> None:
        """Load a large result in a thread, because this event loop also renews leases."""
        try:
            response.set_result(await in_thread(partial(self._read_large, response, reply)))
        except Exception as error:  # noqa: BLE001 - passed to the caller
            response.set_error(error)

    def _read_large(self, response: Response[Any], reply: bytes) -> Any:
        with home.set(self._client):
            return value_for(response, decode_reply(expand(self._client, reply)))


def _call_if_alive(reference: weakref.WeakMethod[Callable[[], None]]) -> None:
    if (method := reference()) is not None:
        method()


def _writes_for(call: Call) -> Any:
    """Return `waiting_writes()`, or None if the call is not ordered with other calls."""
    return None if call.is_concurrent or call.method in STOPPING else waiting_writes()
