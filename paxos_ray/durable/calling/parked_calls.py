"""Prevents calls that wait behind runs from using up a client's capacity.

These calls can wait for days, and they remain pending even when nothing is waiting for their
results. If they filled `Limits.client_bytes`, the process could not even send the signal that ends
the run. They are therefore *parked*: they are accounted for here instead.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from paxos_ray.client.flow_control import FlowControl
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.wire.errors import Overloaded

MAX_PARKED_LIMITS: Final = 4
"""The maximum size of a group's parked calls, as a multiple of the client's limit."""


class Gate(FlowControl):
    """Flow control that blocks every call until `close` is called."""

    def __init__(self) -> None:
        super().__init__(limit=0)

    def _refusal(self, detail: str = "") -> Overloaded:
        return Overloaded(
            f"too many calls are waiting behind runs, and this actor has an open run{detail}"
        )


class ParkedCalls:
    """One client's parked calls to one group. Modified in the client event loop."""

    def __init__(self) -> None:
        self.gates: dict[str, Gate] = {}
        """The gates, by key, that hold an actor's new writes until its parked calls are answered.

        An actor has a gate only while the total size of the parked calls exceeds the client's
        limit.
        """
        self._weights: dict[str, dict[Call, int]] = {}  # keyed by key
        self._bytes = 0

    def park(self, calls: Iterable[Call], flow_control: FlowControl) -> None:
        """Release the flow control capacity that these calls use."""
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
