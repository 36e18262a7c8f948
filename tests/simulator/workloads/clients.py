"""Simulated clients, which run the real client code in virtual time.

The sessions, batches and retries come from `paxos_ray.client.leader_calls`. A `SimulatedClient`
stands in for Ray and the coordinator: it carries calls from its `LeaderCalls` to a citizen, and
responses back. A `CallGenerator` chooses the operations. If a session expires or a result arrives
too late, the operation's outcome remains unknown.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, Protocol

from paxos_ray.client.leader_calls import OPEN, WRITE, LeaderCall, LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation, encode_close, encode_open
from paxos_ray.machines.replies import encode_replies
from paxos_ray.simulation.histories.exactly_once import Attempt, OperationId
from paxos_ray.simulation.histories.history import HistoryRecorder, OpenCall
from paxos_ray.wire.errors import OutcomeUnknown, TimedOut
from paxos_ray.wire.messages import ClientAnswer
from tests.simulator.schedules.drivers import EntryClients
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.workloads.bank_calls import result_of, to_operation
from tests.simulator.workloads.client_network import ClientNetwork, draw_profile
from tests.simulator.workloads.replica_application import ReplicaApplication
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.monitor import GlobalLog, Violation
from tests.simulator.world.random_world import RandomWorld

MAX_UNANSWERED = 6
"""A client with this many unanswered writes makes no new ones."""

PIPELINE_AT = 1
"""The number of operations that triggers a second in-flight batch.

One is enough here so that batches overtake each other and leave gaps. On Ray, it takes hundreds.
"""


@dataclass(slots=True, eq=False, kw_only=True)
class PendingWrite(Attempt):
    """An operation that a client wants applied once, and its call in the history."""

    operation_ids: list[OperationId] = field(default_factory=list)
    open: OpenCall
    invoked_ms: int = 0


class CallGenerator(Protocol):
    """Chooses the calls of one client, which may depend on earlier results."""

    def begin_session(self) -> list[Operation]:
        """Return the writes that a new session starts with."""

    def next_write(self) -> Operation:
        """Return a random call that may modify an object."""

    def next_query(self) -> Operation:
        """Return a random query."""

    def on_write_result(self, call: Operation, result: Any) -> Any:
        """Remember a write's result and return the value to record in the history."""

    def on_query_result(self, call: Operation, result: Any) -> Any:
        """Remember a query's result and return the value to record in the history."""


