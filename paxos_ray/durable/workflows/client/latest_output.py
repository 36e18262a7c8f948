"""Finds the latest valid value in the tail of a run's output."""

import pickle
from contextlib import suppress
from typing import Any

from paxos_ray.durable.data.deployment_fields import Layouts
from paxos_ray.durable.inspection import StoredObject, load_without_code
from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.machines.actors.schema.run_rows import OutputEnd


def latest_output(end: OutputEnd, deployment: Layouts | None) -> Any:
    """See `RunStatus.latest_output`."""
    if isinstance(end, int):
        return _large_value(end)
    reset_steps = set()
    for packed in reversed(end):
        row = OutputRow._make(pickle.loads(packed))
        if not row.payload:
            reset_steps.add(row.step)
        elif row.step not in reset_steps:
            return _value(row.payload, deployment)
    return None


def _value(payload: bytes, deployment: Layouts | None) -> Any:
    with suppress(Exception):  # one bad pickle must not hide the status
        (value,), _ = load_without_code(payload, deployment)
        return value
    return None


def _large_value(size: int) -> StoredObject:
    """Return a placeholder for large output, in the same form as a large step result."""
    value = StoredObject()
    value.class_name = "LargeValue"
    value.fields = {"size": size}
    value.values = []
    return value
