"""Holds back a loaded run's undo steps until earlier steps end. Part of `Execution`.

This is half of the rule "undo waits". `StoppedAttempts` implements the other half.
"""

from collections.abc import Mapping
from contextlib import suppress
from itertools import starmap, takewhile
from typing import Any

from paxos_ray.durable.calling.context_base import context_id, id_of_call
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.workflows.client.request_names import request_key
from paxos_ray.durable.workflows.journal import VERSION
from paxos_ray.durable.workflows.replay.step_identity import objects_in
from paxos_ray.durable.workflows.run import Run
from paxos_ray.durable.workflows.steps import Attempt, Callees, ForeignCallees, Step, WatchedWork
from paxos_ray.handles.idempotency import DEFAULT_TTL_MS, IdempotencyKey
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.retention_rows import with_holder
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.context import current_context
from paxos_ray.wire.errors import PaxosError


class UndoSteps:
    """A run's undo steps.

    `open_steps` holds the steps that the method is waiting for, by key, in call order.
    """

    def __init__(self, open_steps: dict[str, Step]) -> None:
        self._open_steps = open_steps
        self.waiting: dict[str, Step] = {}
        """The undo steps that cannot start yet, by key."""
        self.open: dict[str, Step] = {}
        """All undo steps without an outcome, by key."""
        self.callees: dict[str, list[Callees]] = {}
        """The callees of attempts that ended without a result, by step."""
        self.foreign_callees: dict[str, list[ForeignCallees]] = {}
        """The callees on other islands of attempts that ended without a result, by step."""
        self.watched = WatchedWork()
        self.unrecorded: list[tuple[str, ...]] = []
        """The callees to record in the next `Entry.callees`."""

    def restore(self, recorded: Mapping[str, list[list[str]]], dropped: list[list[str]]) -> None:
        """See `History.callees` and `History.dropped_callees`."""
        self.watched.drop({each: each for each in starmap(Callee, dropped)})
        for key, rows in recorded.items():
            self.callees[key] = [{each: each for each in starmap(Callee, rows)}]

    def give_up(self, attempt: Attempt) -> None:
        """Record the callees of an attempt that is ending without a result.

        The attempt can gain more callees until it is stopped.
        """
        step = attempt.step
        if step.options.undo:
            return
        if not attempt.has_had_callees and step.target.is_repeatable:
            _add_only_callee(attempt)
        if attempt.has_had_callees or attempt.is_detached:
            self.watched.searches_wanted += 1
        self.foreign_callees.setdefault(step.key, []).append(attempt.foreign_callees)
        self.callees.setdefault(step.key, []).append(attempt.callees)
        callees = dict.fromkeys(attempt.callees.copy().values())
        self.unrecorded += [(step.key, *each) for each in callees]

    def forget(self, attempt: Attempt, rows: tuple[tuple[str, ...], ...]) -> None:
        """Drop the callees of a step that has a result, whose `Entry.callees` are `rows`."""
        key = attempt.step.key
        recorded: Callees = {each: each for each in (Callee(*callee) for _, *callee in rows)}
        for callees in (*self.callees.pop(key, ()), attempt.callees, recorded):
            self.watched.drop(callees.copy())
        self.unrecorded += rows
        self.foreign_callees.pop(key, None)

    def delays(self, undo: Step) -> bool:
        """Return whether an undo step starting now must wait for any callee."""
        callees = (each for callees in self.awaited() for each in callees.copy().values())
        watches = not (self.watched.is_empty or undo.has_watched or undo.cancels_run)
        return watches or not all(map(undo.skips, callees))

    def unawaited(self) -> list[ForeignCallees]:
        """Return the callees that an undo step starting now may overtake."""
        return [each for attempts in self.foreign_callees.values() for each in attempts]

    def awaited(self) -> list[Callees]:
        """Return the callees that an undo step starting now must wait for."""
        return [each for attempts in self.callees.values() for each in attempts if each]

    def add(self, undo: Step) -> None:
        """Add an undo step that the method just called."""
        self.waiting[undo.key] = self.open[undo.key] = undo
        function: Any = getattr(undo.call, "func", None)
        if getattr(function, "__func__", None) in (Run.cancel, Run.cancel_async):
            undo.cancels_run = True
            undo.exempt = frozenset([_callee_for(function.__self__)])
            self.watched.add(_callee_for(function.__self__))
        for step in reversed(self._open_steps.values()):
            if step.is_before_undo:  # all earlier steps are marked too
                break
            step.is_before_undo = True

    def remove(self, key: str) -> None:
        """Remove an undo step that has an outcome or was cancelled."""
        self.waiting.pop(key, None)
        del self.open[key]

    def take_ready(self) -> list[Step]:
        """Remove and return the undo steps that no longer need to wait."""
        first = takewhile(lambda step: step.options.undo, self._open_steps.values())
        return [self.waiting.pop(step.key) for step in first if step.key in self.waiting]

    def describe(self) -> str:
        """Return a clause about undo steps to append to a description of the other steps."""
        first = next(iter(self.waiting.values()), None)
        if first is not None:
            return f", before the undo {first.target.name}"
        for undo in self.open.values():
            if undo.attempt is not None and (callee := undo.attempt.awaited_callee):
                return f", where the undo {undo.target.name} follows {callee}{undo.attempt.advice}"
        return ""


