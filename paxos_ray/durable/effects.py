"""The timers and messages that a method adds to the commit of its turn."""

from __future__ import annotations

from typing import NamedTuple

from paxos_ray.machines.operations import Operation


class TimerOrder(NamedTuple):
    """A method sets or cancels the timer `name`: see `actors.rows` for `action` and `time_ms`."""

    name: str
    action: int
    time_ms: int = 0
    every_ms: int = 0
    method: str = ""
    payload: bytes = b""


class Outgoing(NamedTuple):
    """A message that a method sends: see `IslandServices.send`."""

    operation: Operation
    delay_ms: int
    size: int
