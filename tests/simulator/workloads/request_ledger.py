"""The checks of simulated requests.

A method emits each request that it reads and each reply that it gives, so its committed output
determines what a caller may see. After each operation, the store must show exactly that. Requests
also count as signals, so the checks of `workflow_ledger` cover their order and single delivery.
"""

import pickle
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from paxos_ray.durable.workflows.client.request_names import signal_name
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.request_rows import (
    NO_REPLY,
    OpenRequest,
    reply_topic,
    request_id_for,
)
from paxos_ray.machines.actors.schema.rows import Commit, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    ENDED,
    RUN_RESULT,
    SIGNAL_RUN,
    ResultEvent,
    RunRecord,
    RunRow,
    topic,
)
from paxos_ray.machines.context import Event
from paxos_ray.machines.errors import UnknownRun, WrongRunState
from paxos_ray.machines.operations import with_key
from tests.simulator.workloads.actor_ledger import GROUP
from tests.simulator.workloads.workflow_ledger import Order, WorkflowIsland, WorkflowLedger
from tests.simulator.workloads.workflow_methods import REPLIED, REQUEST_NAME
from tests.simulator.world.monitor import Violation

COMMITTED_REPLY: Final = "replies are committed"
ANSWERED: Final = "each request is answered"
WOKEN: Final = "waiting callers are woken"
"""The names of the checks."""

# What a caller can see instead of a reply, which is a number.
_WAITING: Final = "waiting"
_RUN_ENDED: Final = "unanswered at the end"
_DROPPED: Final = "dropped by a continuation"


@dataclass(slots=True)
class Request:
    """A request with a unique `value`, and the latest `outcome` that its caller could read."""

    run: RunRecord
    value: int
    ttl_ms: int
    outcome: int | str = _WAITING

    @property
    def key(self) -> str:
        """The request's idempotency key."""
        return topic(self.run.key, f"request {self.value}")

    @property
    def payload(self) -> bytes:
        """The encoded value."""
        return b"%06d" % self.value


class RequestIsland(WorkflowIsland):
    """A simulated island that also sends `requests` and checks their outcomes."""

    def __init__(
        self,
        random: Random,
        ledger: WorkflowLedger,
        delay_ms: int,
        publish: Callable[[Event], None],
        note: Callable[[str], None] | None,
    ) -> None:
        def on_event(event: Event) -> None:
            if event.key == RUN_RESULT:
                result = ResultEvent._make(event.value)
                self._announced[result.topic] = result.reply
            publish(event)

        self.requests: list[Request] = []
        self._announced: dict[str, bytes] = {}  # keyed by topic, since the last check
        super().__init__(random, ledger, delay_ms, on_event, note)

    def send_request(self, run: RunRecord, ttl_ms: int) -> Request:
        """Send a new request. Raises the errors of `Store.ask_run`."""
        request = Request(run, self.replica.applied.entry, ttl_ms)
        self._write(request)
        self._expect(run, Order(SIGNAL_RUN, request.payload))
        self.requests.append(request)
        return request

    def repeat_request(self, request: Request) -> None:
        """Send a request again with the same key, as a caller does after a timeout."""
        self.ledger.counts["repeated request"] += 1
        try:
            reply = self._write(request)
        except WrongRunState, UnknownRun:
            self._compare(request, _RUN_ENDED, request.outcome)
        else:
            if reply != NO_REPLY or request.outcome != _RUN_ENDED:
                self._compare(request, _decode(reply), request.outcome)

    def check_commit(self, commit: Commit, accepted: list[int], runs: list[RunRow]) -> None:
        """See `ActorIsland.check_commit`."""
        super().check_commit(commit, accepted, runs)
        for row in runs:
            if row.slot not in accepted:
                self.ledger.counts["reply in a rejected commit"] += len(row.replies)
        self._check_requests()

    def check_operation(self, method: str, arguments: tuple[Any, ...]) -> None:
        """See `ActorIsland.check_operation`."""
        super().check_operation(method, arguments)
        self._check_requests()

    def _write(self, request: Request) -> bytes:
        id = request_id_for(request.key, nonce=str(self.replica.applied.entry))
        row = OpenRequest(id, request.key, request.ttl_ms, digest=request.payload)
        signal = pickle.dumps((signal_name(REQUEST_NAME, id), request.payload), 5)
        run = request.run
        change = change_of(GROUP, Store.ask_run, run.key, run.id, plain_row(row), signal, None)
        reply: bytes = self.apply(with_key(change, request.key, request.ttl_ms, row.digest))
        return reply

    def _check_requests(self) -> None:
        open_runs = {run.number for run in self.runs() if run.state not in ENDED}
        for request in self.requests:
            expected = self._expected(request, is_open=request.run.number in open_runs)
            self._compare(request, self._read_outcome(request), expected)
            if announced := self._announced.get(reply_topic(request.key)):
                self._compare(request, _decode(announced), expected)
            if expected != request.outcome:
                self._change_outcome(request, expected)
        self._announced.clear()

    def _change_outcome(self, request: Request, outcome: int | str) -> None:
        topics = reply_topic(request.key), topic(request.run.key, request.run.id)
        if request.outcome == _WAITING and self._announced.keys().isdisjoint(topics):
            raise Violation(WOKEN, f"no event announces {outcome!r} for {request}")
        request.outcome = outcome
        if outcome == _WAITING:
            self.ledger.counts["request reopened by a retry"] += 1
        else:
            self.ledger.counts[f"request {REPLIED if isinstance(outcome, int) else outcome}"] += 1

    def _expected(self, request: Request, is_open: bool) -> int | str:
        if history := self.ledger.latest.get((request.run.key, request.run.id)):
            for seen in history.path:
                match seen.value:
                    case ((kind, request.value, int(reply)), _) if kind == REPLIED:
                        return reply
            before_continuation = history.path[: history.first_places[-1]]
            if any(request.value in seen.signals for seen in before_continuation):
                return _DROPPED
        return _WAITING if is_open else _RUN_ENDED

    def _read_outcome(self, request: Request) -> int | str:
        try:
            found = self.ask(Store.request_reply, request.run.key, request.run.id, request.key)
        except WrongRunState, UnknownRun:
            return _RUN_ENDED
        return _decode(found) if isinstance(found, bytes) else _WAITING

    def _compare(self, request: Request, found: int | str, expected: int | str) -> None:
        if found != expected:
            check = COMMITTED_REPLY if isinstance(found, int) else ANSWERED
            raise Violation(check, f"the caller of {request} sees {found!r}, not {expected!r}")


def _decode(reply: bytes) -> int | str:
    """Decode a reply.

    Simulated methods never call `fail`, so an error can only come from a continuation.
    """
    if reply == NO_REPLY:
        return _WAITING
    return int(reply) if reply.isdigit() else _DROPPED
