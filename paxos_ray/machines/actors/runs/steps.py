"""The checkpoints of steps, and the attempts at detached steps: a part of `ActorRuns`.

The commit that begins such an attempt creates its record. The record stays until somebody has seen
that the attempt's process is gone, so it can outlive its run.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from paxos_ray.machines.actors.limits.queues import PROCESSES, ActorLimits
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.step_rows import (
    ALARMING_DEATHS,
    ASK,
    ASKED,
    CLAIMED,
    CLEAR,
    DRAINED,
    DROP,
    END,
    FINISHED,
    LOST,
    MISSING,
    REPLACE,
    RESET,
    SAVE,
    AttemptName,
    AttemptRecord,
    StepDeaths,
    StepOrder,
    StepProgress,
    digest_in,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.values.paged_snapshot import Fields, Frozen, load_rows

_RECORD_BYTES = 3 * ITEM_BYTES


class ActorSteps:
    """Those of one group. A step is named by its actor's key, its run's id and its tag. A
    detached attempt has its permit of the `limits` for as long as its function may run."""

    __slots__ = ("_attempts", "_deaths", "_limits", "_progress", "size_bytes")

    def __init__(self, limits: ActorLimits) -> None:
        self._limits = limits
        self._attempts: Pages[tuple[Any, ...], Fields] = Pages()  # `AttemptRecord` by `AttemptName`
        self._progress: Pages[tuple[str, ...], Fields] = Pages()  # `StepProgress` by step
        self._deaths: Pages[tuple[str, ...], Fields] = Pages()  # `StepDeaths` by step
        self.size_bytes = 0

    @property
    def attempt_count(self) -> int:
        """The number of attempts that have a record."""
        return len(self._attempts)

    def get(self, name: AttemptName) -> AttemptRecord | None:
        """The record of an attempt, if it has one."""
        fields = self._attempts.get(tuple(name))
        return None if fields is None else AttemptRecord._make(fields)

    def attempts(self, *prefix: str) -> Iterator[tuple[AttemptName, AttemptRecord]]:
        """Those of the group, of a run or of a step."""
        for name, fields in self._attempts.items(*_range_of(prefix)):
            yield AttemptName._make(name), AttemptRecord._make(fields)

    def without_node(self) -> tuple[int, Fields, Fields] | None:
        """How many attempts need resources that no node has, and the plain name and record of the
        oldest. None if there is none."""
        found = [
            (name, record)
            for name, record in self.attempts()
            if record.state == ASKED and record.shortage == MISSING
        ]
        if not found:
            return None
        name, record = min(found, key=lambda each: each[1].since_ms)
        return len(found), tuple(name), tuple(record)

    def progress(self, key: str, id: str, tag: str) -> StepProgress:
        """That of a step."""
        return StepProgress(*self._progress.get((key, id, tag), ()))

    def losses(self, key: str, id: str, tag: str) -> int:
        """How many processes of a step have died in a row without progress."""
        fields = self._deaths.get((key, id, tag))
        return StepDeaths._make(fields).losses if fields else self.progress(key, id, tag).losses

    def dying(self) -> tuple[int, str, str, Fields] | None:
        """How many steps keep dying and have made no progress since; and the actor's key, the run's
        id and the plain `StepDeaths` of the one with the most. None if there is none."""
        rows = ((step, StepDeaths._make(fields)) for step, fields in self._deaths.items())
        found = [
            (step, deaths)
            for step, deaths in rows
            if deaths.losses >= ALARMING_DEATHS
            and deaths.digest == digest_in(self.progress(*step).checkpoint)
        ]
        if not found:
            return None
        (key, id, _), deaths = max(found, key=lambda each: each[1].losses)
        return len(found), key, id, tuple(deaths)

    # -- for hosts ------------------------------------------------------------------------------

    def apply(self, key: str, id: str, order: StepOrder, now_ms: int) -> tuple[bytes, ...]:
        """Apply an order of a commit. Returns the rows that it adds to the run's output."""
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
            self._set_deaths(name[:3], None)
        elif order.action == END:
            self._set_deaths(name[:3], None)
        elif order.action == DROP:
            self._put(name, None)
        elif (record := self.get(name)) is not None:
            self._stop(name, record._replace(is_replaced=order.action == REPLACE), now_ms)
        return ()

    def give_up(self, name: AttemptName, state: str, why: bytes, level: int) -> None:
        """Lose an attempt whose process is gone, if it is still in this state: rule "watched
        processes". So an outcome that came first stays."""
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
        """Record what the process of an attempt waits for, unless it has begun meanwhile."""
        record = self.get(name)
        if record is not None and record.state == ASKED:
            self._put(name, record._replace(shortage=shortage, resources=resources))

    def end_run(self, key: str, id: str, now_ms: int, keeps_checkpoints: bool) -> None:
        """Stop all attempts of a run. One that can be retried keeps its checkpoints."""
        if not (self._attempts or self._progress or self._deaths):
            return
        for name, record in list(self.attempts(key, id)):
            self._stop(name, record, now_ms)
        for step, fields in list(self._progress.items(*_range_of((key, id)))):
            kept = StepProgress._make(fields)._replace(losses=0)
            self._set_progress(step, kept if keeps_checkpoints else StepProgress())
        for step, _ in list(self._deaths.items(*_range_of((key, id)))):
            self._set_deaths(step, None)

    # -- for processes --------------------------------------------------------------------------

    def claim(self, name: AttemptName, claimant: str, node: str, pid: int, now_ms: int) -> None:
        """Give an attempt to a process, unless that is too late: rule "claimed attempts"."""
        record = self.get(name)
        if record is not None and record.state == ASKED:
            claimed = record._replace(state=CLAIMED, claimant=claimant, since_ms=now_ms)
            self._put(name, claimed._replace(node=node, pid=pid, shortage=""))

    def note_drain(self, name: AttemptName, claimant: str) -> None:
        """The node of the attempt's own process is drained, so the end of that is no death."""
        record = self.get(name)
        if record is not None and (record.state, record.claimant) == (CLAIMED, claimant):
            self._put(name, record._replace(shortage=DRAINED))

    def report(
        self,
        name: AttemptName,
        claimant: str,
        number: int,
        has_output: bool,
        checkpoint: bytes,
        outcome: bytes,
    ) -> bool:
        """Apply the report with this `number`, if it is the next of the attempt's own process: rule
        "fenced reports". Of a stopped attempt, only the outcome counts. Returns whether its output
        and its checkpoint do."""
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
        if record.state in (ASKED, LOST):  # no function runs, and none can begin without a record
            self._put(name, None)
        elif not record.stop_ms:
            self._put(name, record._replace(stop_ms=now_ms + record.grace_ms))

    def _put(self, name: AttemptName, record: AttemptRecord | None) -> None:
        if (old := self.get(name)) is not None:
            self.size_bytes -= _RECORD_BYTES + len(old.outcome)
        if record is None or record.state in (FINISHED, LOST):
            self._limits.give_back(PROCESSES, name.process)
        if record is None:
            self._attempts.pop(tuple(name), None)
        else:
            self._attempts[tuple(name)] = tuple(record)
            self.size_bytes += _RECORD_BYTES + len(record.outcome)

    def _set_progress(self, name: tuple[Any, ...], progress: StepProgress) -> None:
        step = name[:3]
        if (old := self._progress.get(step)) is not None:
            self.size_bytes -= _RECORD_BYTES + len(StepProgress._make(old).checkpoint)
        if any(progress):
            self._progress[step] = tuple(progress)
            self.size_bytes += _RECORD_BYTES + len(progress.checkpoint)
        else:
            self._progress.pop(step, None)

    def _count_death(self, step: tuple[str, ...], step_key: str) -> None:
        """Only the checkpoints at two deaths are compared: a step that starts over each time saves
        many different ones, and gets no further."""
        digest = digest_in(self.progress(*step).checkpoint)
        former = StepDeaths._make(self._deaths.get(step) or (step_key, 0, digest))
        losses = former.losses + 1 if former.digest == digest else 1
        self._set_deaths(step, StepDeaths(step_key, losses, digest))

    def _set_deaths(self, step: tuple[str, ...], deaths: StepDeaths | None) -> None:
        if self._deaths.pop(step, None) is not None:
            self.size_bytes -= _RECORD_BYTES
        if deaths is not None:
            self._deaths[step] = tuple(deaths)
            self.size_bytes += _RECORD_BYTES

    # -- snapshots ------------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Its part of the store's snapshot. Those of earlier feature levels must not have one."""
        snapshot: dict[str, Any] = {}
        if self._attempts or self._progress:
            snapshot["steps"] = Frozen(self._attempts), Frozen(self._progress)
        if self._deaths:
            snapshot["step deaths"] = Frozen(self._deaths)
        return snapshot

    def load(self, snapshot: Any) -> None:
        """See `Standard.load`."""
        if "steps" in snapshot:
            attempts, progress = snapshot["steps"]
            self._attempts = load_rows(attempts, len(AttemptRecord._fields))
            self._progress = load_rows(progress, len(StepProgress._fields))
            payloads = [record.outcome for _, record in self.attempts()]
            payloads += [StepProgress._make(each).checkpoint for _, each in self._progress.items()]
            self.size_bytes = sum(_RECORD_BYTES + len(payload) for payload in payloads)
        if "step deaths" in snapshot:
            self._deaths = load_rows(snapshot["step deaths"], len(StepDeaths._fields))
            self.size_bytes += _RECORD_BYTES * len(self._deaths)

    def let_go(self) -> bool:
        """See `Pages.let_go`."""
        return self._attempts.let_go() or self._progress.let_go() or self._deaths.let_go()


def _range_of(prefix: tuple[str, ...]) -> tuple[Any, Any]:
    """The start and the end of the names that begin with these parts."""
    return (prefix, (*prefix[:-1], prefix[-1] + "\0")) if prefix else (None, None)
