"""Chooses the calls of the clients: the objects, the methods, and how long to wait."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from paxos_ray.simulation.workloads.counter_calls import random_counter_write

EPOCH_S = 10.0
"""After this time, clients use new objects. So the history of each object stays short, and calls
with an unknown outcome do not make the check of later ones harder."""

KEYS = 4
"""The number of objects that all clients share in each epoch."""

CALL_TIMEOUT_S = 30.0
SHORT_TIMEOUT_S = 0.01
"""The timeout of a few calls, so that some outcomes are unknown."""

SHORT_TIMEOUT_SHARE = 0.03
"""The share of these calls."""

READ_SHARE = 0.3
"""The share of reads among the calls of shared objects."""

BURST = 10
"""How many increments of its own counter a client sends together."""

HOME = "home"
"""The name prefix of the clients on the node of the command, which no fault hits."""

_OWN = "own"


class Load(NamedTuple):
    """The load of one client process.

    - `run`: the prefix of the names of all objects.
    - `seed`: determines the calls.
    - `callers`: threads that make one call after the other on shared objects. One more thread
      increments the client's own counter.
    - `rate`: the calls per second of each thread.
    - `began_ns`: when the run began, by the clock of the machine that checks.
    - `seconds`: how long the client runs, at most.
    - `transfers`: whether one more thread makes transfers between durable actors.
    """

    run: str
    seed: int
    callers: int
    rate: float
    began_ns: int
    seconds: float
    transfers: bool = False


class Transfer(NamedTuple):
    """A transfer between two accounts, and when its client `began` and `ended` to wait, in ns.

    It is acknowledged if it has a `receipt`. If it has `failed`, it must not be applied. Otherwise
    its outcome is unknown."""

    id: str
    source: int
    target: int
    amount: int
    began: int
    ended: int = 0
    receipt: tuple[int, int] | None = None
    failed: bool = False


class PlannedCall(NamedTuple):
    """A call that a client is about to make. It will wait for `timeout_s` seconds."""

    object: str
    method: str
    arguments: tuple[int, ...]
    timeout_s: float

    @property
    def writes(self) -> bool:
        """Whether the call can change the object."""
        return self.method != "value"


class RandomCalls:
    """Chooses the calls of one thread. A `compare_and_set` expects the last value that this thread
    has seen of its object."""

    def __init__(self, run: str, name: str, seed: int) -> None:
        self._run = run
        self._random = Random(f"{seed} {name}")
        self._seen: dict[str, int] = {}

    def next(self, elapsed_s: float) -> PlannedCall:
        """The next call, `elapsed_s` seconds after the run began."""
        random = self._random
        epoch = int(max(0.0, elapsed_s) / EPOCH_S)
        object = f"{self._run}/{epoch}/{random.randrange(KEYS)}"
        timeout_s = SHORT_TIMEOUT_S if random.random() < SHORT_TIMEOUT_SHARE else CALL_TIMEOUT_S
        if random.random() < READ_SHARE:
            return PlannedCall(object, "value", (), timeout_s)
        method, arguments = random_counter_write(random, self._seen.get(object, 0))
        return PlannedCall(object, method, arguments, timeout_s)

    def read(self, elapsed_s: float) -> PlannedCall:
        """A call that changes nothing, for when a write must not be made."""
        call = self.next(elapsed_s)
        return call._replace(method="value", arguments=())

    def remember(self, call: PlannedCall, result: int | bool) -> None:
        """Remember the result of a call."""
        if type(result) is int:
            if call.object not in self._seen and len(self._seen) >= 2 * KEYS:
                self._seen.clear()  # they are from earlier epochs
            self._seen[call.object] = result

    def pause_s(self, rate: float) -> float:
        """How many seconds to wait before the next call, for `rate` calls per second on average."""
        return self._random.uniform(0.5, 1.5) / rate


def private_counter(run: str, client: str) -> str:
    """The name of the counter that only this client uses. It increments it by a different amount
    each time, so that each increment can be identified in the log."""
    return f"{run}/{_OWN}/{client}"


def is_private_counter(run: str, object: str) -> bool:
    """Whether only one client uses this object."""
    return object.startswith(private_counter(run, ""))
