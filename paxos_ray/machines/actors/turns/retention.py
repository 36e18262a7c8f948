"""How long a group keeps its runs and its idle actors: a part of `ActorHosts`.

Deployments *declare* these times. From `Feature.KEPT_RETENTION` on:

1. A shorter time applies only when its deployment has *succeeded*: a host has joined with it, so
   that it cannot be rolled back. A longer time deletes nothing, and applies at once.
2. A time that is set without the class *overrides* the declared one, until a later deployment
   succeeds that declares another. So a program that restarts does not undo it, as with limits.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
    Override,
    RetentionSummary,
)
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.paged_snapshot import Fields


class Retention:
    """The times of a group, by their names. `deployments` has the current deployment by its
    version, and the one before it until the current one has succeeded."""

    __slots__ = ("_deleted", "_deployments", "_is_pending", "_overrides")

    def __init__(self, deployments: Mapping[int, Mapping[str, Any]]) -> None:
        self._deployments = deployments
        self._is_pending = False  # whether other times wait for the success of their deployment
        self._overrides: dict[str, Override] = {}
        self._deleted: dict[str, int] = {}

    def keep_s(self, name: str) -> float:
        """The time that applies now."""
        if self._is_pending:
            return max(self.of_deployments(name))
        return self._time_with(max(self._deployments), name)

    def of_deployments(self, name: str) -> list[float]:
        """The time that would apply with each of the deployments."""
        return [self._time_with(version, name) for version in self._deployments]

    def override(self, name: str, keep_s: float) -> None:
        """Set a time without a deployment."""
        self._overrides[name] = Override(keep_s, max(self._deployments))

    def note_deployments(self, context: Context) -> None:
        """A deployment was added or removed."""
        is_changed = any(map(self._is_declared_anew, DEFAULT_KEEP_S))
        self._is_pending = is_changed and context.level >= Feature.KEPT_RETENTION

    def note_success(self, version: int) -> None:
        """A deployment has succeeded, and the one before it is about to be removed."""
        for name in list(self._overrides):
            if self._ends_override(version, name):
                del self._overrides[name]

    def count_deletion(self, context: Context, name: str) -> None:
        """A run or an actor was deleted because this time was over."""
        if context.level >= Feature.KEPT_RETENTION:
            self._deleted[name] = self._deleted.get(name, 0) + 1

    def summary(self, has_served: bool) -> dict[str, Fields]:
        """A `RetentionSummary` for each time. Until a host `has_served` the group, its times are
        inherited only if they are longer than the defaults."""
        candidates = [*self._deployments.values(), *([] if has_served else [{}])]
        summaries = {}
        for name in DEFAULT_KEEP_S:
            summary = RetentionSummary(
                keep_s=self.keep_s(name),
                planned_s=self._time_with(max(self._deployments), name),
                inherited_s=max(candidates, key=partial(_declared_s, name)).get(name),
                deleted=self._deleted.get(name, 0),
            )
            summaries[name] = tuple(summary)
        return summaries

    def _time_with(self, version: int, name: str) -> float:
        if name in self._overrides and not self._ends_override(version, name):
            return self._overrides[name].keep_s
        return _declared_s(name, self._deployments[version])

    def _ends_override(self, version: int, name: str) -> bool:
        is_later = version > max(self._overrides[name].version, min(self._deployments))
        return is_later and self._is_declared_anew(name)

    def _is_declared_anew(self, name: str) -> bool:
        return len({each.get(name) for each in self._deployments.values()}) > 1

    def snapshot(self) -> dict[str, Any]:
        """The part of the store's head that describes the times of retention. There is none at
        earlier feature levels."""
        overrides = {name: tuple(each) for name, each in self._overrides.items()}
        part = self._is_pending, overrides, self._deleted.copy()
        return {"retention": part} if any(part) else {}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        self._is_pending, overrides, deleted = head.get("retention", (False, {}, {}))
        self._overrides = {name: Override._make(each) for name, each in overrides.items()}
        self._deleted = dict(deleted)


def _declared_s(name: str, deployment: Mapping[str, Any]) -> float:
    keep_s: float = deployment.get(name, DEFAULT_KEEP_S[name])
    return keep_s
