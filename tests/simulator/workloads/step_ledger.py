"""Checks for detached steps and checkpoints.

The checks track the journals, the step processes' operations, and what actually happened to those
processes.
"""

import pickle
from dataclasses import dataclass
from typing import Final, NamedTuple

from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.rows import parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    CONTINUED,
    ENDED,
    FAILED,
    RunRecord,
    RunRow,
)
from paxos_ray.machines.actors.schema.step_rows import (
    ASK,
    LOST,
    SAVE,
    AttemptName,
    AttemptView,
    StepOrder,
)
from tests.simulator.world.monitor import Violation

CLAIMS: Final = "an attempt runs once"
FENCED: Final = "only the present attempt reports"
OUTCOMES: Final = "a process commits its outcome"
WATCHED: Final = "a healthy step goes on"
ALONE: Final = "one process at a time"
CHECKPOINTS: Final = "checkpoints stay"
"""The names of the checks."""

_OUTCOMES: Final = journal.RESULT, journal.ERROR, journal.FAILED_ATTEMPT


class Checkpoint(NamedTuple):
    """A step's saved progress. A step's later checkpoints compare greater.

    Attributes:
        number: The attempt number.
        stages: How many stages of the work are done.
        step: The step's key.
        tokens: The tokens that those stages emitted.
    """

    number: int
    stages: int
    step: str
    tokens: tuple[int, ...]

    def pack(self) -> bytes:
        """Serialize the checkpoint for storage."""
        return pickle.dumps(tuple(self), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Checkpoint:
        """Reverse `pack`. Empty input gives a checkpoint that sorts before all others."""
        return cls._make(pickle.loads(packed)) if packed else cls(0, 0, "", ())


@dataclass(slots=True)
class DetachedHistory:
    """The history of one attempt at a detached step.

    `is_wanted` is true from the commit that starts the attempt until the commit that ends it.
    """

    step: str
    is_wanted: bool = True
    is_given_up: bool = False
    claimant: str = ""
    reports: int = 0
    has_outcome: bool = False  # in the store
    has_begun: bool = False  # its function was called
    has_returned: bool = False
    has_died: bool = False  # a fault killed a process with its name, or made Ray forget one


class StepLedger:
    """Tracks detached attempts and checkpoints. `ask` reads the store."""

    def __init__(self, ask: StoreReader) -> None:
        self._ask = ask
        self.attempts: dict[AttemptName, DetachedHistory] = {}
        # Both are keyed by actor key, run ID and step tag.
        self._latest: dict[tuple[str, ...], Checkpoint] = {}
        self._needed: dict[tuple[str, ...], None] = {}  # steps that can still use their checkpoint

    # -- the log ------------------------------------------------------------------------------

    def add_row(self, row: RunRow, refused: list[str]) -> None:
        """Check a commit row. `refused` names the processes that limits rejected."""
        orders = list(map(parser_of(StepOrder), row.orders))
        for order in orders:
            if order.action == SAVE:
                self._save((row.key, row.id, order.tag), order.payload)
        if not (orders or self.attempts or self._needed):
            return
        asked = (order for order in orders if order.action == ASK)
        for entry in map(Entry.unpack, row.entries if row.state != CONTINUED else ()):
            self._add_entry(row, entry)
            for order in (next(asked) for _ in entry.detached):
                name = AttemptName(row.key, row.id, order.tag, order.number)
                self.attempts[name] = DetachedHistory(order.step, name.process not in refused)
        if row.state in (*ENDED, CONTINUED):
            for attempt in self._wanted(row):
                attempt.is_wanted = False
            if row.state != FAILED:
                self.release(row.key, row.id)

    def release(self, key: str, id: str, step: str | None = None) -> None:
        """Record that a step (by default, every step of the run) will not run again."""
        for each in list(self._needed):
            if each[:2] == (key, id) and step in (None, self._latest[each].step):
                del self._needed[each]

    def check_checkpoints(self) -> None:
        """Check that the store has the latest checkpoint of each step that can run again."""
        for step in list(self._needed):
            stored = Checkpoint.unpack(self._ask(Store.last_checkpoint, *step))
            if stored == self._latest[step]:
                continue
            key, id, _ = step
            # A retry that is canceled before it starts ends its run without a row from a host.
            if parser_of(RunRecord)(self._ask(Store.run, key, id, False)).state == CANCELLED:
                del self._needed[step]
            else:
                raise Violation(CHECKPOINTS, f"the store has {stored}, not {self._latest[step]}")

    def claim(self, name: AttemptName) -> None:
        """Check the store after a claim."""
        attempt, view = self.attempts[name], self._view(name)
        if view is None or view.record.claimant == attempt.claimant:
            return
        if attempt.claimant or attempt.is_given_up or not attempt.is_wanted:
            raise Violation(CLAIMS, f"{view.record.claimant} claims {name}: {attempt}")
        attempt.claimant = view.record.claimant

    def report(self, name: AttemptName, number: int, checkpoint: bytes, outcome: bytes) -> bool:
        """Check the store after a report. Returns whether its output counts."""
        attempt = self.attempts[name]
        is_new = number > attempt.reports
        attempt.reports = max(attempt.reports, number)
        counts = is_new and attempt.is_wanted and not attempt.is_given_up
        if counts:
            attempt.has_outcome = bool(outcome)
            if checkpoint:
                self._save(name[:3], checkpoint)
            self.check_checkpoints()
            return True
        view = self._view(name)
        is_revived = attempt.is_given_up and view is not None and view.record.state != LOST
        stored = Checkpoint.unpack(self._ask(Store.last_checkpoint, *name[:3]))
        if is_revived or (stored.number and stored != self._latest.get(name[:3])):
            raise Violation(FENCED, f"the store takes the report {number} of {name}: {attempt}")
        return False

    def give_up(self, name: AttemptName) -> None:
        """Check the store after a host tried to abandon an attempt."""
        attempt, view = self.attempts[name], self._view(name)
        if view is None or view.record.state != LOST:
            return
        attempt.is_given_up = True
        if attempt.has_outcome or not attempt.has_died:
            check = OUTCOMES if attempt.has_returned and not attempt.has_outcome else WATCHED
            raise Violation(check, f"{name} is given up: {attempt}")

    # -- the functions of steps -----------------------------------------------------------------

    def begin(self, name: AttemptName) -> None:
        """Record that a process called its step function."""
        attempt = self.attempts[name]
        if attempt.has_begun or not attempt.claimant:
            raise Violation(CLAIMS, f"the function of {name} begins: {attempt}")
        attempt.has_begun = True

    def acknowledge(self, name: AttemptName, checkpoint: Checkpoint) -> None:
        """Check a checkpoint that a step function was told is durable."""
        if self._latest.get(name[:3], Checkpoint.unpack(b"")) < checkpoint:
            raise Violation(CHECKPOINTS, f"{checkpoint} is acknowledged, but was not stored")

    def _add_entry(self, row: RunRow, entry: Entry) -> None:
        if entry.kind == journal.RESULT:
            self.release(row.key, row.id, entry.name)
        for attempt in self._wanted(row):
            if entry.kind in _OUTCOMES and entry.name == attempt.step:
                if entry.is_lost and not attempt.is_given_up:
                    raise Violation(WATCHED, f"{attempt} is lost without having been given up")
                if not (
                    attempt.claimant or attempt.is_given_up or entry.is_restart or entry.number
                ):
                    raise Violation(WATCHED, f"{attempt} fails while it waits: {entry.error}")
                attempt.is_wanted = False
            elif attempt.step in entry.stopped:
                attempt.is_wanted = False
            elif attempt.step in entry.began:
                raise Violation(WATCHED, f"the step of {attempt} begins again")

    def _wanted(self, row: RunRow) -> list[DetachedHistory]:
        run = row.key, row.id
        return [each for name, each in self.attempts.items() if each.is_wanted and name[:2] == run]

    def _save(self, step: tuple[str, ...], packed: bytes) -> None:
        checkpoint = Checkpoint.unpack(packed)
        if checkpoint < self._latest.get(step, checkpoint):
            raise Violation(CHECKPOINTS, f"{checkpoint} replaces {self._latest[step]}")
        self._latest[step] = checkpoint
        self._needed[step] = None

    def _view(self, name: AttemptName) -> AttemptView | None:
        return AttemptView.parse(self._ask(Store.attempt, plain_row(name)))
