"""Checks simulated workflows by tracking the island's commits.

A method emits everything it observes, so its committed output is the path that every replay must
take. A completed run counts as one method run in its actor's `Ledger`.
"""

import pickle
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.core import log
from paxos_ray.core.position import Position
from paxos_ray.durable.data.protocol import RUN_STARTED
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry, OutputRow
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, wire_name
from paxos_ray.machines.actors.schema.answers import MailPage
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import holder_of_run, with_holder
from paxos_ray.machines.actors.schema.rows import FAILED, Commit, fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CANCELLED,
    COMPLETED,
    CONTINUED,
    ENDED,
    PAUSED,
    RUN_ENDED,
    SIGNAL_RUN,
    STATES,
    RunPage,
    RunRecord,
    RunRow,
    RunVersion,
    topic,
)
from paxos_ray.machines.actors.schema.step_rows import ASK, RESET, AttemptName, StepOrder
from paxos_ray.machines.context import Event
from paxos_ray.machines.errors import UnknownRun
from paxos_ray.machines.operations import MAX_TTL_MS, encode_pass, with_key
from paxos_ray.machines.replica.replica import Replica
from tests.simulator.workloads.actor_island import ActorIsland
from tests.simulator.workloads.actor_ledger import (
    ANSWERS,
    GROUP_ID,
    ONCE,
    QUERY,
    STATE,
    Job,
    Ledger,
)
from tests.simulator.workloads.limit_ledger import LimitLedger
from tests.simulator.workloads.step_ledger import FENCED, StepLedger
from tests.simulator.world.monitor import Violation

WORKFLOW: Final = "work"
"""The kind of job, and the name of the method."""

HANDLER: Final = "failed"
"""The method that receives workflow failures, if a workload sets it as `on_failure`."""

NOTICES: Final = "notices"
"""The counter to which workflows send messages."""

PAYMENTS: Final = "payments"
"""The counter that steps call."""

RECORDED: Final = "no recorded step runs again"
COMMITTED: Final = "no step before its commit"
OWN_RESULT: Final = "each step gets its own result"
SENT: Final = "each message of a run once"
SIGNALS: Final = "signals and cancellations"
PATH: Final = "replays take the same path"
JOURNAL: Final = "one journal"
ATTEMPTS: Final = "attempts"
OUTPUT: Final = "output"
HANDOVER: Final = "a handover repeats no step"
ACCOUNTED: Final = "each signal is received or unread"
LATE: Final = "late outcomes are kept and used"
CLEANUP: Final = "cleanup waits"
LIFETIMES: Final = "keys live as long as their steps"
PINNED: Final = "a pinned run keeps its code"
OLD_STATE: Final = "old code reads old states"
KEPT: Final = "deployments are kept while needed"
LEFT: Final = "nothing is left"
"""The names of the checks."""


class StepResult(NamedTuple):
    """The result of the step `name`.

    `tokens` are the tokens that it emitted, which no other attempt emits. If `is_resumed` is true,
    the step resumed from a checkpoint, and the first tokens predate the checkpoint.
    """

    name: str
    tokens: tuple[int, ...]
    is_resumed: bool = False


class Observation(NamedTuple):
    """What a method saw at index `place` of its path. A nonzero `notice` is also sent."""

    place: int
    value: object
    notice: int
    signals: tuple[int, ...]


class Order(NamedTuple):
    """A signal or a cancellation that the store has accepted."""

    method: str
    payload: bytes


@dataclass(slots=True)
class StepHistory:
    """A step's committed history.

    `allowed` lists the attempts that may start, as (epoch, earlier failures) pairs. `is_under_way`
    becomes true when one starts.
    """

    outcome: str = ""
    failures: int = 0
    due_ms: int = 0
    allowed: list[tuple[int, int]] = field(default_factory=list)
    is_under_way: bool = False
    tokens: list[int] = field(default_factory=list)
    attempts: int = 0
    has_late_result: bool = False
    payment: int = 0  # the result of its call


