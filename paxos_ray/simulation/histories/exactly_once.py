"""Checks against the log that each operation was applied exactly once."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_ray.core.position import Position
from paxos_ray.machines.operations import Operation as Call

OperationId = tuple[Position, int]
"""A session and a sequence number in it, which together identify an operation."""


@dataclass(slots=True, eq=False)
class Attempt:
    """An operation that a client wants applied exactly once.

    `operation_ids` lists every ID it was sent under. If the outcome is unknown, `acknowledged` is
    False and `result` is meaningless.
    """

    client: str
    call: Call
    operation_ids: Sequence[OperationId]
    acknowledged: bool = False
    result: Any = None


class AppliedOperation(NamedTuple):
    """An operation that the log shows as applied, with its correct result and position."""

    call: Call
    result: Any
    position: Position


def find_violations(
    log: Mapping[OperationId, AppliedOperation], attempts: Sequence[Attempt]
) -> list[str]:
    """Compare the log with the clients' results. Returns a sentence for each violation.

    Each acknowledged operation must have been applied once, with the result that the client
    received; each operation with an unknown outcome, at most once; and no other operation at all.
    """
    violations: list[str] = []
    expected: dict[OperationId, Attempt] = {}
    for attempt in attempts:
        description = f"{attempt.client}: {attempt.call}"
        applications = [log[id] for id in attempt.operation_ids if id in log]
        violations += [
            f"{description} and {expected[operation_id].call} were both sent as "
            f"{_name(operation_id)}"
            for operation_id in attempt.operation_ids
            if expected.setdefault(operation_id, attempt) is not attempt
        ]
        if len(applications) > 1:
            positions = ", ".join(str(applied.position) for applied in applications)
            violations.append(f"{description} is applied {len(applications)} times, at {positions}")
        elif attempt.acknowledged and not applications:
            violations.append(f"{description} was acknowledged and is not applied")
        for applied in applications[:1]:
            if applied.call != attempt.call:
                violations.append(
                    f"{description} is in the log as {applied.call}, at {applied.position}"
                )
            elif attempt.acknowledged and applied.result != attempt.result:
                mismatch = f"returned {attempt.result!r} instead of {applied.result!r}"
                violations.append(f"{description}, at {applied.position}: {mismatch}")
    violations += [
        f"{applied.call} at {applied.position}, sent as {_name(operation_id)}, belongs to no client"
        for operation_id, applied in log.items()
        if operation_id not in expected
    ]
    return violations


def _name(operation_id: OperationId) -> str:
    return f"{operation_id[1]} of session {operation_id[0]}"
