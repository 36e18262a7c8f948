"""Begins and ends the attempts of a run in memory, and orders what the store keeps for their steps:
output, checkpoints, keys and processes. It is a part of `Execution`."""

from __future__ import annotations

from paxos_ray.durable.workflows.effects import Effects
from paxos_ray.durable.workflows.history import History
from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.durable.workflows.step_orders import order_to_begin, order_to_end
from paxos_ray.durable.workflows.steps import Attempt, DetachedCallees, Step
from paxos_ray.durable.workflows.undo_steps import UndoSteps
from paxos_ray.machines.actors.schema.holders import STEP
from paxos_ray.machines.actors.schema.item_rows import ITEM_BYTES
from paxos_ray.machines.actors.schema.step_rows import CLEAR, END, RESET, SAVE, StepOrder
from paxos_ray.machines.level import OLDEST_SERVED, Feature


class StepAttempts:
    """Begins and ends the attempts of a run. Its methods add to the `effects` of the present
    activation."""

    def __init__(self, undos: UndoSteps) -> None:
        self._undos = undos
        self._detached_callees: DetachedCallees | None = None
        self.level = OLDEST_SERVED
        """The island's feature level."""
        self.under_way = 0
        """The number of attempts that have no outcome yet."""
        self._with_output: set[str] = set()  # the steps whose last attempt has emitted something
        self._with_checkpoint: set[str] = set()  # those that have saved one in a host
        self._ever_detached: set[str] = set()  # see `History`
        self._may_have_processes = False  # of stopped attempts, which this host does not follow

    def restore(self, history: History, has_continued: bool) -> None:
        """A replay begins."""
        self._with_output = history.with_output
        self._with_checkpoint = history.with_checkpoint
        self._ever_detached = history.ever_detached
        self._may_have_processes = bool(history.ever_detached) or has_continued

    def begin(self, step: Step, effects: Effects) -> Attempt:
        """Have the host begin an attempt after the commit."""
        is_detached = step.options.detached
        self._reset_output(step, is_detached, effects)
        step.prepare_call()
        step.begun += 1
        attempt = self._add(step, effects)
        if is_detached:
            attempt.is_detached = True
            self._ever_detached.add(step.key)
            effects.order(order_to_begin(attempt))
        elif (
            step.key in self._ever_detached
            or (step.options.undo and self._may_have_processes)
            or any(attempt.awaited)
        ):
            attempt.follows_process = True
        return attempt

    def adopt(self, step: Step, effects: Effects) -> Attempt:
        """Have the host follow a detached attempt that was begun before the replay."""
        attempt = self._add(step, effects)
        attempt.is_detached = attempt.is_adopted = True
        return attempt

    def end(self, step: Step, effects: Effects) -> None:
        """End the attempt at a step, if one is under way."""
        if step.attempt is not None:
            self.under_way -= 1
            if step.attempt.is_detached:
                effects.order(order_to_end(step.attempt))
        step.attempt = None

    def emit(self, step: Step, payload: bytes, effects: Effects) -> bool:
        """Add to a step's output. Returns whether this is the first of its attempt."""
        effects.add_output(OutputRow(step.key, payload))
        is_first = step.key not in self._with_output
        self._with_output.add(step.key)
        return is_first

    def has_output(self, key: str) -> bool:
        """Whether followers have output of a step, apart from that of detached attempts."""
        return key in self._with_output

    def note_output(self, key: str, has_any: bool) -> None:
        """The method has replaced the output of a step."""
        if has_any:
            self._with_output.add(key)
        else:
            self._with_output.discard(key)

    def save(self, attempt: Attempt, payload: bytes, effects: Effects) -> bool:
        """Save a checkpoint. Returns whether this is the first of its step."""
        step = attempt.step
        effects.order(StepOrder(SAVE, step.tag, attempt.number, payload))
        effects.saved.append(attempt)
        is_first = step.key not in self._with_checkpoint
        self._with_checkpoint.add(step.key)
        return is_first

    def forget_deaths(self, step: Step, effects: Effects) -> None:
        """A step ends without a result. Its alarm must end, too, even if its run goes on."""
        if step.key in self._ever_detached:
            effects.order(StepOrder(END, step.tag))

    def let_go(self, step: Step, has_keys: bool, effects: Effects) -> None:
        """A step will not run again: rule "lifetimes"."""
        if has_keys and step.holds:
            effects.spent_keys.append((STEP, step.tag))
            effects.size += ITEM_BYTES
        if step.key in self._with_checkpoint or step.key in self._ever_detached:
            self._with_checkpoint.discard(step.key)
            self._ever_detached.discard(step.key)
            effects.order(StepOrder(CLEAR, step.tag))

    def _add(self, step: Step, effects: Effects) -> Attempt:
        step.attempt = Attempt(step, step.begun)
        if step.options.undo:
            step.attempt.awaited = self._undos.awaited()
            if self._ever_detached and self.level >= Feature.DETACHED_CALLEES:
                self._detached_callees = self._detached_callees or DetachedCallees()
                step.attempt.detached_callees = self._detached_callees
                step.attempt.awaited.append(self._detached_callees.open)
        effects.begin.append(step.attempt)
        self.under_way += 1
        return step.attempt

    def _reset_output(self, step: Step, is_detached: bool, effects: Effects) -> None:
        """A step without a checkpoint starts over, so its output is void. Only the store knows what
        its processes have emitted and saved."""
        has_output = step.key in self._with_output
        self._with_output.discard(step.key)
        if step.key in self._ever_detached:
            if has_output or not is_detached:
                effects.order(StepOrder(RESET, step.tag, payload=OutputRow(step.key).pack()))
        elif has_output and step.key not in self._with_checkpoint:
            effects.add_output(OutputRow(step.key))
