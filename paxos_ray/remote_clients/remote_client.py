"""The clients of a connection to a folder's worker or to a gateway."""

import pickle
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, override

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.interfaces import Link
from paxos_ray.client.leader_calls import CALL_TIMEOUT_S, LeaderCall, PendingOperation
from paxos_ray.client.response import Response
from paxos_ray.client.session import BATCH_BYTES
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.run_waiting import interrupt_run_waits
from paxos_ray.embedding.command_calls import STAGE, WRITE_STAGED
from paxos_ray.lines.gateway_line import GatewayLine
from paxos_ray.lines.gateway_protocol import MAX_MESSAGE_BYTES
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.operations import (
    Operation,
    encode_batch_head,
    encode_batch_tail,
    kind_in_name,
    without_key,
)
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.standard.roles import Action
from paxos_ray.remote_clients.island_proxy import on_response
from paxos_ray.wire.errors import NoQuorum

OVERTAKE_AFTER_S: Final = 0.2
"""How long a renewal keeps its place behind earlier writes."""

_MAX_RENEWALS = 1_000  # beyond this many recent ones, renewals wait for capacity like other calls
_MAX_OPERATION_BYTES = MAX_MESSAGE_BYTES - (8 << 20)  # leaves space for the rest of its batch


class _Postponed(NamedTuple):
    operation: Operation
    response: Response[Any]
    is_query: bool


class RemoteClient(Client):
    """The client of a connection to a worker or a gateway. Its own methods run in the event loop.

    Keeps a group's calls in the client while a starting worker may be about to deploy that group.

    A session's writes are applied in order. If the worker delayed one of them, every later write
    would wait too, including keepalives and lock renewals. These calls therefore wait before they
    enter the session. Actor calls wait as well, because they need the store to find their hosts.

    A group's calls wait until it is in `open_groups`. `on_wait` is called with the group's name
    whenever a call has to wait.
    """

    is_remote = True

    def __init__(self, link: Link, location: str, on_wait: Callable[[str], None]) -> None:
        self.open_groups: set[str] = set()
        self._postponed: dict[str, list[_Postponed]] = {}  # keyed by group
        self._on_wait = on_wait
        super().__init__(link, location=location)
        self._writes: deque[PendingOperation] = deque()
        self._add_query = self._route_query

    def open_group(self, group: str) -> None:
        """Send a group's postponed and future calls."""
        self.open_groups.add(group)
        if group in self._postponed:
            for call in self._postponed[group]:
                self._route(*call)
            del self._postponed[group]
            self._wake.from_loop()

    def interrupt_group(self, group: str, error: NoQuorum) -> None:
        """Raise `error` in the callers that wait for a group's deployment or hosts."""
        responses = [call.response for call in self._postponed.get(group, ())]
        caller = ActorCaller.of(self, group)
        responses += caller.awaiting_hosts() if group in self.open_groups else caller.unanswered()
        for response in responses:
            response.interrupt(error)
        interrupt_run_waits(self, group, error)
        if 2 * sum(response.weight for response in responses) >= self.flow_control.limit:
            self.flow_control.reject_waiting(error)

    def leave_session(self, limit_s: float) -> None:
        """Release the session from another thread. A later write opens a new one."""
        self.release(limit_s)
        self._loop.call_soon_threadsafe(self._calls.leave_session)

    @override
    def interrupt(self, error: NoQuorum) -> None:
        super().interrupt(error)
        for calls in self._postponed.values():
            for call in calls:
                call.response.interrupt(error)

    @property
    @override
    def writing(self) -> bool:
        # A write enters its next queue before it leaves the previous one, so none is missed.
        if self._writes:
            return True
        postponed = (call for calls in self._postponed.copy().values() for call in calls)
        return not all(call.is_query for call in postponed) or super().writing

    @override
    def _dispatch(self) -> None:
        for _ in range(len(self._writes)):  # other threads may append concurrently
            self._route(*self._writes[0], is_query=False)
            self._writes.popleft()
        super()._dispatch()

    def _route_query(self, query: Operation, response: Response[Any]) -> None:
        self._route(query, response, is_query=True)

    def _route(self, operation: Operation, response: Response[Any], is_query: bool) -> None:
        name, method, _ = without_key(operation)
        if name not in self.open_groups and kind_in_name(method) == Store.kind:
            self._postponed.setdefault(name, []).append(_Postponed(operation, response, is_query))
            self._on_wait(name)
        elif is_query:
            self._calls.read(operation, response)
        else:
            self._calls.waiting.append((operation, response))

    @override
    def _end(self, error: Exception) -> None:
        super()._end(error)
        while self._postponed:
            for call in self._postponed.popitem()[1]:
                call.response.set_error(error)
        while self._writes:
            self._writes.popleft()[1].set_error(error)


