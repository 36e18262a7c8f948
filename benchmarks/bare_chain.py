"""The baseline for increments: the same Ray actor calls, without a protocol.

A plain actor needs one call. The bare chain makes the calls that a three-citizen island needs:
client → coordinator → leader → one follower (which forms a majority with the leader) → leader →
client. Each call's result reference is passed to the next call, so the coordinator waits only for
the last one. All arguments are bytes, which Ray forwards without deserializing.
"""

import pickle
from collections.abc import Callable
from typing import Any

import ray

Call = Callable[[], object]


class Plain:
    """A counter in one process, without replicas."""

    def __init__(self) -> None:
        self.total = 0

    def increment(self, by: int) -> int:
        """Add and return the total."""
        self.total += by
        return self.total


class Leader:
    """Holds a proposal until the follower has recorded it."""

    def __init__(self) -> None:
        self.total = 0
        self.proposed = b""

    def propose(self, operations: bytes) -> bytes:
        """Return what the follower must record."""
        self.proposed = operations
        return operations

    def commit(self, _recorded: bytes) -> bytes:
        """Apply the proposed operations and return their results."""
        results = []
        for by in pickle.loads(self.proposed):
            self.total += by
            results.append(self.total)
        return pickle.dumps(results)


class Follower:
    """Records what the leader proposed."""

    def __init__(self) -> None:
        self.recorded = b""

    def record(self, operations: bytes) -> bytes:
        """Store the operations, and acknowledge them."""
        self.recorded = operations
        return b"received"


class Coordinator:
    """Relays the calls. It is an async actor, like an island's coordinator."""

    def __init__(self, leader: Any, follower: Any) -> None:
        self.leader = leader
        self.follower = follower

    async def increment(self, operations: bytes) -> bytes:
        """Make one round of calls and wait only for the last one."""
        proposed = self.leader.propose.remote(operations)
        recorded = self.follower.record.remote(proposed)
        results: bytes = await self.leader.commit.remote(recorded)
        return results


def start() -> tuple[Call, Call, Callable[[int], None]]:
    """Start the actors and return three functions that call them.

    The functions make one plain call, one round of the chain, and n pipelined plain calls.
    """
    actor: Any = ray.remote(num_cpus=0)  # handle methods are untyped
    plain = actor(Plain).remote()
    leader, follower = actor(Leader).remote(), actor(Follower).remote()
    coordinator = actor(Coordinator).remote(leader, follower)
    one = pickle.dumps([1])

    def call_plain() -> object:
        return ray.get(plain.increment.remote(1))

    def call_chain() -> object:
        return pickle.loads(ray.get(coordinator.increment.remote(one)))

    def pipeline(calls: int) -> None:
        ray.get([plain.increment.remote(1) for _ in range(calls)])

    return call_plain, call_chain, pipeline
