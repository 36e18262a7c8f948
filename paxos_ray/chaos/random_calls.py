"""Chooses the object, method and timeout of each client call."""

from random import Random
from typing import NamedTuple

from paxos_ray.simulation.histories.history import random_counter_write

EPOCH_S = 10.0
"""How often clients switch to new objects.

Switching keeps each object's history short, and stops calls with unknown outcomes from making later
calls harder to check.
"""

KEYS = 4
"""The number of objects that all clients share in each epoch."""

CALL_TIMEOUT_S = 30.0
SHORT_TIMEOUT_S = 0.01
"""The timeout used for a few calls so that some outcomes are unknown."""

SHORT_TIMEOUT_SHARE = 0.03
"""The fraction of calls that use `SHORT_TIMEOUT_S`."""

READ_SHARE = 0.3
"""The fraction of calls to shared objects that are reads."""

BURST = 10
"""The number of concurrent increments that a client sends to its private counter."""

HOME = "home"
"""The name prefix of clients on the chaos command's own node, which faults never hit."""

_OWN = "own"


class Load(NamedTuple):
    """The workload of one client process.

    Attributes:
        run: The prefix of all object names.
        seed: The random seed that determines the calls.
        callers: The number of threads that make sequential calls to shared objects. Two more
            threads increment the private counter and make transfers between durable actors.
        rate: Calls per second for each thread.
        began_ns: When the run started, on the checker machine's clock.
        seconds: The maximum time that the client runs.
    """

    run: str
    seed: int
    callers: int
    rate: float
    began_ns: int
    seconds: float


class Transfer(NamedTuple):
    """A transfer between two accounts.

    `began` and `ended` bound the client's wait, in ns. A transfer with a `receipt` was
    acknowledged. If `failed` is set, it must not be applied. Otherwise, its outcome is unknown.
    """

    id: str
    source: int
    target: int
    amount: int
    began: int
    ended: int = 0
    receipt: tuple[int, int] | None = None
    failed: bool = False


class PlannedCall(NamedTuple):
    """A call that a client is about to make, with a timeout of `timeout_s` seconds."""

    object: str
    method: str
    arguments: tuple[int, ...]
    timeout_s: float

    @property
    def writes(self) -> bool:
        """Whether the call can change the object."""
        return self.method != "value"


class RandomCalls:
    """Chooses the calls for one thread.

    A `compare_and_set` expects the value that this thread last saw for the object.
    """

    def __init__(self, run: str, name: str, seed: int) -> None:
        self._run = run
        self._random = Random(f"{seed} {name}")
        self._seen: dict[str, int] = {}

    def next(self, elapsed_s: float) -> PlannedCall:
        """Return the next call, `elapsed_s` seconds into the run."""
        random = self._random
        epoch = int(max(0.0, elapsed_s) / EPOCH_S)
        object = f"{self._run}/{epoch}/{random.randrange(KEYS)}"
        timeout_s = SHORT_TIMEOUT_S if random.random() < SHORT_TIMEOUT_SHARE else CALL_TIMEOUT_S
        if random.random() < READ_SHARE:
            return PlannedCall(object, "value", (), timeout_s)
        method, arguments = random_counter_write(random, self._seen.get(object, 0))
        return PlannedCall(object, method, arguments, timeout_s)

    def read(self, elapsed_s: float) -> PlannedCall:
        """Return a read-only call, for when writing is not allowed."""
        call = self.next(elapsed_s)
        return call._replace(method="value", arguments=())

    def remember(self, call: PlannedCall, result: int | bool) -> None:
        """Remember the result of a call."""
        if type(result) is int:
            if call.object not in self._seen and len(self._seen) >= 2 * KEYS:
                self._seen.clear()  # these values are from earlier epochs
            self._seen[call.object] = result

    def pause_s(self, rate: float) -> float:
        """Return the seconds to wait before the next call, to average `rate` calls per second."""
        return self._random.uniform(0.5, 1.5) / rate


def private_counter(run: str, client: str) -> str:
    """Return the name of the counter that only this client uses.

    The client increments it by a different amount each time, so that each increment can be
    identified in the log.
    """
    return f"{run}/{_OWN}/{client}"


def is_private_counter(run: str, object: str) -> bool:
    """Return whether only one client uses this object."""
    return object.startswith(private_counter(run, ""))
