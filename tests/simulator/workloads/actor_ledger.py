"""Simulated durable actor methods, and checks on what they and their callers see.

Each run of a method has a number, which is also its reply and the actor's next state. A state
therefore identifies the entire history that led to it. Each run also sends its number to a counter.
These receipts show which runs in a commit *count* (take effect), and in what order.
"""

import pickle
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from random import Random
from typing import Final

from paxos_ray.durable.data.effects import Outgoing, TimerOrder
from paxos_ray.durable.data.protocol import CONFIRM_BYTES, DELETE, decode_reply, encode_error
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.machines.actors.calls import ChangeMethod, Store, change_of
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER
from paxos_ray.machines.actors.schema.rows import AFTER, AT, CANCEL, IDLE, Commit, RepliesRow
from paxos_ray.machines.actors.turns.mail import PUBLISHED_BYTES
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.replies import RESULT
from tests.simulator.world.monitor import Violation

GROUP: Final = "actors"
GROUP_ID: Final = "h"

RECEIPTS: Final = "receipts"
"""The names of the store and of the counter."""

WALL_OFFSET_MS: Final = 1_900_000_000_000

CALL, QUERY, MESSAGE, TIMER = "call", "query", "message", "timer"
"""The job kinds other than `DELETE` and `CANCEL_TURN`. Also used as method names."""

ONCE: Final = "exactly once"
ORDER: Final = "order of a sender"
STATE: Final = "one state"
ANSWERS: Final = "true answers"
QUERIES: Final = "linearizable"
MESSAGES: Final = "only committed messages"
TIMERS: Final = "timers"
"""The names of the checks."""


@dataclass(slots=True, eq=False)
class Job:
    """A call, query, deletion, message or timer."""

    id: int
    kind: str
    key: str
    sender: str
    failure_rate: float = 0.0
    kills: bool = False
    overtakes: bool = False  # does not have to wait for earlier jobs
    is_forced: bool = False  # a deletion that drops pending messages
    size: int = 0
    made_ms: int = 0  # creation time, if a program created the job
    due_ms: int = 0  # due time of a timer or a delayed message
    repeats: bool = False
    source: Run | None = None  # the run that sent the job
    first: Job | None = None  # the first job with its idempotency key, if it has one
    earlier: tuple[Job, ...] = ()  # jobs with the same sender and actor that had not counted yet
    passed: tuple[Job, ...] = ()  # the calls in `earlier` that were open when the job was stored
    since: int = 0  # the index in the actor's history at which the job was created, or counted
    reply: bytes | None = None  # the committed reply
    counted: bool = False
    key_used_by: Job | None = None
    overtaken_by: Job | None = None
    unknown: bool = False  # its sender was told that the outcome is unknown
    refused: bool = False
    dead: bool = False

    def __str__(self) -> str:
        return f"{self.kind} {self.id} of {self.sender} to {self.key}"

    @property
    def payload(self) -> bytes:
        """The job's arguments."""
        return b"%d" % self.id

    def operation(
        self, method: ChangeMethod[[str, str, bytes, int, int], int], delay_ms: int
    ) -> Operation:
        """Return the operation that sends the job as a message."""
        return change_of(GROUP, method, self.key, self.kind, self.payload, delay_ms, self.size)


@dataclass(slots=True, eq=False)
class Run:
    """One run of a method, with the state before it, and the state and timers after it."""

    job: Job
    before: int
    after: int
    timers: dict[str, Job]
    sent: list[Job] = field(default_factory=list)
    counted: bool = False


