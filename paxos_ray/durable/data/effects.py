"""The timers and messages of methods, as both their contexts and their hosts see them."""

from __future__ import annotations

from hashlib import blake2b
from typing import NamedTuple

from paxos_ray.machines.operations import Operation


class TimerOrder(NamedTuple):
    """A method sets or cancels the timer `name`: see `actors.rows` for `action` and `time_ms`. A
    schedule has a packed `cron`."""

    name: str
    action: int
    time_ms: int = 0
    every_ms: int = 0
    method: str = ""
    payload: bytes = b""
    cron: bytes = b""

    @property
    def repeats(self) -> bool | str:
        """See `ActiveTimer`."""
        if not self.cron:
            return self.every_ms > 0
        call = repr((self.cron, self.method)).encode() + self.payload
        return blake2b(call, digest_size=12).hexdigest()


class ActiveTimer(NamedTuple):
    """A timer of an actor. Each time that its name is set, it gets a new `id`. For a schedule,
    `repeats` is a digest of its expression and its call: earlier releases read only two fields."""

    id: int
    repeats: bool | str


class FiredTimer(NamedTuple):
    """The timer that has added a message."""

    id: int
    name: str


class Outgoing(NamedTuple):
    """A message that a method sends: see `IslandServices.send`."""

    operation: Operation
    delay_ms: int
    size: int
