"""What the steps of a drawn workflow have really done, and the rules that this must obey."""

import asyncio
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from itertools import combinations, count
from math import inf
from typing import Any, NamedTuple

import paxos_ray
from paxos_ray import context
from paxos_ray.durable.workflows.reports import RunHistory, RunStep

ledgers: dict[str, Ledger] = {}
"""Actors are copied with their global variables, so they look their ledger up here."""


class Site(NamedTuple):
    """A step in the source of this `part`. Its first calls are `failures`. One that `is_slow` waits
    until it is released, and `pays` the bank "before" or "after" that, or does "only" pay. One that
    `asks` stops if it is cancelled. It must not overtake the steps that it `undoes`. One that
    `is_undo` must not overtake any other that the method has asked for before it."""

    part: str
    kind: str
    is_slow: bool = False
    failures: int = 0
    pays: str = ""
    asks: bool = False
    has_timeout: bool = False
    grace_s: int = 30
    undoes: tuple[str, ...] = ()
    is_undo: bool = False


class State(Enum):
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    INTERRUPTED = "interrupted"  # it has learnt of its cancellation


@dataclass(eq=False)
class Effect:
    """One call of a step's function. Its result or its error has the `token`."""

    label: str
    token: str
    call_id: str
    run_id: str
    run: str  # differs between two runs of one id
    step_id: str
    began_ms: int
    overtaken: list[Effect]  # those that it undoes, and that were running when it began
    ended_ms: int | None = None
    state: State = State.RUNNING
    is_recorded: bool = False  # `steps()` has shown its end
    may_be_lost: bool = False  # its host may have ended before that


