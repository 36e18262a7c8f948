"""The real `Host` and `PendingCalls` as simulated processes, and their network."""

from functools import partial
from itertools import count
from math import ceil
from typing import Any, Final

from paxos_ray.client.response import Response
from paxos_ray.durable.calling.pending_calls import Call, PendingCalls
from paxos_ray.durable.data.deployment_fields import HostSettings
from paxos_ray.durable.data.protocol import (
    BARRIER,
    CANCEL_TURN,
    DELETE,
    FORCE_DELETE,
    STOPPING,
    Done,
    HostResponse,
    Keyed,
    Origin,
    Request,
)
from paxos_ray.durable.host.host import Host
from paxos_ray.durable.host.hosted_code import HostedCode
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import new_actors_of
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import OutcomeUnknown
from tests.simulator.workloads.actor_collections import CollectionTurn
from tests.simulator.workloads.actor_island import ActorIsland, Process
from tests.simulator.workloads.actor_ledger import CALL, GROUP, MESSAGE, QUERY, Job

TICK_MS: Final = 250
"""How often a process's timers fire."""

KEY_TTL_MS: Final = 3_600_000
_TAKEOVER_MS: Final = 400  # enough for another host to take some turns
_CONCURRENT_QUERY: Final = "concurrent query"


class HostProcess(Process):
    """A host that runs one version of the code. A `deaf` host receives no events."""

    hosted = HostedCode(queries={QUERY: False, _CONCURRENT_QUERY: True})

    def __init__(
        self, island: ActorIsland, id: str, version: int, settings: HostSettings, batch_bytes: int
    ) -> None:
        super().__init__(island, id)
        hosted = self.hosted._replace(now_ms=lambda: self.clock.now + self.skew_ms)
        self.host = Host(GROUP, id, self, settings, hosted, batch_bytes)
        self.version = version
        self.deaf = False
        self.skew_ms = 0
        self._evicts = settings.cache_bytes < HostSettings().cache_bytes
        self.after(0, self._tick)

    @property
    def event_keys(self) -> tuple[str | None, ...]:
        """The event keys that the host watches."""
        return None, self.name, new_actors_of(self.name)

    def kill(self) -> None:
        """Kill the process. The coordinator notices a little later."""
        if self.alive:
            self.alive = False
            self.island.note(self.name, "dies")
            removal = change_of(GROUP, Store.remove, self.name)
            self.clock.after(5 * self.island.delay(), self.island.apply, removal)

    def give_up(self) -> None:
        """Have the coordinator declare this host dead."""
        self.deaf = True
        self.island.change(Store.remove, self.name)

    def _tick(self) -> None:
        self.host.tick((self.clock.now + self.skew_ms) / 1000)
        self.after(TICK_MS, self._tick)

    def flush(self) -> None:
        """Run the turns that are ready and send any pending output."""
        host, turns = self.host, self.host.turns
        while True:
            while self.alive and (turn := turns.next()) is not None:
                turn.timed_from = turn.began
                self._run(turn)
            if not self.alive:
                return
            if turns.nested and self.island.ledger.happens("refuse"):
                turns.nested_calls.refuse(
                    next(iter(turns.nested)), InvalidArguments("a circle of calls")
                )
            if self._evicts:
                turns.cache.evict(turns.now)
            host.flush((self.clock.now + self.skew_ms) / 1000)
            if host.ended is not None:
                self.kill()
            if not turns.startable:
                return

    def _run(self, turn: Turn) -> None:
        island, ledger = self.island, self.island.ledger
        job = ledger.jobs[int(turn.payload)]
        if job.kills:
            self.kill()
        elif island.contents is None:
            self._finish(turn, ledger.run(turn, self.clock.now, self.version))
        else:
            work = CollectionTurn(turn, job.kind == QUERY, island.random, island.contents)
            self._use_collections(turn, work)

    def _use_collections(self, turn: Turn, work: CollectionTurn) -> None:
        def on_page(request: PageRequest, page: ItemsPage | None) -> None:
            if page is not None:
                if (resolved := self._resolve(page)) is not None:
                    work.pages[request] = resolved
                self.after(self.island.delay("slow turn") // 8, self._use_collections, turn, work)

        if turn.is_cancelled:
            return
        if (request := work.proceed()) is not None:
            read = partial(self.host.turns.items.read, turn, request, partial(on_page, request))
            if self.island.ledger.happens("give up before a read"):
                self.give_up()
                self.after(_TAKEOVER_MS, read)
            else:
                read()
        else:
            outcome = self.island.ledger.run(turn, self.clock.now, self.version)
            self._finish(turn, work.finish(outcome))

    def _resolve(self, page: ItemsPage) -> ItemsPage | None:
        """Return a page as a turn sees it, or None if it must be read again."""
        return page

    def _finish(self, turn: Turn, outcome: Outcome) -> None:
        island, ledger = self.island, self.island.ledger
        job = ledger.jobs[int(turn.payload)]
        island.note(self.name, "runs", job, "on", turn.actor.state, "->", outcome.state)
        if ledger.happens("slow turn"):
            self.after(island.random.choice((2, 20, 300)), self.host.turns.finish, turn, outcome)
        else:
            self.host.turns.finish(turn, outcome)


class CallerProcess(Process):
    """A program that calls the actors. `hosts` holds every host ever started."""

    def __init__(self, island: ActorIsland, name: str, hosts: dict[str, HostProcess]) -> None:
        super().__init__(island, name)
        self._hosts = hosts
        ids = (f"{name}.{number}" for number in count(1))
        self.calls = PendingCalls(GROUP, self, self._exchange, ids.__next__, Response.set_result)
        self.delivered = self.acknowledged = self.confirmed = 0
        self.copies_ms = 0
        """The time by which the last duplicate request will have taken effect."""
        self._wakeup_ms: int | None = None

    def make(self, kind: str, key: str) -> None:
        """Create and submit a job of the given kind."""
        island, ledger, response = self.island, self.island.ledger, Response[Any]()
        if kind == CALL and ledger.happens("cancel"):
            kind = CANCEL_TURN
        delay_ms = (
            island.random.randint(1, 200) if kind == MESSAGE and ledger.happens("delay") else 0
        )
        job = ledger.job(kind, key, self.name, delay_ms and self.clock.now + delay_ms)
        job.kills = kind in (CALL, QUERY, MESSAGE) and ledger.happens("kill its host")
        call = Call(key, kind, job.payload, response)
        if kind == QUERY and ledger.happens("concurrent query"):
            call.method, call.is_concurrent = _CONCURRENT_QUERY, True
        if kind == DELETE and ledger.happens("force"):
            call.method, job.is_forced = FORCE_DELETE, True
        job.overtakes = call.method in (*STOPPING, _CONCURRENT_QUERY)
        if kind == MESSAGE:
            call.operation = job.operation(Store.post, delay_ms)
        elif ledger.happens("nested call"):
            call.origin = Origin(GROUP, key, self.name)
        if kind == CALL and ledger.happens("idempotency key"):
            keyed = [other for other in ledger.jobs if other.first is other and other.key == key]
            job.first = island.random.choice([*keyed[-2:], job])
            digest = b"other" if ledger.happens("conflict") else b"same"
            call.keyed = Keyed(str(job.first.id), KEY_TTL_MS, digest)
        self._submit(job, call)

    def _submit(self, job: Job, call: Call) -> None:
        self.island.note("new:", job)
        job.made_ms = self.clock.now
        self.island.ledger.made(job)
        call.response.when_done(partial(self._on_done, job, call.response))
        self.calls.add(call)

    def _on_done(self, job: Job, response: Response[Any]) -> None:
        error = response.error
        self.island.note("answered:", job, error or "")
        if error is not None:
            job.unknown = isinstance(error, OutcomeUnknown)
            job.refused = not job.unknown
            return
        self.confirmed += job.kind == QUERY
        self.acknowledged += job.kind != QUERY
        if job.kind == MESSAGE:
            self.island.ledger.note_passed(job)
        else:
            self.island.ledger.answered(job, response.result())

    def session_ended(self) -> None:
        """See `Process.session_ended`."""
        self.calls.session_ended()

    def flush(self) -> None:
        """Send whatever is ready, and schedule the next wakeup."""
        now_ms = self.clock.now
        again_s = self.calls.flush(now_ms / 1000)
        if self.calls.has_work:
            due_ms = now_ms + TICK_MS if again_s is None else ceil(max(again_s * 1000, now_ms) + 1)
            if self._wakeup_ms is None or due_ms < self._wakeup_ms:
                self._wakeup_ms = due_ms
                self.after(due_ms - now_ms, self._wake, due_ms)

    def _wake(self, due_ms: int) -> None:
        if due_ms == self._wakeup_ms:
            self._wakeup_ms = None

    # -- the network --------------------------------------------------------------------------

    def _exchange(self, id: str, request: Request, done: Done) -> None:
        """Send a request. `done` receives the first response to it or to a duplicate."""
        island, ledger, host = self.island, self.island.ledger, self._hosts[id]
        for part in request.parts:
            for call in part.calls:
                if call.key and call.method != BARRIER:
                    job = ledger.jobs[int(call.payload)]
                    ledger.numbered[request.caller, part.slot, call.number] = job
        sent, waiting = request.plain(), [done]

        def finish(response: Fields | None) -> None:
            if waiting:
                island.note(self.name, "gets from", id, response)
                if response is None:
                    waiting.pop()(None, ConnectionError())
                else:
                    waiting.pop()(HostResponse.parse(response), None)

        def travel(target: Process, action: Any, *arguments: Any, delay_ms: int = 0) -> None:
            if ledger.happens("loss") or not host.alive:
                if not ledger.happens("silent loss"):
                    self.after(5 * island.delay(), finish, None)
            else:
                self.delivered += 1
                target.after(delay_ms + island.delay("late message"), action, *arguments)

        def respond(response: HostResponse) -> None:
            travel(self, finish, response.plain())

        def receive() -> None:
            island.note(id, "gets", sent)
            host.host.receive(Request.parse(sent), respond)

        travel(host, receive)
        if request.parts and ledger.happens("repetition"):
            delay_ms = island.random.choice((0, 30, 150, 600))
            self.copies_ms = max(self.copies_ms, self.clock.now + delay_ms + TICK_MS)
            travel(host, receive, delay_ms=delay_ms)
