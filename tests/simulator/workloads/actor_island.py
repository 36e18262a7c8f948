"""The island for simulated durable actors.

It consists of one `Replica` with an atomic log, and processes that reach it with delays. Other
workloads cover Paxos.
"""

import pickle
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.durable.data.protocol import Done
from paxos_ray.machines.actors.calls import ChangeMethod, Store, StoreReader, change_of, wire_name
from paxos_ray.machines.actors.schema.answers import CommitResult, LoadedActor
from paxos_ray.machines.actors.schema.keys import SLOTS
from paxos_ray.machines.actors.schema.limit_rows import Refusals
from paxos_ray.machines.actors.schema.rows import DEAD, Commit, DeadMail, parser_of
from paxos_ray.machines.actors.schema.run_rows import RUNNING, WAITING, RunKey, RunRow, run_rows
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.context import Event
from paxos_ray.machines.errors import InvalidClass, TooManyMessages
from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from paxos_ray.machines.operations import (
    SEED_BYTES,
    Operation,
    encode_batch,
    encode_clock,
    encode_close,
    encode_open,
    encode_pass,
    encode_raise,
    split_fields,
)
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import OK
from paxos_ray.machines.standard.backlog import ListedLetter
from paxos_ray.wire.errors import OutcomeUnknown
from tests.simulator.workloads.actor_collections import Contents, check_stored
from tests.simulator.workloads.actor_ledger import GROUP, STATE, WALL_OFFSET_MS, Ledger
from tests.simulator.workloads.stored_twin import StoredTwin
from tests.simulator.world.clock import VirtualClock
from tests.simulator.world.monitor import Violation

if TYPE_CHECKING:
    from paxos_ray.machines.actors.schema.fetch_requests import FetchRequest


_NEVER_MS: Final = 1 << 40


