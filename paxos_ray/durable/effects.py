"""The timers and messages of methods, as both their contexts and their hosts see them."""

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


class FiredTimer(NamedTuple):
    """The timer that has added a message."""

    id: int
    name: str


class Outgoing(NamedTuple):
    """A message that a method sends: see `IslandServices.send`."""

    operation: Operation
    delay_ms: int
    size: int
