"""Helpers for trying other code on a run without side effects (rule "fit comes first")."""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.interfaces import WorkflowClass, WorkflowRunner
from paxos_ray.durable.runtime.loaded_run import LoadedRun, timeout_suspended
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.workflows import journal
from paxos_ray.durable.workflows.client.request_names import describe_signal
from paxos_ray.durable.workflows.execution import Misfit
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest, StoredItem
from paxos_ray.machines.errors import format_error
from paxos_ray.machines.user_code.changed_classes import Mismatch

type _Waiting = tuple[
    str, Callable[[], object]
]  # the name of a value, and a function that loads it


def check_waiting_values(turn: Turn, history: History, loaded: LoadedRun, can_stay: bool) -> None:
    """Raise `Misfit` unless a replayed run can load the values it has not received yet.

    `can_stay` says whether the run can keep its earlier code. If not, only changed fields count.
    """
    signals = _waiting_signals(turn, loaded) if can_stay else ()
    for subject, load in chain(signals, _waiting_values(turn, history, loaded)):
        try:
            load()
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            if can_stay or isinstance(error, Mismatch):
                raise Misfit(f"{subject} cannot be loaded: {format_error(error)}") from None


def check_detached(history: History, earlier: Callable[[], WorkflowClass], new: LoadedRun) -> None:
    """Raise `Misfit` if a running detached step could return a value that `new` cannot load.

    The step is still running the code that `earlier` returns.
    """
    running = [key for key, each in history.unfinished.items() if each.is_detached]
    if not running:
        return
    try:
        layouts = earlier().layouts
    except Misfit:  # the run could not keep its earlier code either
        return
    for (module, name), layout in layouts.items():
        if new.runner.code.layouts.get((module, name)) != layout:
            raise Misfit(
                f"its detached step {journal.name_in(running[0])} still runs with the earlier "
                f"code, and the class {name} has changed since. Move it when that step has ended"
            )


def _waiting_signals(turn: Turn, loaded: LoadedRun) -> Iterator[_Waiting]:
    mail = [each.delivery.entry for each in (turn, *turn.delivery.signals)]
    for entry in (*loaded.execution.inbox.unread(), *mail):
        if entry is not None and entry.kind == journal.SIGNAL:
            yield f"its unread {describe_signal(entry.name)}", partial(loaded.workflow.load, entry)


def _waiting_values(turn: Turn, history: History, loaded: LoadedRun) -> Iterator[_Waiting]:
    load = loaded.workflow.load
    for step in loaded.execution.open_steps:
        name = step.target.name
        if step.key in history.late:
            yield f"the result of the step {name}", partial(load, history.late[step.key])
        if step.key in history.with_checkpoint or step.key in history.ever_detached:
            with timeout_suspended(turn):
                stored = loaded.runner.read_checkpoint(turn, step.tag)
            if stored is not None:
                load_value = loaded.runner.code.strictly().load_value
                yield f"the checkpoint of the step {name}", partial(load_value, *stored)


def after_migration(runner: WorkflowRunner, migration: Outcome) -> WorkflowRunner:
    """Return a copy of a runner that sees the actor as it would be after `migration`."""

    def load(turn: Turn, instance: Instance) -> object:
        actor = Actor(turn.actor.key, turn.actor.slot, migration.state, migration.version)
        actor.buffers = migration.buffers
        return runner.load(replace(turn, actor=actor), instance)

    def read_items(turn: Turn, request: PageRequest) -> ItemsPage:
        return with_changes(runner.read_items(turn, request), request.collection, migration)

    migrated: Any = copy(runner)
    migrated.load = load
    migrated.read_items = read_items
    return migrated  # type: ignore[no-any-return]


def with_changes(page: ItemsPage, collection: int, outcome: Outcome) -> ItemsPage:
    """Return a stored collection page with the outcome's changes applied."""
    items = dict(zip(page.keys, page.items, strict=True))
    for changes in outcome.items:
        if changes.collection == collection:
            for start, end in changes.removed:
                for key in page.keys[_between(page.keys, start, end)]:
                    items.pop(key, None)
            part = _between(changes.keys, page.start, page.end)
            for key, packed in zip(changes.keys[part], changes.items[part], strict=True):
                items[key] = StoredItem(outcome.version, packed)
    keys = sorted(items)
    return page._replace(keys=keys, items=[items[key] for key in keys])


def _between(keys: Sequence[str], start: str, end: str) -> slice:
    """Return the slice of sorted keys from `start` (inclusive) to `end` (exclusive)."""
    return slice(bisect_left(keys, start), bisect_left(keys, end))