class Ledger:
    """Tracks all jobs and runs.

    While `lively` is true, methods raise exceptions and create more work.
    """

    def __init__(self, random: Random, keys: list[str], rates: dict[str, float]) -> None:
        self._random, self._keys, self._rates = random, keys, rates
        self.lively = True
        self.jobs: list[Job] = []
        self.runs: dict[int, Run] = {}
        self.receipts = 0
        """The counter's expected value."""
        self.counts: Counter[str] = Counter()
        self.history: dict[str, list[int]] = {key: [0] for key in keys}
        """Each actor's states so far. 0 means that the actor does not exist."""
        self.numbered: dict[tuple[str, int, int], Job] = {}
        """The calls by caller, slot and number."""
        self._open: defaultdict[tuple[str, str], list[Job]] = defaultdict(list)
        self._failing: dict[Job, None] = {}  # the messages that others may have to wait for

    def happens(self, event: str) -> bool:
        """Randomly decide whether an event happens now, based on its rate."""
        rate = self._rates.get(event)
        if rate and self.lively and self._random.random() < rate:
            self.counts[event] += 1
            return True
        return False

    def job(self, kind: str, key: str, sender: str, due_ms: int = 0) -> Job:
        """Create a job."""
        job = Job(len(self.jobs), kind, key, sender, due_ms=due_ms)
        job.size = PUBLISHED_BYTES + 1 if self.happens("large") else len(job.payload)
        if self.happens("raise"):
            job.failure_rate = 0.5 if kind == TIMER else self._random.choice((0.5, 1.0))
        self.jobs.append(job)
        return job

    def made(self, job: Job) -> None:
        """Record that a job was sent. It must not count before its sender's earlier jobs."""
        job.since = len(self.history[job.key]) - 1
        if not (job.due_ms or job.overtakes):
            line = self._open[job.sender, job.key]
            line[:] = job.earlier = tuple(earlier for earlier in line if not earlier.counted)
            if job.kind != QUERY:
                line.append(job)

    def note_passed(self, message: Job) -> None:
        """Record that a program knows its message is stored.

        The message must not count without the calls that the program still relies on.
        """
        calls = (job for job in message.earlier if job.kind != MESSAGE)
        message.passed = tuple(job for job in calls if not (job.unknown or job.refused))

    # -- the methods --------------------------------------------------------------------------

    def run(self, turn: Turn, now_ms: int, version: int) -> Outcome:
        """Run a turn's method."""
        job, before = self.jobs[int(turn.payload)], int(turn.actor.state or 0)
        timers = dict(self.runs[before].timers) if before else {}
        if job.source is not None and not job.source.counted:
            raise Violation(MESSAGES, f"{job} runs, but the turn that has sent it does not count")
        if now_ms < job.due_ms or (job.kind == TIMER and job not in timers.values()):
            raise Violation(TIMERS, f"{job} runs too early, or after it was cancelled")
        padding = bytes(CONFIRM_BYTES if job.size > PUBLISHED_BYTES else 0)
        if job.kind == QUERY:
            return Outcome(pickle.dumps(before, 5) + padding, is_query=True)
        number = len(self.runs) + 1
        run = self.runs[number] = Run(job, before, number, timers)
        if job.failure_rate and self._random.random() < job.failure_rate:
            if job.kind != CALL:
                self._failing[job] = None
            return Outcome(encode_error(InvalidArguments(f"run {number}")), f"run {number}")
        messages = [Outgoing((RECEIPTS, "increment", (number,)), 0, 0)]
        while len(run.sent) < 2 and self.happens("send"):
            delay_ms = self._random.randint(1, 200) if self.happens("delay") else 0
            key = self._random.choice(self._keys)
            message = self.job(MESSAGE, key, job.key, delay_ms and now_ms + delay_ms)
            message.source = run
            run.sent.append(message)
            delivery = message.operation(Store.deliver, delay_ms)
            messages.append(Outgoing(delivery, 0, message.size))
        orders = self._order_timers(run, turn, now_ms)
        if self.happens("delete itself"):
            run.after = 0
        state = b"%d" % number if run.after else b""
        return Outcome(pickle.dumps(number, 5) + padding, None, state, version, orders, messages)

    def _order_timers(self, run: Run, turn: Turn, now_ms: int) -> list[TimerOrder]:
        orders, random = [], self._random
        if turn.timer is not None and not run.job.repeats:
            del run.timers[turn.timer.name]
        elif turn.timer is not None and (not self.lively or random.random() < 0.4):
            del run.timers[turn.timer.name]
            orders.append(TimerOrder(turn.timer.name, CANCEL))
        if self.happens("cancel timer"):
            orders.append(TimerOrder(random.choice("ab"), CANCEL))
            run.timers.pop(orders[-1].name, None)
        if self.happens("set timer"):
            name, delay_ms = random.choice("ab"), random.choice((0, 5, 30, 200))
            timer = run.timers[name] = self.job(TIMER, run.job.key, "a timer", now_ms + delay_ms)
            timer.source, timer.repeats = run, random.random() < 0.25
            time = random.choice(((AFTER, delay_ms), (AT, WALL_OFFSET_MS + timer.due_ms)))
            orders.append(TimerOrder(name, *time, 40 * timer.repeats, TIMER, timer.payload))
        return orders

    # -- the checks ---------------------------------------------------------------------------

    def committed(self, commit: Commit, accepted: list[int], states: list[int]) -> None:
        """Check a commit. `states` holds every actor's state after the commit."""
        deletions = self._note_replies([row for row in commit.replies if row.slot in accepted])
        # A deletion runs no method, so its place among the runs of its commit is not known.
        deleted = [job.key for job in deletions]
        expired = [row.key for row in commit.timers if row.action == IDLE and row.slot in accepted]
        for sent in commit.messages:
            if sent.target == RECEIPTS and sent.slot in accepted:
                (number,) = sent.arguments
                self._count_run(number, deleted)
        for key, state in zip(self._keys, states, strict=True):
            history = self.history[key]
            if key in deleted:
                history += 0, (state and history[-1])
            if key in expired and not state:
                history.append(0)
            if state != history[-1]:
                raise Violation(STATE, f"the store has {state} for {key}, not {history[-1]}")
        for job in deletions:
            self._overtake(job)

    def _note_replies(self, rows: list[RepliesRow]) -> list[Job]:
        """Record a commit's replies and return its deletions."""
        deletions = []
        for slot, caller, _, numbers, replies in rows:
            for number, reply in zip(numbers, replies, strict=True):
                job = self.numbered.get((caller, slot, number))
                if job is None:
                    self.counts["receipt" if number == RECEIPT_NUMBER else "barrier"] += 1
                    continue
                if job.reply is not None and job.kind != QUERY:
                    raise Violation(ONCE, f"{job} is committed twice")
                job.reply = reply
                if job.kind == DELETE and decode_reply(reply).status is RESULT:
                    self._count(job)
                    deletions.append(job)
        return deletions

    def _count_run(self, number: int, deleted: list[str]) -> None:
        run = self.runs[number]
        job, history = run.job, self.history[run.job.key]
        if run.before != history[-1] and (run.before or job.key not in deleted):
            detail = f"run {number}, of {job}, has found the state {run.before}, not {history[-1]}"
            raise Violation(STATE, detail)
        history.append(run.after)
        run.counted = True
        self.receipts += number
        self._count(job)
        self._overtake(job)
        for message in run.sent:
            self.made(message)

    def _count(self, job: Job) -> None:
        if job.refused or (job.counted and not job.repeats) or (job.dead and not job.repeats):
            raise Violation(ONCE, f"{job} counts, though it has counted, is dead, or was refused")
        if job.first is not None and job.first.key_used_by is not None:
            raise Violation(ONCE, f"{job} has the idempotency key of {job.first.key_used_by}")
        if job.overtaken_by is not None and not job.unknown:
            raise Violation(ORDER, f"{job} counts after {job.overtaken_by}")
        for call in job.passed:
            if call.reply is None and not any(j.is_forced and j.key == job.key for j in self.jobs):
                raise Violation(ORDER, f"{job} counts without {call}")
        if job.first is not None:
            job.first.key_used_by = job
        job.counted, job.since = True, len(self.history[job.key]) - 1
        self._failing.pop(job, None)

    def _overtake(self, job: Job) -> None:
        """Mark the sender's earlier jobs as overtaken, so they must no longer count.

        As an exception, calls do not wait for messages while a message to their actor is failing.
        """
        paused = job.kind != MESSAGE and any(other.key == job.key for other in self._failing)
        for earlier in job.earlier:
            if not earlier.counted and not (paused and earlier.kind == MESSAGE):
                earlier.overtaken_by = job

    def died(self, payload: bytes) -> None:
        """Record that the message with these arguments became a dead letter."""
        job = self.jobs[int(payload)]
        if (job.counted or job.dead) and not job.repeats:
            raise Violation(ONCE, f"{job} is dead, though it has counted or was dead before")
        job.dead = True
        self._failing.pop(job, None)

    def answered(self, job: Job, encoded: bytes) -> None:
        """Check the reply that a caller received."""
        is_result = decode_reply(encoded).status is RESULT
        if job.kind == QUERY and is_result:
            calls = [call.since for call in job.earlier if call.counted and call.kind == CALL]
            since = (
                max([job.since, *calls]) if not any(j.unknown for j in job.earlier) else job.since
            )
            state, possible = pickle.loads(encoded), self.history[job.key][since:]
            if state not in possible:
                raise Violation(QUERIES, f"{job} returns {state}; the states were {possible}")
        elif job.kind != QUERY and encoded != job.reply:
            raise Violation(ANSWERS, f"{job} gets a reply that was not committed")
        elif job.kind == CALL and is_result:
            run = self.runs[pickle.loads(encoded)]
            if not run.counted or run.job is not (job.first.key_used_by if job.first else job):
                raise Violation(ANSWERS, f"{job} gets the result of a run that is not its own")
        elif not is_result:
            error = decode_reply(encoded).value[0]
            self.counts[f"{error} of a call that kills" if job.kills else error] += 1
            if job.counted:
                raise Violation(ANSWERS, f"{job} has counted, and fails with {error}")

    def check_end(self) -> None:
        """Check that no message or timer was lost, now that the store has none left."""
        forced = [job.key for job in self.jobs if job.is_forced]
        for job in (each for each in self.jobs if each.key not in forced):
            is_sent = job.source.counted if job.source else not (job.unknown or job.refused)
            if job.kind == MESSAGE and is_sent and not (job.counted or job.dead):
                raise Violation(ONCE, f"{job} is lost")
        for *_, state in self.history.values():
            for timer in self.runs[state].timers.values() if state else ():
                if timer.repeats or not (timer.dead or timer.key in forced):
                    raise Violation(TIMERS, f"{timer} is lost")


def keys_in_few_slots(slots: int, each: int) -> list[list[str]]:
    """Return `each` encoded keys per slot, in slots far enough apart to span hosts."""
    keys = [f"s{number}" for number in range(2_000)]
    return [[key for key in keys if slot_of(key) == 42 * n + 1][:each] for n in range(slots)]
