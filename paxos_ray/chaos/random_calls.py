"""Chooses the calls of the clients: the objects, the methods, and how long to wait."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

EPOCH_S = 10.0
"""After this time, clients use new objects. So the history of each object stays short, and calls
with an unknown outcome do not make the check of later ones harder."""

KEYS = 4
"""The number of objects that all clients share in each epoch."""

PATIENCE_S = 30.0
HASTE_S = 0.01
"""How long clients wait for a few of the calls, so that some outcomes are unknown."""

HASTY = 0.03
"""The share of these calls."""

BURST = 10
"""How many increments of its own counter a client sends together."""

HOME = "home"
"""How the names of the clients begin that run on the node of the command, which no fault hits."""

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
    """

    run: str
    seed: int
    callers: int
    rate: float
    began_ns: int
    seconds: float


class Wish(NamedTuple):
    """A call that a client is about to make. It will wait for `patience_s` seconds."""

    object: str
    method: str
    arguments: tuple[int, ...]
    patience_s: float

    @property
    def writes(self) -> bool:
        """Whether the call can change the object."""
        return self.method != "value"


class Habit:
    """Chooses the calls of one thread. The value that it has last seen of an object is the one that
    its next `compare_and_set` expects there."""

    def __init__(self, run: str, name: str, seed: int) -> None:
        self._run = run
        self._random = Random(f"{seed} {name}")
        self._seen: dict[str, int] = {}

    def next(self, elapsed_s: float) -> Wish:
        """The next call, `elapsed_s` seconds after the run began."""
        random = self._random
        epoch = int(max(0.0, elapsed_s) / EPOCH_S)
        object = f"{self._run}/{epoch}/{random.randrange(KEYS)}"
        drawn = random.random()
        patience_s = HASTE_S if random.random() < HASTY else PATIENCE_S
        if drawn < 0.45:
            return Wish(object, "increment", (random.choice((1, 2, 3)),), patience_s)
        if drawn < 0.75:
            return Wish(object, "value", (), patience_s)
        expected = self._seen.get(object, 0)
        arguments = (expected, expected + random.choice((-2, 4)))
        return Wish(object, "compare_and_set", arguments, patience_s)

    def read(self, elapsed_s: float) -> Wish:
        """A call that changes nothing, for when a write must not be made."""
        wish = self.next(elapsed_s)
        return wish._replace(method="value", arguments=())

    def told(self, wish: Wish, result: int | bool) -> None:
        """Remember the result of a call."""
        if type(result) is int:
            if wish.object not in self._seen and len(self._seen) >= 2 * KEYS:
                self._seen.clear()  # they are from earlier epochs
            self._seen[wish.object] = result

    def pause_s(self, rate: float) -> float:
        """How many seconds to wait before the next call, for `rate` calls per second on average."""
        return self._random.uniform(0.5, 1.5) / rate


def own(run: str, client: str) -> str:
    """The name of the counter that only this client uses. It increments it by a different amount
    each time, so that each increment can be identified in the log."""
    return f"{run}/{_OWN}/{client}"


def is_own(run: str, object: str) -> bool:
    """Whether only one client uses this object."""
    return object.startswith(own(run, ""))
