"""Clients that use standard objects and one instance of a user-defined class."""

from random import Random
from typing import Any

from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import Operation, encode_pass, encode_raise
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.workloads.clients import SessionClients
from tests.simulator.workloads.models import (
    BANK,
    MODELS,
    STANDARD,
    UNKNOWN_OBJECT,
    CallContext,
)
from tests.simulator.workloads.random_calls import (
    ClientKnowledge,
    random_query,
    random_write,
    setup_calls,
    untimed,
)
from tests.simulator.workloads.replica_application import ReplicaApplication
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.monitor import GlobalLog
from tests.simulator.world.random_world import RandomWorld

KINDS_AT_ONCE = 2
"""The number of objects in a schedule. Each has a different kind and is named for it."""

RESTART_RATE = 0.05
"""The per-ping probability that a client closes its session.

This happens only for some seeds, and only if the feature level allows it.
"""

PASS_RATE = 0.1
"""The per-ping probability of an entry that only advances log time."""

HIGHEST_LEVEL_KINDS = ("list", "set")
"""The kinds that are used only once the island has the highest feature level."""


class ObjectCalls:
    """The `CallGenerator` of a client that uses one object of each of the `kinds`."""

    def __init__(self, client: str, kinds: list[str], timeout: int, random: Random) -> None:
        self._random = random
        self._knowledge = {kind: ClientKnowledge(client, timeout, random) for kind in kinds}
        self._kinds = [kind for kind in kinds if kind not in HIGHEST_LEVEL_KINDS]  # in use

    def use_highest_level(self) -> list[Operation]:
        """Start using all features of the highest level.

        Returns the writes that create the additional objects.
        """
        added = [kind for kind in self._knowledge if kind not in self._kinds]
        self._kinds += added
        for knowledge in self._knowledge.values():
            knowledge.highest_level = True
        return [_create(kind) for kind in added]

    def begin_session(self) -> list[Operation]:
        """Forget what the last session held, and create the objects that do not exist."""
        writes: list[Operation] = []
        for kind in self._kinds:
            self._knowledge[kind].forget()
            if kind != BANK:
                writes.append(_create(kind))
            writes += [(kind, *call) for call in setup_calls(kind)]
        return writes

    def next_write(self) -> Operation:
        """Return a write to a random object."""
        kind = self._random.choice(self._kinds)
        return kind, *random_write(kind, self._knowledge[kind])

    def next_query(self) -> Operation:
        """Return a query on a random object."""
        kind = self._random.choice(self._kinds)
        return kind, *random_query(kind, self._knowledge[kind])

    def on_write_result(self, call: Operation, result: Any) -> Any:
        """Remember the numbers and versions in the result. Returns it without times."""
        name, method, arguments = call
        if name in self._knowledge:
            self._knowledge[name].learn(method, arguments, result)
        return untimed(method, result)

    def on_query_result(self, call: Operation, result: Any) -> Any:
        """Return the result with times removed.

        An object that has not been created yet, or was retired, is treated as being in its initial
        state.
        """
        name, method, arguments = call
        if result == UNKNOWN_OBJECT:
            model = MODELS[name]
            _, result = model.step(model.initial, method, (CallContext((0, 0), None), *arguments))
        return untimed(method, result)


def _create(kind: str) -> Operation:
    return "", "create", (kind, kind)


class LevelClients(SessionClients):
    """Clients that can raise the feature level, as a coordinator would."""

    def _raise_level(self, leader: SimulatedCitizen) -> bool:
        """Return whether the leader is at the highest feature level, proposing it if not."""
        assert isinstance(leader.application, ReplicaApplication)
        if leader.application.replica.level == LEVEL:
            return True
        government = leader.legislator.government
        assert government is not None
        self.network.write(leader, encode_raise(LEVEL, sorted(government.citizens)))
        return False


class ObjectClients(LevelClients):
    """Clients that use objects whose `kinds` are chosen by the seed.

    This class also writes the entries that a coordinator would, to raise the feature level and
    advance log time.
    """

    def __init__(
        self,
        seed: int,
        world: RandomWorld,
        global_log: GlobalLog,
        plan: SchedulePlan,
        random: Random,
    ) -> None:
        self._object_random = Random(f"objects {seed}")
        candidates = sorted(STANDARD.keys() - {*HIGHEST_LEVEL_KINDS})
        self.kinds = sorted(self._object_random.sample(candidates, KINDS_AT_ONCE))
        # These depend on the seed directly, so that it is easy to find seeds that have them.
        if seed % 5 == 3:
            self.kinds.append(BANK)
        if seed % 14 == 13:
            self.kinds += HIGHEST_LEVEL_KINDS
        self._restarts = seed % 7 == 6
        self._raises_level = self._restarts or seed % 25 == 13  # the latter seeds have a bank
        self._generators: list[ObjectCalls] = []
        super().__init__(seed, world, global_log, plan, random)

    def _new_generator(self, client: str) -> ObjectCalls:
        timeout = self._plan.settings.timeout
        self._generators.append(ObjectCalls(client, self.kinds, timeout, self._child_random()))
        return self._generators[-1]

    def _poll(self) -> None:
        super()._poll()
        leader, random = self.network.believed_leader(), self._object_random
        if leader is None:
            return
        if random.random() < PASS_RATE:
            self.network.write(leader, encode_pass())
        if self._raises_level and self._raise_level(leader):
            for client, generator in zip(self.members, self._generators, strict=True):
                for write in generator.use_highest_level():
                    client.submit(write)
            if self._restarts and random.random() < RESTART_RATE:
                random.choice(self.members).restart(leader)
