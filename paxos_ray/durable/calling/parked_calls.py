"""Keeps the calls that wait behind runs from taking all of a client's capacity.

Such a call can wait for days, and goes on when nothing waits for its result any more. If these
calls filled `Limits.client_bytes`, the process could not even send the signal that ends the run.
So they are *parked*: they count here instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from paxos_ray.client.flow_control import FlowControl
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.wire.errors import Overloaded

MAX_PARKED_LIMITS: Final = 4
"""The parked calls of a group take at most this many times the client's limit."""


class Gate(FlowControl):
    """Lets no call pass until `close` ends its control."""

    def __init__(self) -> None:
        super().__init__(limit=0)

    def _refusal(self, detail: str = "") -> Overloaded:
        return Overloaded(f"too many calls wait for runs, and this actor has one{detail}")


class ParkedCalls:
    """The parked calls of one client to one group. It is changed in the clients' event loop."""

    def __init__(self) -> None:
        self.gates: dict[str, Gate] = {}
        """By key, where further changes of an actor wait until its parked calls are answered. An
        actor has a gate only while all parked calls together exceed the client's limit."""
        self._weights: dict[str, dict[Call, int]] = {}  # by key
        self._bytes = 0

    def park(self, calls: Iterable[Call], flow_control: FlowControl) -> None:
        """Free the capacity that these calls take."""
        before = self._bytes
        for call in calls:
            response = call.response
            if response.weight and self._bytes < MAX_PARKED_LIMITS * flow_control.limit:
                self._weights.setdefault(call.key, {})[call] = response.weight
                self._bytes += response.weight
                response.weight = 0
                call.on_finished = partial(self._remove, call, flow_control.limit)
        if self._bytes >= flow_control.limit:
            for key in self._weights.keys() - self.gates.keys():
                self.gates[key] = Gate()
        flow_control.leave(self._bytes - before, calls=0)

    def _remove(self, call: Call, limit: int) -> None:
        call.on_finished = None
        weights = self._weights[call.key]
        self._bytes -= weights.pop(call)
        if not weights:
            del self._weights[call.key]
            if call.key in self.gates:
                self.gates.pop(call.key).close()
        while self.gates and self._bytes < limit:
            self.gates.popitem()[1].close()
