"""The client side of retention periods. See `machines.actors.turns.retention` for the rules."""

import logging
from collections.abc import Mapping
from typing import Any, cast

from paxos_ray.durable.data.deployment_fields import Deployment
from paxos_ray.machines.actors.schema.answers import Summary, retention_in
from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
)

log = logging.getLogger("paxos_ray")


def with_inherited_times(new: Deployment, summary: Summary, given: Mapping[str, Any]) -> Deployment:
    """Return `new` without the shorter periods set by a deployment that never succeeded."""
    fields: dict[str, Any] = dict(new)
    for name, time in retention_in(summary).items():
        if name in given:
            continue
        if time.inherited_s is None:
            fields.pop(name, None)
        else:
            fields[name] = time.inherited_s
    return cast(Deployment, fields)


def warn_of_shorter_times(group: str, summary: Summary, given: Mapping[str, Any]) -> None:
    """Warn if a group deletes data sooner than the `given` settings or their defaults imply."""
    shorter = [
        f"{name}={time.planned_s}"
        for name, time in retention_in(summary).items()
        if time.planned_s < given.get(name, DEFAULT_KEEP_S[name])
    ]
    if shorter:
        log.warning(
            "the actors %r still delete data after %s, which was set earlier and which this "
            "program does not pass. Pass the same value to confirm it. To stop deleting, pass "
            "math.inf to island.actors without the class",
            group,
            ", ".join(shorter),
        )