def runs_passed_to(step: Step) -> frozenset[Callee]:
    """Return the runs in a step's arguments, including those in collections and records."""
    with suppress(Exception):  # the arguments of a step with a key have not been read before
        objects = objects_in(step.call, VERSION)
        return frozenset(_callee_for(each) for each in objects if isinstance(each, Run))
    return frozenset()


def _callee_for(run: Run[Any]) -> Callee:
    return Callee(run.group, encode_key(run.key), run.id)


def _add_only_callee(attempt: Attempt) -> None:
    """Record the callee of a step that consists of a single wait or call.

    The attempt may be about to make the call, or a lost attempt may already have made it.
    """
    step = attempt.step
    function: Any = getattr(step.call, "func", step.call)
    owner = getattr(function, "__self__", function)
    if (callee := _only_callee(step, function, owner)) is None:
        return
    island = owner._client.island_id  # noqa: SLF001 - not for users
    if step.variables[current_context]._group.is_own[island]:  # noqa: SLF001 - internal API
        attempt.callees[callee] = callee
    else:
        attempt.foreign_callees[island, callee] = island


def _only_callee(step: Step, function: Any, owner: Any) -> Callee | None:
    """Return what a step waits for if it calls `function`, which belongs to the handle `owner`."""
    if isinstance(owner, Run):
        run = _callee_for(owner)
        is_request = getattr(function, "__func__", None) in (Run.ask, Run.ask_async)
        return _only_request(step, run) if is_request else run
    with suppress(PaxosError):
        if step.target.actor and function is owner and not owner._is_query:  # noqa: SLF001
            return Callee(owner._object, step.target.actor)  # noqa: SLF001 - not for users
    return None


def _only_request(step: Step, run: Callee) -> Callee | None:
    """Return the callee of a step that only asks `run`, with the key that its attempts use."""
    given = getattr(step.call, "keywords", {}).get("idempotency_key")
    if isinstance(given, str):
        key = request_key(RunName(*run), IdempotencyKey(given, DEFAULT_TTL_MS))
    elif step.options.idempotency_keys:
        context = step.variables[current_context]
        id = id_of_call(context_id(step.invocation_id(context.call_id)), subject="", count=1)
        holder = context._holder_on(context._group.island_id)  # noqa: SLF001 - internal API
        own = IdempotencyKey(with_holder(id, holder and holder + step.tag), DEFAULT_TTL_MS)
        key = request_key(RunName(*run), own, step.refusals)
    else:
        return None  # each attempt generates a random key
    return run.with_request(key.key)
