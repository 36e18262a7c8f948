"""Keeps a group's calls in the client while a starting worker may be about to deploy that group.

A session's writes are applied in order. If the worker delayed one of them, every later write would
wait too, including keepalives and lock renewals. These calls therefore wait before they enter the
session. Actor calls wait as well, because they need the store to find their hosts.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple, override

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import Link
from paxos_ray.client.leader_calls import PendingOperation
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.run_waiting import interrupt_run_waits
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.operations import Operation, kind_in_name, without_key
from paxos_ray.wire.errors import NoQuorum


class _Postponed(NamedTuple):
    operation: Operation
    response: Response[Any]
    is_query: bool


class RemoteClient(Client):
    """The client of a connection to a worker or a gateway. Its own methods run in the event loop.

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
