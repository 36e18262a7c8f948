"""Bursts of calls with idempotency keys, run alongside another workload.

The keys expire, and their counter is retired while it has more keys than a single entry can remove.
"""

from random import Random
from typing import Final, NamedTuple

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import REGISTRY, Operation, encode_batch, encode_stored, with_key
from paxos_ray.machines.replica.idempotency import RETIRED_PER_ENTRY
from tests.simulator.workloads.actor_island import ActorIsland, Session
from tests.simulator.world.monitor import Violation

KEYS_HOLD: Final = "a key holds until it expires, or its object is retired"

_COUNTER: Final = "bursts"
_KEYS: Final = 3 * RETIRED_PER_ENTRY // 2
_BURSTS: Final = 8


class _Stored(NamedTuple):
    until: int
    result: int


class KeyBursts:
    """Schedules bursts of calls with idempotency keys over the next `duration_ms`.

    The bursts use their own generator, `random`.
    """

    def __init__(self, island: ActorIsland, random: Random, duration_ms: int) -> None:
        self._island = island
        self._random = random
        self._duration_ms = duration_ms
        self._session = Session(island).name
        self._sent = 0
        self._count = 0
        self._stored: dict[int, _Stored] = {}
        island.append(encode_stored(is_stored=True))
        for _ in range(_BURSTS):
            island.clock.after(random.randrange(duration_ms), self._burst)

    def _burst(self) -> None:
        random = self._random
        self._send(self._calls(random.choice((3, 3, _KEYS))))
        while random.random() < 0.3:
            self._count = 0
            self._stored = {}
            retirement = REGISTRY, "retire", (_COUNTER,)
            self._send([(retirement, None), *self._calls(random.randint(1, 5))])

    def _calls(self, count: int) -> list[tuple[Operation, object]]:
        """Return calls with `count` distinct keys, each with its expected result."""
        now = self._island.clock.now
        calls: list[tuple[Operation, object]] = []
        for key in self._random.sample(range(_KEYS), count):
            ttl_ms = 1 + self._random.randrange(self._duration_ms)
            if key not in self._stored or self._stored[key].until < now:
                self._count += 1
                self._stored[key] = _Stored(now + ttl_ms, self._count)
            call = with_key((_COUNTER, "increment", (1,)), str(key), ttl_ms, b"")
            calls.append((call, self._stored[key].result))
        return calls

    def _send(self, calls: list[tuple[Operation, object]]) -> None:
        operations = [operation for operation, _ in calls]
        body = encode_batch(self._session, self._sent + 1, self._sent, operations)
        self._sent += len(calls)
        replies = self._island.append(body).replies
        for (operation, expected), reply in zip(calls, replies, strict=True):
            if value_of(reply) != expected:
                raise Violation(KEYS_HOLD, f"{operation} returns {value_of(reply)}, not {expected}")