class Ledger:
    """For a workflow with these `sites`, on an island with the clock `now_ms`."""

    def __init__(self, sites: Mapping[str, Site], now_ms: Callable[[], int]) -> None:
        self.sites = sites
        self.effects: list[Effect] = []
        self.gates = {label: Future[None]() for label, site in sites.items() if site.is_slow}
        self.restarted: set[str] = set()
        self.rewinds = 0
        """The number of retries with `from_step`."""
        self.ever_taken: set[int] = set()
        self.taken_at_end: list[int] | None = None
        """The signals that the method had taken when it ended."""
        self._now_ms = now_ms
        self._asked: dict[str, int] = {}  # the order in which the method has last asked for steps
        self._numbers = count()
        self._mistakes: list[str] = []
        self._lock = threading.Lock()

    # -- for steps ------------------------------------------------------------------------------

    def work(self, label: str) -> str:
        site = self.sites[label]
        with self._effect(label) as effect:
            if site.pays == "before":
                _pay(label)
            if site.is_slow:
                self.gates[label].result()
            if site.asks and context().is_cancelled:
                effect.state = State.INTERRUPTED
                return "a part of the work"
            if site.pays == "after":
                _pay(label)
            return self._result(effect)

    async def work_async(self, label: str) -> str:
        with self._effect(label) as effect:
            if self.sites[label].is_slow:
                await asyncio.shield(asyncio.wrap_future(self.gates[label]))
            return self._result(effect)

    @contextmanager
    def _effect(self, label: str) -> Iterator[Effect]:
        step: Any = context()
        run, step_id, *_ = step._invocation.id.split()
        with self._lock:
            overtaken = [each for each in self.unended() if self._must_wait(label, each.label)]
            token = f"{label} #{len(self.effects)}."
            ids = step.call_id, step.run_id, run, step_id
            effect = Effect(label, token, *ids, self._now_ms(), overtaken)
            self.effects.append(effect)
        try:
            yield effect
        finally:
            effect.ended_ms = self._now_ms()
            if effect.state is State.RUNNING:
                effect.state = State.INTERRUPTED

    def _must_wait(self, label: str, other: str) -> bool:
        site, other_site = self.sites[label], self.sites[other]
        if self._is_undo_of(label, other) and site.part == other_site.part:
            return self._asked.get(other, inf) < self._asked[label]
        return other in site.undoes

    def _is_undo_of(self, label: str, other: str) -> bool:
        return self.sites[label].is_undo and not self.sites[other].is_undo

    def _result(self, effect: Effect) -> str:
        if self._of(effect.label).index(effect) < self.sites[effect.label].failures:
            effect.state = State.FAILED
            raise PermissionError(effect.token)
        effect.state = State.COMPLETED
        return effect.token

    # -- for the method -------------------------------------------------------------------------

    @contextmanager
    def running(self, part: str, taken: list[int]) -> Iterator[None]:
        """Around the method, in each of its replays."""
        is_parent = context().key != part
        if is_parent:
            self.taken_at_end = None
        try:
            yield
        except Exception as error:
            self.check_error(error)
            raise
        finally:
            if is_parent and not _is_dropped():
                self.taken_at_end = taken

    def ask(self, label: str) -> None:
        if not _is_dropped():
            self._asked[label] = next(self._numbers)

    def take(self, taken: list[int], signals: Iterable[int]) -> None:
        if not _is_dropped():
            taken.extend(signals)
            self.ever_taken.update(taken)

    def check_result(self, label: str, result: str) -> None:
        if result.split()[0] != label:
            self._mistakes.append(f"the method has got {result!r} as the result of {label}")

    def check_error(self, error: BaseException | None) -> None:
        if isinstance(error, BaseExceptionGroup):
            for each in error.exceptions:
                self.check_error(each)
        elif isinstance(error, paxos_ray.TimedOut) and "was cancelled after" in str(error):
            pass
        elif isinstance(error, Exception) and not isinstance(error, PermissionError):
            self._mistakes.append(f"the method has got the error {error!r}")

    # -- for the test ---------------------------------------------------------------------------

    def unended(self) -> list[Effect]:
        return [each for each in self.effects if each.state is State.RUNNING]

    def hanging(self) -> list[str]:
        """The steps that are not released yet."""
        return [label for label, gate in self.gates.items() if not gate.done()]

    def release(self, label: str) -> None:
        self.gates[label].set_result(None)

    def note_lost_hosts(self) -> None:
        for effect in self.effects:
            effect.may_be_lost |= not effect.is_recorded

    def compare(self, histories: Iterable[RunHistory]) -> None:
        """Assert that the steps of these runs show all that has ended."""
        ended = [each for each in self.effects if each.state is not State.RUNNING]
        for history in histories:
            own = [each for each in ended if each.run_id == history.status.id]
            for start in (event for event in history.events if event.kind == "start"):
                (part,), _ = start.value
                self._compare_steps(history, [each for each in own if self._part(each) == part])
        for effect in ended:
            effect.is_recorded = True

    def _compare_steps(self, history: RunHistory, effects: list[Effect]) -> None:
        unlisted = set(effects)
        for step in history.steps:
            own = [each for each in effects if each.step_id == step.id]
            unlisted -= set(own)
            if history.status.has_ended:
                assert step.state != "running", f"{step.id} runs after the end of its run"
            site = self.sites.get(step.name)
            if site is None or site.kind not in ("call", "child"):
                self._compare_step(step, own)
        assert not unlisted, f"steps() lacks {unlisted}"

    def _compare_step(self, step: RunStep, effects: list[Effect]) -> None:
        both = f"steps() has {step}, the ledger {effects}"
        assert len(effects) <= len(step.attempts), f"an attempt is missing: {both}"
        completed = [each for each in effects if each.state is State.COMPLETED]
        listed = sum(attempt.state == "completed" for attempt in step.attempts)
        assert listed <= len(completed), f"an attempt has not completed: {both}"
        assert listed >= sum(map(self._must_be_shown, completed)), f"a result is missing: {both}"
        if step.state == "completed":
            assert step.result in [each.token for each in completed], f"a wrong result: {both}"
        errors = [attempt.error for attempt in step.attempts if attempt.error]
        for effect in filter(self._must_be_shown, effects):
            if effect.state is State.FAILED:
                assert any(effect.token in each for each in errors), f"an error is missing: {both}"
        for error in errors:
            causes = ("PermissionError", "was cancelled after", "it was restarted")
            assert any(cause in error for cause in causes), f"a false failure: {both}"

    def check_effects(self) -> None:
        """Assert that nothing was done twice, or out of order."""
        assert not self._mistakes, self._mistakes[0]
        for effect in self.effects:
            for other in effect.overtaken:
                is_excused = other.may_be_lost or other.label in self.restarted
                is_abandoned = effect.began_ms - other.began_ms >= self._grace_ms(other)
                if self._is_undo_of(effect.label, other.label):  # no grace ends its wait
                    is_excused = other.may_be_lost or effect.label in self.restarted
                    is_abandoned = False
                assert is_excused or is_abandoned, f"{effect.token} has overtaken {other.token}"
        for first, second in combinations(self.effects, 2):
            if first.call_id == second.call_id and self._is_final(first):
                raise AssertionError(f"{second.token} has repeated {first.token}")
        if not self.rewinds:
            runs = {(self._part(each), each.run) for each in self.effects}
            for part, times in Counter(part for part, _ in runs).items():
                assert times == 1, f"{part} has run {times} times"

    def check_payments(self, payments: list[str], steps: Iterable[RunStep]) -> None:
        """Assert that the bank has each payment once."""
        for label, times in Counter(payments).items():
            assert times <= 1 + self.rewinds, f"{label} was paid {times} times"
        made = {each.label for each in self.effects if each.state is State.COMPLETED}
        made |= {step.name for step in steps if step.state == "completed"}
        for label, site in self.sites.items():
            assert not site.pays or label not in made or label in payments, f"{label} is not paid"

    def _must_be_shown(self, effect: Effect) -> bool:
        """The thread of a cancelled coroutine has nobody to give its outcome to."""
        return not effect.may_be_lost and self.sites[effect.label].kind != "to_thread"

    def _is_final(self, effect: Effect) -> bool:
        """Whether no attempt may follow this one."""
        if effect.state is not State.COMPLETED or effect.ended_ms is None:
            return False
        is_replaced = self.sites[effect.label].has_timeout or effect.label in self.restarted
        may_be_abandoned = effect.ended_ms - effect.began_ms >= self._grace_ms(effect)
        return self._must_be_shown(effect) and not (is_replaced or may_be_abandoned)

    def _grace_ms(self, effect: Effect) -> int:
        return 1000 * self.sites[effect.label].grace_s

    def _part(self, effect: Effect) -> str:
        return self.sites[effect.label].part

    def _of(self, label: str) -> list[Effect]:
        return [each for each in self.effects if each.label == label]


def _pay(label: str) -> None:
    context().island.actors("others")["bank"].pay(label)


def _is_dropped() -> bool:
    """Whether the method only runs because its host drops it from memory."""
    run: Any = context()
    return run._execution.is_closed