class SimulatedClient:
    """A client with one session at a time. `writes` lists every write it has made."""

    def __init__(
        self, name: str, group: SessionClients, generator: CallGenerator, random: Random
    ) -> None:
        self.name = name
        self.writes: list[PendingWrite] = []
        self._group = group
        self._generator = generator
        self._random = random
        self._calls = LeaderCalls(pipeline_at=PIPELINE_AT)
        self._open_writes: dict[Response[Any], PendingWrite] = {}

    # -- calls of the program ----------------------------------------------------------------

    def write(self, leader: SimulatedCitizen) -> None:
        """Make a few random writes. If the client can send now, it sends to `leader`."""
        if len(self._open_writes) < MAX_UNANSWERED:
            for _ in range(self._random.choice((1, 1, 1, 2, 3))):
                self.submit(self._generator.next_write())
        self._send_due(leader)

    def submit(self, call: Operation) -> None:
        """Queue a write."""
        self._calls.waiting.append(self._begin_write(call))

    def read(self, leader: SimulatedCitizen) -> None:
        """Make a random query. If the client can send now, it sends to `leader`."""
        query = self._generator.next_query()
        open, response = self._begin(query), Response[Any]()
        self._group.reads.append(open)
        response.when_done(partial(self._query_done, query, open, response))
        self._calls.read(to_operation(query), response)
        self._send_due(leader)

    def restart(self, leader: SimulatedCitizen) -> None:
        """Close the session, if any, and start over.

        The outcomes of all unanswered calls remain unknown.
        """
        calls = self._calls
        if calls.session is not None:
            self._group.network.write(leader, encode_close(calls.session.name))
            self._calls = LeaderCalls(pipeline_at=PIPELINE_AT)
            calls.end(OutcomeUnknown("the client was closed"))

    def poll(self) -> None:
        """Time out calls that have waited too long, and send any that are due."""
        calls, now_s, profile = self._calls, self._now_s, self._group.profile
        for call in [call for call in calls.open if now_s - call.began > profile.retry_ms / 1000]:
            calls.failed(call, TimedOut("no answer"), now_s, pauses=False)
        if calls.has_waiting or (profile.keepalives and self._group.active):
            self._send_due()

    def _begin(self, call: Operation) -> OpenCall:
        name, method, arguments = call
        return self._group.recorder.begin(self.name, name, method, *arguments)

    def _begin_write(self, call: Operation) -> tuple[Operation, Response[Any]]:
        write = PendingWrite(self.name, call, open=self._begin(call), invoked_ms=self._group.now_ms)
        response = Response[Any]()
        self.writes.append(write)
        self._open_writes[response] = write
        response.when_done(partial(self._write_done, response))
        return to_operation(call), response

    def _write_done(self, response: Response[Any]) -> None:
        write, group = self._open_writes.pop(response), self._group
        if isinstance(response.error, OutcomeUnknown):
            if self._calls.session is not None:  # allowed only when the session has ended
                raise Violation("exactly once", f"{self.name}: {write.call}: {response.error}")
            return
        write.acknowledged, write.result = True, result_of(response)
        result = self._generator.on_write_result(write.call, write.result)
        if group.now_ms - write.invoked_ms <= group.profile.patience_ms:
            write.open.returned(result)

    def _query_done(self, query: Operation, open: OpenCall, response: Response[Any]) -> None:
        if not isinstance(response.error, OutcomeUnknown):
            open.returned(self._generator.on_query_result(query, result_of(response)))

    # -- calls to the leader -----------------------------------------------------------------

    @property
    def _now_s(self) -> float:
        return self._group.now_ms / 1000

    def _send_due(self, leader: SimulatedCitizen | None = None) -> None:
        while (call := self._calls.next(self._now_s)) is not None:
            self._send(call, leader or self._group.network.believed_leader())

    def _send(self, call: LeaderCall, leader: SimulatedCitizen | None) -> None:
        group, on_outcome = self._group, partial(self._answer, call)
        if leader is None:
            group.network.send(self._receive, call, self._failed)
        elif call.method == OPEN:
            group.network.write(leader, encode_open(group.profile.lifetime_ms), on_outcome)
        elif call.method == WRITE:
            self._note_operation_ids(call)
            group.network.write(leader, call.arguments[0], on_outcome)
        else:
            group.network.read(leader, group.acknowledged_position, on_outcome)

    def _note_operation_ids(self, call: LeaderCall) -> None:
        assert call.session is not None and call.batch is not None
        for sequence, response in enumerate(call.batch.responses, call.batch.first):
            write, operation_id = self._open_writes.get(response), (call.session.name, sequence)
            if write is not None and operation_id not in write.operation_ids:
                write.operation_ids.append(operation_id)

    def _answer(
        self, call: LeaderCall, citizen: SimulatedCitizen, position: Position | None
    ) -> None:
        """Act as the citizen: respond to a call whose ticket has this outcome."""
        application, answer = citizen.application, partial(self._group.network.send, self._receive)
        assert isinstance(application, ReplicaApplication)
        if position is None or (call.queries and not citizen.stateful):
            answer(call, self._failed)
        elif call.method == OPEN:
            answer(call, self._opened, position)
        elif call.method == WRITE:
            replies = application.replies.get(position)
            if replies is not None:  # available only if the citizen applied the entry itself
                answer(call, self._answered, ClientAnswer(position, encode_replies(replies)))
        else:
            replies = [application.replica.ask(*query) for query, _ in call.queries]
            answer(call, self._answered, ClientAnswer(position, encode_replies(replies)))

    def _receive(self, call: LeaderCall, handle: Callable[..., None], *arguments: Any) -> None:
        """Handle a response unless it is a duplicate.

        The response to an abandoned call may be used for its retry.
        """
        if call not in self._calls.open and handle == self._answered:
            call = self._calls.repetition_of(call, arguments[0], self._now_s) or call
        if call in self._calls.open:
            handle(call, *arguments)
            self._send_due()

    def _failed(self, call: LeaderCall) -> None:
        self._calls.failed(call, TimedOut("the leader has changed"), self._now_s)

    def _opened(self, call: LeaderCall, session: Position) -> None:
        self._calls.opened(call, session, self._group.profile.lifetime_ms)
        setup = [self._begin_write(write) for write in self._generator.begin_session()]
        self._calls.waiting.extendleft(reversed(setup))

    def _answered(self, call: LeaderCall, answer: ClientAnswer) -> None:
        try:
            self._calls.answered(call, answer)
        except ValueError as error:  # on Ray, the client would retry forever
            detail = f"{self.name} cannot use the replies of {answer.position}: {error}"
            raise Violation("exactly once", detail) from error


class SessionClients(EntryClients):
    """A schedule's clients and their network.

    `recorder` holds their call history, and `reads` lists the queries in it.
    """

    def __init__(
        self,
        seed: int,
        world: RandomWorld,
        global_log: GlobalLog,
        plan: SchedulePlan,
        random: Random,
    ) -> None:
        super().__init__(world, global_log, plan, random)
        self.profile = draw_profile(seed, plan)
        self.recorder = HistoryRecorder()
        self.reads: list[OpenCall] = []
        self._client_random = Random(f"clients {seed}")
        self.network = ClientNetwork(world, self.profile, self._child_random())
        self.members = [
            SimulatedClient(name, self, self._new_generator(name), self._child_random())
            for name in (f"client-{number}" for number in range(self.profile.clients))
        ]

    def _new_generator(self, client: str) -> CallGenerator:
        """Create the call generator for the named client."""
        raise NotImplementedError

    def _child_random(self) -> Random:
        return Random(self._client_random.getrandbits(64))

    @property
    def now_ms(self) -> int:
        """The virtual time."""
        return self._world.clock.now

    @property
    def acknowledged_position(self) -> Position:
        """The position that a read starting now must reflect."""
        return self._global_log.acknowledged

    def attempts(self) -> list[PendingWrite]:
        """Return every client's writes."""
        return [write for client in self.members for write in client.writes]

    def start(self) -> None:
        """Start writing and reading."""
        super().start()
        self._world.clock.after(self._plan.settings.ping, self._poll)

    def stop(self) -> None:
        """Stop making new calls. Pending calls continue, without faults."""
        super().stop()
        self.network.faulty = False

    def write(self, leader: SimulatedCitizen) -> None:
        """Have a random client write."""
        self.written += 1
        self._client_random.choice(self.members).write(leader)

    def read_at(self, leader: SimulatedCitizen) -> None:
        """Have a random client read."""
        self.read += 1
        self._client_random.choice(self.members).read(leader)

    def settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        """Count an outcome, and pass it to the call that waits for it."""
        super().settled(citizen, ticket, position)
        if ticket.kind in ("write", "read"):
            self.network.settled(citizen, ticket, position)

    def _poll(self) -> None:
        """Poll the clients, once per ping interval."""
        for client in self.members:
            client.poll()
        self._world.clock.after(self._plan.settings.ping, self._poll)
