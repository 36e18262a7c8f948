"""Lets a run be replayed on the outcome of a migration that is not stored."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from copy import copy
from dataclasses import replace
from typing import Any

from paxos_ray.durable.host.slots import Actor, Outcome, Turn
from paxos_ray.durable.runtime.interfaces import WorkflowRunner
from paxos_ray.durable.runtime.storing import Instance
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest, StoredItem


def after_migration(runner: WorkflowRunner, migration: Outcome) -> WorkflowRunner:
    """A copy of a runner that finds the actor as this outcome would leave it."""

    def load(turn: Turn, instance: Instance) -> object:
        actor = Actor(turn.actor.key, turn.actor.slot, migration.state, migration.version)
        return runner.load(replace(turn, actor=actor), instance)

    def read_items(turn: Turn, request: PageRequest) -> ItemsPage:
        return with_changes(runner.read_items(turn, request), request.collection, migration)

    migrated: Any = copy(runner)
    migrated.load = load
    migrated.read_items = read_items
    return migrated  # type: ignore[no-any-return]


def with_changes(page: ItemsPage, collection: int, outcome: Outcome) -> ItemsPage:
    """A stored page of a collection, as this outcome would leave it."""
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
    """The part of sorted keys from `start` on and below `end`."""
    return slice(bisect_left(keys, start), bisect_left(keys, end))