@dataclass(slots=True)
class RunHistory:
    """The committed history of a job's run."""

    job: Job
    path: list[Observation] = field(default_factory=list)
    steps: defaultdict[str, StepHistory] = field(default_factory=lambda: defaultdict(StepHistory))
    results: set[str] = field(default_factory=set)  # by the names that the method gives its steps
    orders: list[Order] = field(default_factory=list)
    output: list[bytes] = field(default_factory=list)
    number: int = 0  # the run's number in the store
    entries: int = 0
    is_patched: bool = False
    was_retried: bool = False
    version: int = 0  # the code version it last ran with, once a host has reported one
    is_pinned: bool = False
    may_move: bool = False
    # The path index at which each continuation starts.
    first_places: list[int] = field(default_factory=lambda: [0])
    running: dict[Attempt, None] = field(default_factory=dict)  # actually running, even if stopped
    owed: set[tuple[str, int]] = field(default_factory=set)  # the attempts that need a late note
    # The attempts that later steps must wait for, and why.
    awaited: dict[tuple[str, int], str] = field(default_factory=dict)
    _follows_retry: bool = False

    @property
    def received(self) -> list[int]:
        """The signals that the method has seen."""
        return [value for seen in self.path for value in seen.signals]

    def continue_as_new(self, entries: int) -> None:
        """Record that the run has a new journal of length `entries`."""
        self.entries = entries
        self.is_pinned = False
        self.first_places.append(len(self.path))

    def add_version(self, row: RunRow) -> None:
        """Check the code version that a commit row reports."""
        reported = RunVersion(*fields_of(row.version))
        if reported.version:
            if self.is_pinned and not self.may_move and reported.version != self.version:
                raise Violation(PINNED, f"{self.job} goes from {self.version} to {reported}")
            self.version = reported.version
            self.is_pinned = reported.is_pinned
        if row.state == PAUSED and self.is_pinned and is_misfit(row.note):
            raise Violation(PINNED, f"{self.job} is paused: {row.note}")

    def add_note(self, note: Entry) -> None:
        """Record a committed note about an attempt."""
        self.entries += 1
        if note.kind == journal.LATE:
            self.owed.discard((note.name, note.number))
            self.steps[note.name].has_late_result |= not note.error

    def end(self, attempt: Attempt, is_planned: bool) -> None:
        """Record that an attempt finished its work."""
        del self.running[attempt]
        is_followed = attempt.is_over and attempt.number and not attempt.is_abandoned
        if is_planned and is_followed and not (attempt.has_noticed or _is_passed_on(attempt)):
            self.owed.add((attempt.step.key, attempt.number))

    def add_output(self, packed: bytes) -> int:
        """Check a row of output. Returns the notice that must be in the same commit, or 0."""
        self.output.append(packed)
        row = OutputRow._make(pickle.loads(packed))
        if row.step:
            step = self.steps[row.step]
            step.tokens = [*step.tokens, int(row.payload)] if row.payload else []
            return 0
        seen = Observation._make(pickle.loads(row.payload))
        if seen.place != len(self.path):
            raise Violation(SENT, f"{self.job} emits {seen} after {self.path}")
        self.path.append(seen)
        return seen.notice

    def add_entry(self, entry: Entry, epoch: int) -> None:
        """Check an entry that the owner of this epoch has committed."""
        if entry.kind in journal.NOTES:
            self.add_note(entry)
            return
        self.entries += 1
        self.is_patched |= bool(entry.patches)
        if entry.kind in (journal.RESULT, journal.ERROR, journal.FAILED_ATTEMPT):
            self._add_outcome(entry, self.steps[entry.name])
        elif entry.kind in (journal.SIGNAL, journal.CANCEL):
            self._add_order(entry)
        elif entry.kind == journal.RETRY:
            self.was_retried = True
            for key, step in self.steps.items():  # the path shows whether an error had to stay
                self.awaited |= {(key, each + 1): LATE for each in range(step.attempts)}
                if step.outcome != journal.RESULT:
                    step.outcome, step.failures, step.due_ms, step.is_under_way = "", 0, 0, False
        if entry.kind in (journal.CANCEL, journal.ERROR):
            stopped = (key for key in entry.stopped if self.steps[key].is_under_way)
            self.awaited |= {(key, self.steps[key].attempts): CLEANUP for key in stopped}
        for key in entry.began:
            step = self.steps[key]
            step.attempts += 1
            if step.has_late_result and entry.kind == journal.RESUME and self._follows_retry:
                raise Violation(LATE, f"{key} of {self.job} begins, though it has a late result")
            if step.outcome:
                raise Violation(RECORDED, f"{key} of {self.job} begins after its {step.outcome}")
            if entry.time_ms < step.due_ms:
                raise Violation(ATTEMPTS, f"{key} of {self.job} begins during its pause")
            step.allowed.append((epoch, step.failures))
        self._follows_retry = entry.kind == journal.RETRY

    def begin(self, attempt: Attempt, may_repeat: bool) -> None:
        """Check an attempt as it starts. Its host may have lost the slot since the commit."""
        key, epoch = attempt.step.key, attempt.actor.slot.epoch
        step, claim = self.steps[key], (epoch, attempt.step.failures)
        if claim not in step.allowed:
            name = ATTEMPTS if epoch in dict(step.allowed) else COMMITTED
            raise Violation(name, f"{key} of {self.job} begins as {claim}, not {step.allowed}")
        if attempt.step.failures - attempt.step.restarts >= attempt.step.options.attempts:
            raise Violation(ATTEMPTS, f"{key} of {self.job} has had all its attempts")
        if step.is_under_way and not may_repeat:
            raise Violation(
                HANDOVER, f"{key} of {self.job} begins again, though nothing has failed"
            )
        for other in self.running:  # nothing can wait for attempts on a host declared dead
            is_stopped_here = other.is_over and other.actor.slot is attempt.actor.slot
            is_known = is_stopped_here or not may_repeat
            rule = self.awaited.get((other.step.key, other.number))
            if rule and is_known and not (other.is_abandoned or _is_passed_on(other)):
                raise Violation(rule, f"{key} of {self.job} overtakes {other.step.key}")
        self.running[attempt] = None
        step.allowed.remove(claim)
        step.is_under_way = True

    def _add_outcome(self, entry: Entry, step: StepHistory) -> None:
        step.is_under_way = False
        if entry.kind == journal.FAILED_ATTEMPT:
            step.failures, step.due_ms = step.failures + (not entry.is_lost), entry.due_ms
            return
        step.outcome = entry.kind
        if entry.kind == journal.RESULT and not entry.number:  # a late result may be missing output
            result = StepResult._make(pickle.loads(entry.payload))
            if result.name in self.results:
                raise Violation(RECORDED, f"{result.name} of {self.job} has two results")
            # Output that a lost attempt emitted after its last checkpoint is also kept.
            kept = [each for each in step.tokens if each in result.tokens or not result.is_resumed]
            if tuple(kept) != result.tokens:
                raise Violation(OUTPUT, f"followers of {self.job} have {step.tokens} for {result}")
            self.results.add(result.name)

    def _add_order(self, entry: Entry) -> None:
        order = Order(SIGNAL_RUN if entry.kind == journal.SIGNAL else CANCEL_RUN, entry.payload)
        if any(each.method == order.method and each >= order for each in self.orders):
            raise Violation(SIGNALS, f"{self.job} gets {order} after {self.orders}")
        self.orders.append(order)