class GatewayClient(RemoteClient):
    """A gateway's client, whose large writes and replies do not delay renewals and keepalives.

    A session's writes are applied in the order of their numbers, so nothing can pass a numbered
    write that is still being uploaded. A large write is therefore *staged* in the gateway first,
    and numbered afterward. Until then, a renewal may overtake it.
    """

    line: GatewayLine | None = None
    """The latest connection, which may be closed."""

    _staging: Response[Any] | None = None  # the write that is being staged, or was staged last
    _staged_on: GatewayLine | None = None

    @override
    def write(self, operation: Operation, patience_s: float | None = None) -> Response[Any]:
        if _action_of(operation[1]) is Action.RENEW and len(self._calls.renewals) < _MAX_RENEWALS:
            refuse_nested_call(self.island)
            weight = weigh(operation)
            self.flow_control.force(weight)  # one large write can use up the capacity
            return self._write_admitted(operation, weight)
        return super().write(operation, patience_s)

    @override
    async def write_async(
        self, operation: Operation, patience_s: float | None = None
    ) -> Response[Any]:
        if _action_of(operation[1]) is Action.RENEW and len(self._calls.renewals) < _MAX_RENEWALS:
            return self.write(operation, patience_s)
        return await super().write_async(operation, patience_s)

    # -- in the event loop --------------------------------------------------------------------

    def use_line(self, line: GatewayLine) -> None:
        """Adopt a new connection, on which nothing is staged yet."""
        self.line = line
        self._calls.stages_large = True
        self._staging = self._calls.staged = None
        self._wake.from_loop()

    @override
    def _route(self, operation: Operation, response: Response[Any], is_query: bool) -> None:
        size = 0
        if response.weight > _MAX_OPERATION_BYTES // 8:  # a weight is only an estimate
            with suppress(Exception):  # the session reports a call that cannot be pickled
                size = len(pickle.dumps(operation, 5))
        if size > _MAX_OPERATION_BYTES:  # it would block its session forever
            self.flow_control.leave(response.weight, 1)
            why = f"the call has {size:,} bytes, but a gateway takes {_MAX_OPERATION_BYTES:,}"
            response.set_error(TooLarge(f"{why}: split it, or use a large map"))
            return
        super()._route(operation, response, is_query)
        if _action_of(operation[1]) is Action.RENEW:
            self._hurry(operation, response)

    @override
    def submit_first(self, operation: Operation, response: Response[Any]) -> bool:
        if is_submitted := super().submit_first(operation, response):
            self._hurry(operation, response)
        return is_submitted

    def _hurry(self, renewal: Operation, response: Response[Any]) -> None:
        self._calls.renewals.add(response)
        self._loop.call_later(OVERTAKE_AFTER_S, self._overtake, renewal, response)

    def _overtake(self, renewal: Operation, response: Response[Any]) -> None:
        """Send a waiting renewal now, unless an earlier call concerns the same grant."""
        if response.done():
            self._calls.renewals.discard(response)
            return
        self._loop.call_later(OVERTAKE_AFTER_S, self._overtake, renewal, response)
        if self.is_frozen or self.line is None or not self.line.methods:
            return
        name, _, arguments = renewal
        for index, (earlier, pending) in enumerate(self._calls.waiting):
            if pending is response:
                if (call := self._calls.overtake(self._loop.time(), index)) is not None:
                    self._send(call)
                return
            is_same_target = earlier[0] == name and earlier[2][:1] == arguments[:1]
            if is_same_target and _action_of(earlier[1]) is not Action.WRITE:
                return

    @override
    def _dispatch(self) -> None:
        super()._dispatch()
        calls, line = self._calls, self.line
        if calls.waiting and line is not None and STAGE in line.methods and not self.is_frozen:
            operation, response = calls.waiting[0]
            if response.weight > BATCH_BYTES and response is not self._staging:
                self._stage(line, operation, response)

    def _stage(self, line: GatewayLine, operation: Operation, response: Response[Any]) -> None:
        def staged(_: object, error: Exception | None) -> None:
            if self._staging is response and line.methods:
                self._calls.staged = response
                self._staged_on = line if error is None else None  # if not, it is sent as usual
                self._wake.from_loop()

        self._staging = response
        self._calls.staged = None
        try:
            line.call_in_lane(STAGE, STAGE, encode_batch_tail([operation]), staged)
        except Exception as error:  # noqa: BLE001 - the session reports why it cannot be encoded
            staged(None, error)

    @override
    def _send(self, call: LeaderCall) -> None:
        session, batch, line = call.session, call.batch, self._staged_on
        if session and batch and batch.responses == [self._calls.staged]:  # it fills a batch
            self._staging = self._calls.staged = None
            if line is not None:
                head = encode_batch_head(session.name, batch.first, session.acknowledged)
                done = partial(self._on_answer, call, self.link.relay)
                line.call(WRITE_STAGED, head, partial(on_response, done))
                return
        super()._send(call)

    @override
    def _on_timer(self) -> None:
        if self.line is not None and self.line.is_receiving and not self.is_frozen:
            now = self._loop.time()
            for call in self._calls.open:  # a retry would only download its reply again
                call.limit_s = max(call.limit_s, now - call.began + CALL_TIMEOUT_S)
            if (keepalive := self._calls.overtake(now)) is not None:
                self._send(keepalive)
        super()._on_timer()


@lru_cache(maxsize=4_096)
def _action_of(method: str) -> Action:
    return declaration_of(method).role.action
