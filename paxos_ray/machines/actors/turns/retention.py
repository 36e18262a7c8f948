"""How long a group keeps its runs and idle actors. Part of `ActorHosts`.

Deployments *declare* these retention periods. Since `Feature.KEPT_RETENTION`:

1. A shorter period applies only once its deployment has *succeeded*, meaning that a host has joined
   with it and it can no longer be rolled back. A longer period deletes nothing, so it applies
   immediately.
2. A period that is set without the class *overrides* the declared one until a later deployment
   declares a different period and succeeds. As with limits, restarting a program does not undo the
   override.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any

from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
    Override,
    RetentionSummary,
)
from paxos_ray.machines.actors.schema.rows import Plain, plain_row
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature


class Retention:
    """A group's retention periods, by name.

    `deployments` is keyed by version. It contains the current deployment and, until that succeeds,
    the previous one.
    """

    def __init__(self, deployments: Mapping[int, Mapping[str, Any]]) -> None:
        self._deployments = deployments
        self._is_pending = False  # whether new periods are waiting for a deployment to succeed
        self._overrides: dict[str, Override] = {}
        self._deleted: dict[str, int] = {}

    def keep_s(self, name: str) -> float:
        """Return the period that applies now."""
        if self._is_pending:
            return max(self.of_deployments(name))
        return self._time_with(max(self._deployments), name)

    def of_deployments(self, name: str) -> list[float]:
        """Return the period that would apply under each deployment."""
        return [self._time_with(version, name) for version in self._deployments]

    def override(self, name: str, keep_s: float) -> None:
        """Set a period without deploying."""
        self._overrides[name] = Override(keep_s, max(self._deployments))

    def note_deployments(self, context: Context) -> None:
        """Update the pending state after a deployment is added or removed."""
        is_changed = any(map(self._declarations_differ, DEFAULT_KEEP_S))
        self._is_pending = is_changed and context.level >= Feature.KEPT_RETENTION

    def note_success(self, version: int) -> None:
        """Handle a successful deployment, just before the previous one is removed."""
        for name in list(self._overrides):
            if self._ends_override(version, name):
                del self._overrides[name]

    def count_deletion(self, context: Context, name: str) -> None:
        """Count a run or actor that was deleted because the named period elapsed."""
        if context.level >= Feature.KEPT_RETENTION:
            self._deleted[name] = self._deleted.get(name, 0) + 1

    def summary(self, has_served: bool) -> dict[str, Plain[RetentionSummary]]:
        """Return a `RetentionSummary` for each period.

        Until a host has served the group (`has_served`), periods are inherited only if they are
        longer than the defaults.
        """
        candidates = [*self._deployments.values(), *([] if has_served else [{}])]
        summaries = {}
        for name in DEFAULT_KEEP_S:
            summary = RetentionSummary(
                keep_s=self.keep_s(name),
                planned_s=self._time_with(max(self._deployments), name),
                inherited_s=max(candidates, key=partial(_declared_s, name)).get(name),
                deleted=self._deleted.get(name, 0),
            )
            summaries[name] = plain_row(summary)
        return summaries

    def _time_with(self, version: int, name: str) -> float:
        if name in self._overrides and not self._ends_override(version, name):
            return self._overrides[name].keep_s
        return _declared_s(name, self._deployments[version])

    def _ends_override(self, version: int, name: str) -> bool:
        is_later = version > max(self._overrides[name].version, min(self._deployments))
        return is_later and self._declarations_differ(name)

    def _declarations_differ(self, name: str) -> bool:
        return len({each.get(name) for each in self._deployments.values()}) > 1

    def snapshot(self) -> dict[str, Any]:
        """Return the retention state for the store's head; empty at earlier feature levels."""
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