class ActorIsland:
    """The simulated log and clock.

    `publish` receives the store's events, and `note` receives a line for each step. Most delays are
    at most `delay_ms`.
    """

    def __init__(
        self,
        random: Random,
        ledger: Ledger,
        delay_ms: int,
        publish: Callable[[Event], None],
        note: Callable[[str], None] | None,
    ) -> None:
        self.random, self.ledger, self.clock = random, ledger, VirtualClock()
        self._delay_ms, self._publish, self._note = delay_ms, publish, note
        self.replica = Replica()
        self._twin: Replica | None = None  # the replica before it was restored from a snapshot
        self._stored_twin: StoredTwin | None = None
        self._alarm_ms = _NEVER_MS
        self._last_dead = 0
        self.refused: list[str] = []
        """The permits denied to the latest commit that involved permits."""
        self.after_entry: Callable[[Operation | None], None] | None = None
        """A callback that receives each applied entry's operation, or None."""
        self.contents = {0: Contents([], {})} if random.random() < 0.5 else None
        """The contents of the collections in each state, if the actors have any."""
        # Unlike for host requests, the store prefetches no rows for this kind of request. This
        # matters to a `StoredTwin`, which consumes a random number on each file read.
        self._states: list[FetchRequest] = [("state", key) for key in ledger.history]
        self.append(encode_raise(OLDEST_SERVED, ()))
        self.append(encode_clock(WALL_OFFSET_MS, bytes(SEED_BYTES)))
        self._session = Session(self)

    def raise_level(self) -> None:
        """Raise the feature level to the maximum."""
        self.append(encode_raise(LEVEL, ()))

    def note(self, *words: object) -> None:
        """Add a line to the trace."""
        if self._note is not None:
            self._note(f"{self.clock.now:6d} {' '.join(map(str, words))}")

    def delay(self, late: str = "") -> int:
        """Return one step's delay in ms, which is much longer if the `late` event happens."""
        most = 600 if late and self.ledger.happens(late) else self._delay_ms
        return 1 + int(self.random.random() * most)

    def append(self, body: bytes, operation: Operation | None = None) -> Any:
        """Apply an entry and return its `Applied`."""
        last = self.replica.applied
        entry = Entry(Position(1, last.entry + 1), last, self.clock.now, body)
        applied = self.replica.apply(entry)
        assert applied is not None
        if self.replica.needs_audit:
            raise Violation(STATE, "a host has built on another state than the store has")
        if self._twin is not None:
            self._twin.apply(entry)
        if self._stored_twin is not None:
            self._stored_twin.apply(entry, applied, self.replica)
        if self.after_entry is not None:
            self.after_entry(operation)
        for event in applied.events:
            if event.object == GROUP:
                self._publish(event)
        due = self.replica.due()
        if due is not None and due < self._alarm_ms:
            self._alarm_ms = due
            self.clock.at(due, self._on_alarm, due)
        return applied

    def _on_alarm(self, due: int) -> None:
        if due == self._alarm_ms:
            self._alarm_ms = _NEVER_MS
            self.append(encode_pass())

    def change[**P, T](self, method: ChangeMethod[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Modify the store immediately, acting as the coordinator or an operator."""
        result: T = self.apply(change_of(GROUP, method, *args, **kwargs))
        return result

    def apply(self, operation: Operation) -> Any:
        """Apply an operation immediately."""
        return self._session.apply(operation)

    @property
    def ask(self) -> StoreReader:
        """A reader that queries the store without delay."""
        return StoreReader(GROUP, self.read)

    def read(self, query: Operation) -> Any:
        """Run a query on any object immediately."""
        reply = self.replica.ask(*query)
        if self._stored_twin is not None:
            self._stored_twin.ask(query, reply)
        return reply.value if reply.status is OK else value_of(reply)

    def check_commit(self, commit: Commit, accepted: list[int], runs: list[RunRow]) -> None:
        """Have the ledger check a commit that was just applied."""
        rows = self.ask(Store.fetch, self._states)
        states = [int(LoadedActor(*row).state) if row else 0 for row in rows]
        self.ledger.committed(commit, accepted, states)
        self.check_items(is_at_rest=False)
        if any(attempt.outcome == DEAD for attempt in commit.handled):
            for id, payload in self.dead_payloads(self._last_dead).items():
                self._last_dead = id
                self.ledger.died(payload)

    def check_operation(self, method: str, arguments: tuple[Any, ...]) -> None:
        """Called after each operation other than a commit."""

    def check_items(self, is_at_rest: bool) -> None:
        """See `check_stored`."""
        if self.contents is not None:
            for key, states in self.ledger.history.items():
                check_stored(self.ask, key, self.contents[states[-1]], is_at_rest)

    def dead_payloads(self, after: int = 0) -> dict[int, bytes]:
        """Return the arguments of the dead messages with IDs above `after`, by ID."""
        letters = map(parser_of(ListedLetter), self.ask(Store.dead, 1_000, after))
        return {letter.id: DeadMail._make(letter.content).payload for letter in letters}

    def restore(self) -> None:
        """Switch to a replica restored from a snapshot. The original runs alongside it."""
        snapshot = pickle.loads(pickle.dumps(self.replica.snapshot()))
        self._twin, self.replica = self._twin or self.replica, Replica()
        self.replica.restore(snapshot)

    def add_stored_twin(self, random: Random) -> None:
        """Start running a replica with a state file alongside this one."""
        self._stored_twin = StoredTwin(random, self.replica, self.ledger.counts)

    def check_digests(self) -> None:
        """Check that snapshots and state files have made no difference."""
        if self._stored_twin is not None:
            self._stored_twin.check(self.replica)
        if self._twin is not None and self._twin.digest() != self.replica.digest():
            raise Violation(STATE, "the replica that was restored from a snapshot differs")


class Session:
    """An open session."""

    def __init__(self, island: ActorIsland) -> None:
        self._island = island
        self.name = island.append(encode_open(_NEVER_MS)).position
        self._applied = 0

    def apply(self, operation: Operation) -> Any:
        """Apply an operation now and return its result or raise its error."""
        body = encode_batch(self.name, self._applied + 1, self._applied, [operation])
        self._applied += 1
        result = value_of(self._island.append(body, operation).replies[0])
        self._island.note(*operation[1:], "->", result)
        _, method, arguments = operation
        if method == wire_name(Store.commit_turns):
            self._check_commit(arguments, result)
        else:
            self._island.check_operation(method, arguments)
        return result

    def _check_commit(self, arguments: tuple[Any, ...], result: Any) -> None:
        (host, slots), fields = split_fields(arguments)
        if fields.keys() & {"permits", "begun", "ended"}:
            result, refusals = result
            self._island.refused = Refusals._make(refusals).queued
        outcomes = [fields.get(name, []) for name in Commit._fields[2:]]
        commit = Commit.parse((host, slots, *outcomes), range(SLOTS))
        answer = CommitResult(*result)
        rows = run_rows(fields.get("runs", []))
        if "early" in fields:
            rows = self._without_overruled(rows, fields["early"], answer)
        self._island.check_commit(commit, answer.accepted, rows)

    def _without_overruled(
        self, rows: list[RunRow], early: list[RunKey], answer: CommitResult
    ) -> list[RunRow]:
        """Return a commit's rows, except for early activations that the store overruled."""
        counts = self._island.ledger.counts
        kept = list(rows)
        for name in early:
            own = [row for row in rows if (row.key, row.id) == name]
            start, *shared = [row for row in own if row.state in (RUNNING, WAITING)]
            if start.slot in answer.accepted:
                verdict = "overruled" if name in answer.overruled else "confirmed"
                counts[f"start {verdict} {'with' if shared else 'before'} its activation"] += 1
            if name in answer.overruled:
                kept = [row for row in kept if row not in shared]
        return kept


class Process:
    """A process that can be frozen or killed. Also acts as its own `IslandPort`."""

    def __init__(self, island: ActorIsland, name: str) -> None:
        self.island, self.name, self.clock = island, name, island.clock
        self.alive = True
        self._backlog: list[tuple[Callable[..., object], tuple[Any, ...]]] | None = None
        self._session = Session(island)
        self._written_ms = self._answered_ms = 0  # writes and their responses stay in order

    @property
    def is_frozen(self) -> bool:
        """Whether the process is suspended."""
        return self._backlog is not None

    def after(self, delay_ms: int, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule an action in this process."""
        self.clock.after(delay_ms, self._do, action, arguments)

    def _do(self, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if self._backlog is not None:
            self._backlog.append((action, arguments))
        elif self.alive:
            action(*arguments)
            self.flush()

    def flush(self) -> None:
        """Called after every action that the process runs."""

    def session_ended(self) -> None:
        """Called when the process learns that its session has ended."""

    def freeze(self, duration_ms: int) -> None:
        """Suspend the process for `duration_ms`."""
        if self._backlog is None:
            self._backlog = []
            self.clock.after(duration_ms, self._thaw)

    def _thaw(self) -> None:
        backlog, self._backlog = self._backlog or [], None
        for action, arguments in backlog:
            self._do(action, arguments)

    def write(self, operation: Operation, size: int, done: Done) -> None:
        """See `IslandPort.write`."""
        due_ms = self.clock.now + self.island.delay("late write")
        self._written_ms = max(self._written_ms, due_ms)
        self.clock.at(self._written_ms, self._apply, operation, done)

    def _apply(self, operation: Operation, done: Done) -> None:
        ends = self.island.ledger.happens("session ends")
        result, error = None, None
        if not ends or self.island.random.random() < 0.5:
            try:
                result = self._session.apply(operation)
            except TooManyMessages as refusal:
                error = refusal
        if ends:
            self.end_session()
            self._answer(done, None, OutcomeUnknown("the session has ended"))
        else:
            self._answer(done, result, error)

    def end_session(self) -> None:
        """End the session. In-flight writes go to the next session."""
        self.island.note("the session of", self.name, "ends")
        self.island.append(encode_close(self._session.name))
        self._session = Session(self.island)
        if self.island.random.random() < 0.7:  # otherwise, it finds out only from a host
            self._answer(self.session_ended)

    def _answer(self, action: Callable[..., object], *arguments: Any) -> None:
        due_ms = self.clock.now + self.island.delay("late write")
        self._answered_ms = max(self._answered_ms, due_ms)
        self.after(self._answered_ms - self.clock.now, action, *arguments)

    def read(self, query: Operation, done: Done) -> None:
        """See `IslandPort.read`."""
        self.clock.after(self.island.delay("late read"), self._read, query, done)

    def _read(self, query: Operation, done: Done) -> None:
        answer = error = None
        try:
            answer = self.island.read(query)
        except InvalidClass as refusal:  # the group's first host failed to start
            error = refusal
        self.after(self.island.delay("late read"), done, answer, error)