def is_misfit(note: str) -> bool:
    """Return whether a run was paused by its code, not by a timeout or host crashes."""
    return not note.startswith(("TurnCancelled", "HostCrashed", "its activation was cancelled"))


def _is_passed_on(attempt: Attempt) -> bool:
    """Return whether an attempt's host left it for the next host to adopt."""
    return attempt.is_detached and attempt.is_left


class WorkflowLedger(Ledger):
    """A ledger that also tracks started runs in `histories`, by job ID."""

    def __init__(
        self, random: Random, keys: list[str], rates: dict[str, float], is_planned: bool
    ) -> None:
        super().__init__(random, keys, rates)
        self.is_planned = is_planned
        """Whether all host changes are planned, in which case no step may be lost."""
        self.misfits: set[str] = set()
        """The notes of runs that were paused by incompatible code."""
        self.histories: dict[int, RunHistory] = {}
        self.latest: dict[tuple[str, str], RunHistory] = {}
        """Each run's latest history, by key and ID. IDs can be reused."""
        self.posted: list[Job] = []
        """The jobs that start their runs by a plain message."""
        self.on_early: Callable[[str], None] = lambda _: None
        """Called with an actor's key when its early activation starts."""
        self.limits = LimitLedger()

    def made(self, job: Job) -> None:
        """Record that a job was sent. See `Ledger.made`.

        A query overtakes calls that are waiting for a run, and later jobs overtake a failed run
        that is retried.
        """
        job.overtakes |= job.kind in (QUERY, WORKFLOW)
        super().made(job)

    def answered(self, job: Job, encoded: bytes) -> None:
        """See `Ledger.answered`."""
        if job.kind != WORKFLOW:
            super().answered(job, encoded)
        elif encoded and encoded.startswith(RUN_STARTED):
            if pickle.loads(encoded.removeprefix(RUN_STARTED)) not in self.latest:
                raise Violation(ANSWERS, f"{job} is told of a run that has not begun")

    def note_failure(self, turn: Turn) -> None:
        """Record that a run failed to start. Calls may now overtake its actor's messages."""
        self._failing[self.job(WORKFLOW, turn.actor.key, "a failed start")] = None

    def is_forced(self, key: str) -> bool:
        """Return whether any job has tried to force-delete this actor."""
        return any(job.is_forced and job.key == key for job in self.jobs)

    def add_row(self, row: RunRow, epoch: int) -> list[int]:
        """Check a row of a commit. Returns the notices that the commit must send."""
        entries = list(map(Entry.unpack, row.entries))
        self.counts.update([f"run {row.state}", *(f"entry {entry.kind}" for entry in entries)])
        if row.version or row.state == PAUSED:
            self.counts[
                "run stays" if fields_of(row.version)[:1] == (0,) else "run takes code"
            ] += 1
            self.latest[row.key, row.id].add_version(row)
        if row.state == CONTINUED:
            run = self.latest[row.key, row.id]
            notices = list(filter(None, map(run.add_output, row.output)))
            run.continue_as_new(len(entries))
            return notices
        if entries and entries[0].kind == journal.START:
            job = self.jobs[int(entries[0].payload)]
            if job.id in self.histories or job.refused:
                raise Violation(ONCE, f"{job} starts a run, though it has one or was refused")
            self.histories[job.id] = self.latest[row.key, row.id] = RunHistory(job)
        run = self.latest[row.key, row.id]
        notices = list(filter(None, map(run.add_output, row.output)))
        for entry in entries:
            run.add_entry(entry, epoch)
        if row.state == COMPLETED and int(row.reply) != len(run.path):
            raise Violation(SENT, f"{run.job} has emitted more than {run.path}")
        if row.state == COMPLETED and not run.job.counted:
            raise Violation(STATE, f"{run.job} completes without changing its actor")
        return notices

    def check_end(self) -> None:
        """See `Ledger.check_end`."""
        super().check_end()
        for run in self.histories.values():
            if run.owed:
                raise Violation(LATE, f"{run.job} has no note of the end of {sorted(run.owed)}")
        for job in self.posted:
            is_excused = job.unknown or job.refused or job.dead or self.is_forced(job.key)
            if job.id not in self.histories and not is_excused:
                raise Violation(ONCE, f"{job} is lost")


