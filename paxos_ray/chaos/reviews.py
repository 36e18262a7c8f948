"""The workflow workload: a run reviews each large transfer before crediting it.

Each step attempt generates a random mark. Attempts and messages leave notes on the target account
with all the marks that their run has seen, so the checks can tell two attempts at the same step
apart.
"""

import asyncio
import secrets
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple

from paxos_ray.chaos import accounts
from paxos_ray.chaos.accounts import Account, Booking, Statement
from paxos_ray.chaos.checks import Check, abridged
from paxos_ray.chaos.random_calls import Transfer
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.workflows.api import step, workflow
from paxos_ray.durable.workflows.reports import RunStatus, RunStep
from paxos_ray.machines.classes.decorators import query
from paxos_ray.machines.context import context
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import TimedOut

LARGE_AMOUNT = 91
"""Transfers of at least this amount (one in ten) are reviewed."""

INSPECTIONS = 3

_WORK_S = 0.2  # long enough for each fault to hit some steps and timers
_ATTEMPTS = 100  # a fault can make the call in a step fail
_UNDER_WAY: Final = ("queued", "running", "waiting")

Marks = tuple[int, ...]


class Note(NamedTuple):
    """A record of something that the review of transfer `id` did."""

    id: str
    kind: Literal["attempt", "message", "approval"]
    marks: Marks


class ReviewedAccount(Account):
    """An account whose large transfers are reviewed.

    A review runs in an actor of the same group so that host faults hit it. The transfer ID serves
    as both the actor key and the run ID.
    """

    def __init__(self) -> None:
        super().__init__()
        self.notes: list[Note] = []

    def _send_credit(self, booking: Booking) -> None:
        here: Any = context()
        id, _, _, amount, _ = booking
        if amount < LARGE_AMOUNT:
            super()._send_credit(booking)
        else:
            here.actors[id].review.options(run_id=id).start(booking)

    @workflow
    async def review(self, booking: Booking) -> None:
        """Run steps, send messages, wait for a signal and a timer, then send the credit."""
        here: Any = context()
        id, _, key, _, _ = booking
        target, retried = here.actors[key], step.options(attempts=_ATTEMPTS, max_pause_s=2)
        marks: Marks = ()
        for _ in range(INSPECTIONS):
            marks = await retried(_inspect, target, id, marks)
            target.add_note.send(Note(id, "message", marks))
        await retried(target.approve, id, marks)
        await here.receive("approval")
        await asyncio.sleep(_WORK_S)
        target.credit.send(booking)

    def approve(self, id: str, marks: Marks) -> None:
        """Signal a review. This step must take effect exactly once, even if it is retried."""
        here: Any = context()
        self.notes.append(Note(id, "approval", marks))
        here.actors.run(id, id).signal("approval")

    def add_note(self, note: Note) -> None:
        """Store a note."""
        self.notes.append(note)

    @query
    def all_notes(self) -> list[Note]:
        """Return the notes for transfers to this account."""
        return self.notes


async def _inspect(target: Any, id: str, marks: Marks) -> Marks:
    marks = (*marks, secrets.randbits(48))
    await target.add_note.remote(Note(id, "attempt", marks))
    await asyncio.sleep(_WORK_S)
    return marks


def audit(group: Actors[Any], /, transfers: Iterable[Transfer], limit_s: float) -> list[Check]:
    """Wait for all runs to finish, then check them and the accounts. Raises `TimedOut`."""
    try:
        statements = accounts.read_at_rest(
            group, Deadline(limit_s), lambda: bool(group.runs(_UNDER_WAY, limit=1))
        )
    except TimedOut:
        if stuck := group.runs(_UNDER_WAY):
            return [runs_finished([run.id for run in stuck], stuck)]
        raise
    notes = defaultdict[str, list[Note]](list)
    for response in [group[key].all_notes.remote() for key in range(len(statements))]:
        for note in response.result(limit_s):
            notes[note.id].append(note)
    runs = list(_all_runs(group))
    completed = {run.id: notes[run.id] for run in runs if run.state == "completed"}
    return [
        *accounts.check(group, statements, transfers),
        runs_finished(_large_debits(statements), runs),
        steps_once(completed, lambda id: group.run(id, id).steps()),
        messages_once(completed),
    ]


def _all_runs(group: Actors[Any]) -> Iterator[RunStatus]:
    last = None
    while page := group.runs(after=last, limit=1_000):
        yield from page
        last = page[-1]


def _large_debits(statements: Iterable[Statement]) -> list[str]:
    debits = (debit for statement in statements for debit in statement.debits)
    return [id for id, _, _, amount, _ in debits if amount >= LARGE_AMOUNT]


def runs_finished(started: Iterable[str], runs: Sequence[RunStatus]) -> Check:
    """Check that every ID in `started` has a run and that all runs completed."""
    wrong = [f"run {id} is missing" for id in sorted({*started} - {run.id for run in runs})]
    wrong += [
        f"run {run.id} is {run.state}: {run.error or run.waits_for}"
        for run in runs
        if run.state != "completed"
    ]
    return Check("runs finished", f"{len(runs):,} runs of a workflow", abridged(wrong))


def steps_once(notes: dict[str, list[Note]], steps_of: Callable[[str], list[RunStep]]) -> Check:
    """Check that no step of a completed run restarted after its result was recorded.

    The order of the notes cannot show this, because a frozen host may resume its attempt at any
    time. Instead, the journal must list every attempt before the result.
    """
    wrong, repeated = [], 0
    for id, own in notes.items():
        attempts, approvals = _marks(own, "attempt"), _marks(own, "approval")
        if len(approvals) != 1:
            wrong.append(f"run {id} was approved {len(approvals)} times")
            continue
        results = _results(approvals[0])
        if not {*results} <= {*attempts} or any(m[:-1] not in [(), *results] for m in attempts):
            wrong.append(f"run {id} has the results {results}, but the attempts {attempts}")
        elif len(attempts) > INSPECTIONS:
            repeated += len(attempts) - INSPECTIONS
            wrong += [f"run {id}: {each}" for each in _unexplained(attempts, steps_of(id))]
    says = f"{len(notes) * (INSPECTIONS + 1):,} steps, and {repeated:,} repeated attempts"
    return Check("steps once", says, abridged(wrong))


def _unexplained(attempts: list[Marks], steps: list[RunStep]) -> Iterator[str]:
    counts = Counter(map(len, attempts))
    for number, recorded in enumerate(steps, 1):
        states = [attempt.state for attempt in recorded.attempts]
        if counts[number] > len(states) or "completed" in states[:-1]:
            yield f"step {number} ran {counts[number]} times, and its journal has {states}"


def messages_once(notes: dict[str, list[Note]]) -> Check:
    """Check the message that each completed run sent after each step.

    Each must have been delivered once, in order, and with the result that the run went on to use.
    """
    wrong = []
    for id, own in notes.items():
        delivered, sent = _marks(own, "message"), _results(max(_marks(own, "approval"), default=()))
        if delivered != sent:
            wrong.append(f"run {id} has sent {sent}, but {delivered} arrived")
    return Check("messages once", f"{len(notes) * INSPECTIONS:,} messages of runs", abridged(wrong))


def _marks(notes: list[Note], kind: str) -> list[Marks]:
    return [note.marks for note in notes if note.kind == kind]


def _results(last: Marks) -> list[Marks]:
    """Derive the results of all of a run's inspections from the last one's result."""
    return [last[: number + 1] for number in range(INSPECTIONS)]
