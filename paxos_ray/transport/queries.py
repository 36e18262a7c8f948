"""Queries to the coordinator, which a deputy answers while the coordinator is lost."""

import asyncio
from collections.abc import Callable
from typing import Any

from ray.exceptions import RayError

from paxos_ray.client.interfaces import CallFailed, NoAnswer, ProcessEnded, ProcessLost
from paxos_ray.retry import Deadline
from paxos_ray.transport.failover import Failover
from paxos_ray.transport.rpc import translate_error
from paxos_ray.wire.calls import Call
from paxos_ray.wire.errors import NotAdmitted, PaxosError
from paxos_ray.wire.requests import REQUEST, AskDeputy, Request

ASK_DEPUTY_AFTER_S = 0.75
"""How long the coordinator has to respond alone. This exceeds its long poll for progress."""

_TURN_S = 0.25  # after that, the caller waits for each relay in turn
_DEPUTY_TIMEOUT_S = 2.0  # if the call to the coordinator has already failed

_ResultOf = Callable[[Any, float], Any]


class Query:
    """An in-flight query. See `Link.query`.

    A deputy that does not act for the coordinator answers only the queries that reads, writes and
    the status depend on (see `AskDeputy`). For the others, a client that merely has a bad
    connection to the coordinator keeps waiting for it.
    """

    def __init__(self, failover: Failover, query: Call[Any] | Request[Any]) -> None:
        self._failover = failover
        self._deputy_calls: dict[Any, Any] = {}  # by deputy
        coordinator = failover.coordinator
        if isinstance(query, Call):
            self._call = getattr(coordinator, query.method).remote(*query.arguments)
            self._for_deputy = AskDeputy(method=query.method, arguments=query.arguments)
        else:
            self._call = coordinator.request(query)
            self._for_deputy = AskDeputy(method=REQUEST, arguments=tuple(query.plain()))

    def get(self, timeout: float | None = None) -> Any:
        """See `PendingCall.get`."""
        return self._result(lambda call, limit_s: call.get(limit_s), Deadline(timeout))

    def wait(self, timeout_s: float | None = None) -> Any:
        """See `PendingCall.wait`."""
        return self._result(lambda call, limit_s: call.wait(limit_s), Deadline(timeout_s))

    def _result(self, result_of: _ResultOf, deadline: Deadline) -> Any:
        has_failed_over = self._failover.relay is not self._failover.coordinator
        wait_s = 0.0 if has_failed_over else ASK_DEPUTY_AFTER_S
        while True:
            try:
                return result_of(self._call, deadline.left_s(at_most=wait_s))
            except ProcessEnded:
                raise
            except (NoAnswer, ProcessLost) as error:
                is_pending = isinstance(error, NoAnswer)
                limit_s = deadline.left_s(at_most=_TURN_S if is_pending else _DEPUTY_TIMEOUT_S)
                if (answer := self._ask_deputy(result_of, limit_s)) is not None:
                    return answer
                if deadline.expired or not is_pending:
                    raise
            wait_s = _TURN_S

    def _ask_deputy(self, result_of: _ResultOf, limit_s: float) -> Any:
        """Return a deputy's answer, or None if none has one within `limit_s` seconds."""
        deputies, calls = self._failover.deputies.values(), self._deputy_calls
        self._failover.look_for_deputy()  # one may have been started or replaced
        for deputy in deputies:
            calls[deputy] = calls.get(deputy) or deputy.request(self._for_deputy)
        for deputy in deputies:
            try:
                if (answer := result_of(calls[deputy], limit_s / len(deputies))) is not None:
                    return answer
            except NoAnswer:
                continue
            except CallFailed, NotAdmitted:
                pass  # only the coordinator's errors count
            del calls[deputy]
        return None


async def answer_of_deputy(failover: Failover, query: AskDeputy, limit_s: float) -> Any:
    """Ask only the deputies, from an event loop. See `Link.ask_deputy`."""

    async def ask(deputy: Any) -> Any:
        try:
            return await deputy.request(query)
        except (RayError, PaxosError) as error:  # only the coordinator's errors count
            if isinstance(translate_error(error), ProcessEnded):
                failover.on_deputy_ended(deputy)
            return None

    failover.look_for_deputy()
    calls = [asyncio.ensure_future(ask(deputy)) for deputy in failover.deputies.values()]
    try:
        for call in asyncio.as_completed(calls, timeout=limit_s):
            if (answer := await call) is not None:
                return answer
    except TimeoutError:
        pass
    finally:
        for pending in calls:
            pending.cancel()
    return None