class WorkflowIsland(ActorIsland):
    """An island that also checks stored runs, and signal and cancellation delivery."""

    ledger: WorkflowLedger

    def __init__(
        self,
        random: Random,
        ledger: WorkflowLedger,
        delay_ms: int,
        publish: Callable[[Event], None],
        note: Callable[[str], None] | None,
    ) -> None:
        def on_event(event: Event) -> None:
            if event.key == RUN_ENDED:
                self._ended.append(event.value)
            publish(event)

        self._ended: list[object] = []  # topics of the runs that the current commit ended
        self._pending: dict[tuple[int, int], tuple[RunRecord, Order]] = {}  # by slot and number
        self._cancelled: set[int] = set()  # run numbers
        self._signals: Counter[int] = Counter()  # accepted signals, by run number
        super().__init__(random, ledger, delay_ms, on_event, note)
        self.contents = None
        self.steps = StepLedger(self.ask)

    def runs(self) -> list[RunRecord]:
        """Return all runs in the store."""
        return list(map(parser_of(RunRecord), self.ask(Store.runs, list(STATES), maxsize, 100)))

    def notify(self, run: RunRecord, method: str) -> None:
        """Signal or cancel a run, using increasing signal values.

        Raises the same exceptions as `notify_run`.
        """
        order = Order(method, b"%06d" % self.replica.applied.entry if method == SIGNAL_RUN else b"")
        payload = order.payload and pickle.dumps(("go", order.payload), 5)
        if self.change(Store.notify_run, run.key, run.id, method, payload, False):
            self._expect(run, order)

    def _expect(self, run: RunRecord, order: Order) -> None:
        """Record that the store's newest message carries this order to a run."""
        (page,) = self.ask(Store.fetch, [("mail", slot_of(run.key), maxsize)])
        self._pending[slot_of(run.key), MailPage.parse(page).last_message or 0] = run, order
        if order.method == SIGNAL_RUN:
            self._signals[run.number] += 1
        else:
            self._cancelled.add(run.number)

    def check_signals(self, run: RunRecord) -> None:
        """Check a finished run's signals, once none are in flight."""
        history = self._history_of(run)
        received = history.received if history else []
        unread: Any = run.signals or 0
        accepted = self._signals[run.number]
        if len(set(received)) != len(received) or len(received) + unread != accepted:
            why = f"has accepted {accepted} signals, received {received}, and {unread} are unread"
            raise Violation(ACCOUNTED, f"the run {run.id} of {run.key} {why}")
        self.ledger.counts["unread signal"] += unread

    def pay(self, attempt: Attempt, job_id: int) -> None:
        """Make a step's call. Its key expires immediately unless the step holds it."""
        tag = attempt.step.tag if attempt.step.holds else ""
        holder = holder_of_run(GROUP_ID, attempt.actor.key, attempt.run_id) + tag
        key = with_holder(tag, holder)
        attempt.keys.append((PAYMENTS, key))
        payment = self._session.apply(with_key((PAYMENTS, "increment", (1,)), key, 1, b""))
        history = self.ledger.histories[job_id]
        step = history.steps[attempt.step.key]
        if step.payment not in (0, payment):
            raise Violation(LIFETIMES, f"{attempt.step.key} of {history.job} pays twice")
        self.ledger.counts["repeated call of a step"] += step.payment != 0
        step.payment = payment

    def check_keys(self) -> None:
        """Check that all keys expire once no run can continue or be retried."""
        replica = Replica()
        replica.restore(pickle.loads(pickle.dumps(self.replica.snapshot())))
        last = replica.applied
        stamp = self.clock.now + MAX_TTL_MS
        replica.apply(log.Entry(Position(1, last.entry + 1), last, stamp, encode_pass()))
        later: Any = replica.snapshot()
        if "keys" in later:
            raise Violation(LIFETIMES, "a key is held by a run that has ended")

    def has_orders(self, run: RunRecord) -> bool:
        """Return whether a signal or cancellation for this run is in flight."""
        return any(each.number == run.number for each, _ in self._pending.values())

    def awaits_cancellation(self, run: RunRecord) -> bool:
        """Return whether a cancellation for this run is in flight."""
        orders = [order for each, order in self._pending.values() if each.number == run.number]
        return any(order.method != SIGNAL_RUN for order in orders)

    def was_cancelled(self, run: RunRecord) -> bool:
        """Return whether the store has ever accepted a cancellation for this run."""
        return run.number in self._cancelled

    def check_commit(self, commit: Commit, accepted: list[int], runs: list[RunRow]) -> None:
        """See `ActorIsland.check_commit`."""
        super().check_commit(commit, accepted, runs)
        epochs = {each.slot: each.epoch for each in commit.slots if each.slot in accepted}
        rows = [row for row in runs if row.slot in epochs]
        due = [(notice,) for row in rows for notice in self._add_row(row, epochs[row.slot])]
        self.steps.check_checkpoints()
        sent = [m.arguments for m in commit.messages if m.target == NOTICES and m.slot in epochs]
        if sent != due:
            raise Violation(SENT, f"a commit sends {sent}, but its activations have sent {due}")
        ended, self._ended = self._ended, []
        for run in self.runs() if ended or runs else ():
            history = self._history_of(run)
            # The store appends signals that arrive after the run ends.
            is_open = run.state not in (COMPLETED, CANCELLED)
            if run.entries and is_open and (history is None or run.entries != history.entries):
                raise Violation(JOURNAL, f"{run} has other entries than were committed")
            if topic(run.key, run.id) in ended:
                self._check_ended(run)
        for attempt in commit.handled:
            place = attempt.slot, attempt.number
            if place in self._pending and attempt.slot in epochs and attempt.outcome != FAILED:
                run, order = self._pending.pop(place)
                history = self.ledger.latest.get((run.key, run.id))
                # If the run continued as new, the journal that recorded the order is gone.
                is_gone = any(row.state == CONTINUED and row.key == run.key for row in rows)
                if history is None or not (order in history.orders or is_gone):
                    raise Violation(SIGNALS, f"the run {run.id} of {run.key} never gets {order}")

    def check_operation(self, method: str, arguments: tuple[Any, ...]) -> None:
        """See `ActorIsland.check_operation`."""
        if method == wire_name(Store.claim_attempt):
            self.steps.claim(AttemptName._make(arguments[0]))
        elif method in (wire_name(Store.move_runs), wire_name(Store.retry_run)):
            for name in arguments[0] if method == wire_name(Store.move_runs) else [arguments]:
                if name in self.ledger.latest:
                    self.ledger.latest[name].may_move = True
        elif method == wire_name(Store.delete_run):
            self.steps.release(*arguments[:2])
        elif method == wire_name(Store.give_up_attempt):
            self.steps.give_up(AttemptName._make(arguments[0]))
        elif method == wire_name(Store.report_attempt):
            plain, _, number, output, checkpoint, outcome = arguments
            name = AttemptName._make(plain)
            history = self.ledger.latest[name.key, name.id]
            if self.steps.report(name, number, checkpoint, outcome):
                for packed in output:
                    history.add_output(packed)
            elif output and self._new_output(name.key, name.id):
                raise Violation(FENCED, f"the store takes the output of {name}")

    def _add_row(self, row: RunRow, epoch: int) -> list[int]:
        notices = self.ledger.add_row(row, epoch)
        self.steps.add_row(row, self.refused)
        for order in map(parser_of(StepOrder), row.orders):  # the store may void a step's output
            if order.action in (ASK, RESET) and self._new_output(row.key, row.id)[:1] == [
                order.payload
            ]:
                self.ledger.latest[row.key, row.id].add_output(order.payload)
        return notices

    def _new_output(self, key: str, id: str) -> list[bytes]:
        """Return the run's output rows that the ledger has not seen."""
        known = len(self.ledger.latest[key, id].output)
        try:
            return RunPage.parse(self.ask(Store.run_page, key, id, True, known)).rows
        except UnknownRun:
            return []

    def _history_of(self, run: RunRecord) -> RunHistory | None:
        """Return a run's history, or None if it has not started, even if its ID was reused."""
        history = self.ledger.latest.get((run.key, run.id))
        if history is not None and not history.number:
            history.number = run.number
        return history if history and history.number == run.number else None

    def _check_ended(self, run: RunRecord) -> None:
        self._pending = {
            place: (each, order)
            for place, (each, order) in self._pending.items()
            if each.number != run.number
        }
        if run.state not in ENDED:
            raise Violation(ONCE, f"{run} goes on after its end")
        is_wanted = run.number in self._cancelled or self.ledger.is_forced(run.key)
        if run.state == CANCELLED and not is_wanted:
            raise Violation(SIGNALS, f"nobody has cancelled {run}")
        if (history := self._history_of(run)) is not None:
            page = RunPage.parse(self.ask(Store.run_page, run.key, run.id, True, 0))
            if page.rows != history.output:
                raise Violation(OUTPUT, f"the store has other output of {run} than was committed")
        else:
            self.ledger.counts[f"queued run {run.state}"] += 1
