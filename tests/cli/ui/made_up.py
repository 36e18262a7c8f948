"""Statuses and events for the tests of the live page that need no Ray."""

import time
from types import SimpleNamespace
from typing import Any

from paxos_ray import CitizenStatus, IslandEvent, NodeStatus
from paxos_ray.island.status import CoordinatorStatus
from paxos_ray.wire.events import completed

NOW = time.time()


def status(*, silent: str = "", **seats: Any) -> Any:
    """The status of citizens with these seats, by default three voters. Each has its own node,
    which has its name. `silent` has the ids of those that do not answer."""
    seats = seats or {"a": "leader", "b": "majority", "c": "minority"}
    citizens = [CitizenStatus(id, seat, True, id not in silent, id) for id, seat in seats.items()]
    nodes = [
        NodeStatus(id, f"10.0.0.{number}", "", True, (id,), number == 1, False)
        for number, id in enumerate(seats, 1)
    ]
    return SimpleNamespace(
        health="healthy",
        health_reason="All is well.",
        citizens=citizens,
        leader=citizens[0],
        nodes=nodes,
        actors=(),
        alarms=(),
        underway=(),
        divergences=(),
        storage=None,
        waiting_messages=0,
        dead_messages=0,
        state_bytes=2_500,
        object_bytes={},
        quota_bytes=None,
        full=False,
        name="shop",
        coordinator=CoordinatorStatus(1, "a"),
        level=21,
        keeps_level=False,
        _is_stopped=False,
    )


def event(kind: str, text: str = "Text.", subject: str = "", **fields: Any) -> IslandEvent:
    """An event of release 0.7 from a few seconds ago, with the usual severity of its kind."""
    is_trouble = kind in ("silent", "died", "removed", "host_died", "alarm", "degraded")
    fields = {"time": NOW - 5, "severity": "warning" if is_trouble else "info", **fields}
    return completed(IslandEvent(kind=kind, text=text, subject=subject, node_id=subject, **fields))


def failover(**fields: Any) -> list[IslandEvent]:
    """The leader x dies, a is elected, and c replaces x."""
    return [
        event("silent", "The leader x stopped answering: its connection broke.", "x", **fields),
        event("elected", "No acknowledged write was lost.", "a", **fields),
        event("pause", "Writes paused for 41 ms, the longest wait.", pause_s=0.041, **fields),
        event("died", "The former leader x died: Ray said so.", "x", **fields),
        event("joined", subject="c", replaces="x", **fields),
        event("healthy", **fields),
    ]
