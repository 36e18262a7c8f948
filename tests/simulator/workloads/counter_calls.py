"""Random counter calls."""

from random import Random
from typing import Any

from paxos_ray.machines.operations import Operation
from paxos_ray.simulation.histories.history import random_counter_write
from tests.simulator.workloads.models import UNKNOWN_OBJECT


class CounterCalls:
    """The `CallGenerator` for a client that uses a given number of counters."""

    def __init__(self, counters: int, random: Random) -> None:
        self._counters = counters
        self._random = random
        self._last_seen = 0  # the last value of any counter

    def begin_session(self) -> list[Operation]:
        """Return no writes, since the first write creates a counter."""
        return []

    def next_write(self) -> Operation:
        """Return a write to a random counter."""
        return self._random_name(), *random_counter_write(self._random, self._last_seen)

    def next_query(self) -> Operation:
        """Return a read of a random counter."""
        return self._random_name(), "value", ()

    def on_write_result(self, call: Operation, result: Any) -> Any:
        """Remember the result, if it is a value."""
        if type(result) is int:
            self._last_seen = result
        return result

    def on_query_result(self, call: Operation, result: Any) -> Any:
        """Remember the value. A counter that does not exist has the value 0."""
        self._last_seen = 0 if result == UNKNOWN_OBJECT else result
        return self._last_seen

    def _random_name(self) -> str:
        return f"counter-{self._random.randrange(self._counters)}"
