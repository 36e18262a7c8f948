"""Step checkpoints and detached step attempts. Part of `ActorRuns`.

The commit that starts a detached attempt creates its record. The record is kept until the attempt's
process is known to be gone, so it can outlive its run.
"""

from collections.abc import Iterator
from typing import Any

from paxos_ray.machines.actors.permits import ActorPermits
from paxos_ray.machines.actors.schema.limit_rows import PROCESSES
from paxos_ray.machines.actors.schema.rows import Number, Plain, fields_of, plain_row, unchecked
from paxos_ray.machines.actors.schema.step_rows import (
    ASK,
    ASKED,
    CLAIMED,
    CLEAR,
    DRAINED,
    DROP,
    END,
    ERASED,
    FENCED,
    FINISHED,
    LOST,
    REPLACE,
    RESET,
    SAVE,
    AttemptName,
    AttemptRecord,
    Callee,
    StepCallee,
    StepDeaths,
    StepOrder,
    StepProgress,
    digest_in,
)
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.table import span
from paxos_ray.machines.values.paged_snapshot import Fields


class ActorSteps:
    """A group's checkpoints and detached attempts.

    A step is identified by its actor key, run ID and tag. A detached attempt holds its permit for
    as long as its function may be running.
    """

    def __init__(self, tables: Tables, permits: ActorPermits) -> None:
        self._tables = tables
        self._permits = permits
        self._attempts = tables.attempts
        self._progress = tables.progress
        self._callees = tables.step_callees
        self._deaths = tables.step_deaths

    @property
    def attempt_count(self) -> int:
        """The number of attempts that have a record."""
        return len(self._attempts)

    def get(self, name: AttemptName) -> AttemptRecord | None:
        """Return an attempt's record, if any."""
        return self._attempts.get(tuple(name))

    def attempts(self, *prefix: str) -> Iterator[tuple[AttemptName, AttemptRecord]]:
        """Yield the detached attempts of the group, a run or a step."""
        for name, record in self._attempts.items(*span(*prefix)):
            yield AttemptName._make(name), record

    def without_node(self) -> tuple[int, Plain[AttemptName], Plain[AttemptRecord]] | None:
        """Summarize the attempts that need resources no node has.

        Returns their count and the oldest one's plain name and record, or None if there are none.
        """
        waiting = self._tables.attempts_without_node
        if not waiting:
            return None
        _, name = waiting.first()
        return len(waiting), unchecked(name), plain_row(self._attempts[name])

    def progress(self, key: str, id: str, tag: str) -> StepProgress:
        """Return a step's progress."""
        return self._progress.get((key, id, tag)) or StepProgress()

    def losses(self, key: str, id: str, tag: str) -> int:
        """Return how many of a step's processes have died in a row without progress."""
        return (self._deaths.get((key, id, tag)) or self.progress(key, id, tag)).losses

    def dying(self) -> tuple[int, str, str, Plain[StepDeaths]] | None:
        """Summarize the steps that keep dying and have made no progress since.

        Returns their count, followed by the actor key, run ID and plain `StepDeaths` of the step
        with the most deaths. Returns None if there are none.
        """
        rows = ((step, self._deaths[step]) for _, step in self._tables.dying_steps.items())
        found = [
            (step, deaths)
            for step, deaths in rows
            if deaths.digest == digest_in(self.progress(*step).checkpoint)
        ]
        if not found:
            return None
        (key, id, _), deaths = max(found, key=lambda each: each[1].losses)
        return len(found), key, id, plain_row(deaths)

    def callees(self, key: str, id: str, after: Fields) -> Iterator[tuple[Plain[StepCallee], bool]]:
        """Yield a run's `step_callees` keys that follow `after`.

        Each key is paired with whether its attempt was abandoned.
        """
        start, end = span(key, id)
        for row, _ in self._callees.items(after or start, end):
            if row != after:
                record = self._attempts.get(row[: len(AttemptName._fields)])
                yield unchecked(row), record is None or record.stop_ms != 0

    # -- for hosts ------------------------------------------------------------------------------

    def apply(self, key: str, id: str, order: StepOrder, now_ms: int) -> tuple[bytes, ...]:
        """Apply a committed step order and return the rows to add to the run's output."""
        name = AttemptName(key, id, order.tag, order.number)
        progress = self.progress(key, id, order.tag)
        if order.action == ASK:
            self._put(name, AttemptRecord(order.step, order.resources, order.grace_ms, now_ms))
            if progress.has_output and not progress.checkpoint:
                return self._reset(name, progress, order.payload)
        elif order.action == RESET:
            if not progress.checkpoint:
                return self._reset(name, progress, order.payload)
        elif order.action == SAVE:
            self._set_progress(name, StepProgress(order.payload))
        elif order.action == CLEAR:
            self._set_progress(name, StepProgress())
            self._callees.clear(*span(key, id, order.tag))
            self._deaths.pop(name[:3])
        elif order.action == END:
            self._deaths.pop(name[:3])
        elif order.action == DROP:
            self._put(name, None)
        elif (record := self.get(name)) is not None:
            self._stop(name, record._replace(is_replaced=order.action == REPLACE), now_ms)
        return ()

    def give_up(self, name: AttemptName, state: str, why: bytes, level: int) -> None:
        """Mark an attempt whose process is gone as lost, if it is still in `state`.

        An outcome that arrived first is therefore kept (rule "watched processes").
        """
        record = self.get(name)
        if record is None or record.state != state or state not in (ASKED, CLAIMED):
            return
        if record.stop_ms:
            self._put(name, None)
            return
        if record.shortage == DRAINED and level >= Feature.DRAINED_STEPS:
            why = f"its node {record.node} was drained".encode(errors="replace")
        elif level >= Feature.STEP_DEATHS:
            self._count_death(name[:3], record.step)
        else:
            progress = self.progress(name.key, name.id, name.tag)
            self._set_progress(name, progress._replace(losses=progress.losses + 1))
        self._put(name, record._replace(state=LOST, outcome=why))

    def forget(self, name: AttemptName) -> None:
        """Remove an attempt whose process is gone, if it was stopped."""
        record = self.get(name)
        if record is not None and record.stop_ms:
            self._put(name, None)

    def note_shortage(self, name: AttemptName, shortage: str, resources: str) -> None:
        """Record what an attempt's process is waiting for, unless it has already started."""
        record = self.get(name)
        if record is not None and record.state == ASKED:
            self._put(name, record._replace(shortage=shortage, resources=resources))

    def end_run(self, key: str, id: str, now_ms: int, keeps_checkpoints: bool) -> None:
        """Stop all of a run's attempts. A retryable run keeps its checkpoints and callees."""
        if self._callees and not keeps_checkpoints:
            self._callees.clear(*span(key, id))
        if not (self._attempts or self._progress or self._deaths):
            return
        for name, record in list(self.attempts(key, id)):
            self._stop(name, record, now_ms)
        for step, progress in list(self._progress.items(*span(key, id))):
            kept = progress._replace(losses=0)
            self._set_progress(step, kept if keeps_checkpoints else StepProgress())
        self._deaths.clear(*span(key, id))

    def drop_outcomes(self, *prefix: str) -> None:
        """Remove the finished attempts of a deleted actor or run.

        Other attempts hold their permits until their functions exit.
        """
        for name, record in list(self.attempts(*prefix)):
            if record.state == FINISHED:
                self._put(name, None)

    def note_erasure(self, key: str) -> None:
        """Tell the processes of an actor's stopped attempts that the actor was erased."""
        for name, record in list(self.attempts(key)):
            if record.state == CLAIMED and record.stop_ms and record.shortage != FENCED:
                self._put(name, record._replace(shortage=ERASED))

    # -- for processes --------------------------------------------------------------------------

    def claim(self, name: AttemptName, claimant: str, node: str, pid: int, now_ms: int) -> None:
        """Assign an attempt to a process unless it is too late (rule "claimed attempts")."""
        record = self.get(name)
        if record is not None and record.state == ASKED:
            claimed = record._replace(state=CLAIMED, claimant=claimant, since_ms=now_ms)
            self._put(name, claimed._replace(node=node, pid=pid, shortage=""))

    def note_drain(self, name: AttemptName, claimant: str) -> None:
        """Record that the claimant's node is draining, so its exit is not counted as a death."""
        record = self.get(name)
        if record is not None and (record.state, record.claimant) == (CLAIMED, claimant):
            if record.shortage not in (ERASED, FENCED):
                self._put(name, record._replace(shortage=DRAINED))

    def confirm_erasure(self, name: AttemptName) -> None:
        """Record that the attempt's process stores no more data."""
        record = self.get(name)
        if record is not None and record.shortage == ERASED:
            self._put(name, record._replace(shortage=FENCED))

    def note_callees(
        self,
        name: AttemptName,
        claimant: str,
        added: list[Plain[Callee]],
        ended: list[Plain[Callee]],
    ) -> None:
        """Record what the claimant is waiting for, even if the attempt was stopped."""
        record = self.get(name)
        if record is not None and (record.state, record.claimant) == (CLAIMED, claimant):
            for callee in added:
                self._callees.put((*name, *fields_of(callee)), Number(0))
            for callee in ended:
                self._callees.pop((*name, *fields_of(callee)))

    def report(
        self,
        name: AttemptName,
        claimant: str,
        number: int,
        has_output: bool,
        checkpoint: bytes,
        outcome: bytes,
    ) -> bool:
        """Apply report `number` if it is the claimant's next one (rule "fenced reports").

        For a stopped attempt, only the outcome is accepted. Returns whether the output and
        checkpoint were accepted too.
        """
        record = self.get(name)
        if record is None or (record.state, record.claimant) != (CLAIMED, claimant):
            return False
        if number != record.reports + 1:
            return False
        state = FINISHED if outcome else CLAIMED
        self._put(name, record._replace(reports=number, state=state, outcome=outcome))
        if record.stop_ms:
            return False
        progress = self.progress(name.key, name.id, name.tag)
        if checkpoint:
            progress = StepProgress(checkpoint)
        self._set_progress(name, progress._replace(has_output=progress.has_output or has_output))
        return True

    # -- records --------------------------------------------------------------------------------

    def _reset(self, name: AttemptName, progress: StepProgress, row: bytes) -> tuple[bytes]:
        self._set_progress(name, progress._replace(has_output=False))
        return (row,)

    def _stop(self, name: AttemptName, record: AttemptRecord, now_ms: int) -> None:
        if record.state in (ASKED, LOST):  # nothing is running or can start without a record
            self._put(name, None)
        elif not record.stop_ms:
            self._put(name, record._replace(stop_ms=now_ms + record.grace_ms))

    def _put(self, name: AttemptName, record: AttemptRecord | None) -> None:
        if record is None or record.state in (FINISHED, LOST):
            self._permits.give_back(PROCESSES, name.process)
        if record is None:
            self._attempts.pop(tuple(name))
        else:
            self._attempts.put(tuple(name), record)

    def _set_progress(self, name: tuple[Any, ...], progress: StepProgress) -> None:
        if any(progress):
            self._progress.put(name[:3], progress)
        else:
            self._progress.pop(name[:3])

    def _count_death(self, step: tuple[str, ...], step_key: str) -> None:
        """Count a process death, restarting the count if the step made progress.

        Only the checkpoints at consecutive deaths are compared, because a step that always starts
        over saves many different checkpoints without getting any further.
        """
        digest = digest_in(self.progress(*step).checkpoint)
        former = self._deaths.get(step) or StepDeaths(step_key, 0, digest)
        losses = former.losses + 1 if former.digest == digest else 1
        self._deaths.put(step, StepDeaths(step_key, losses, digest))
