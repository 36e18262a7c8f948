"""Compares an object in a separate process with one in the citizen's process."""

from typing import Any

from paxos_ray.citizen.object_process.proxy import ProcessProxy
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.replica.replica import Applied, Replica
from paxos_ray.machines.replies import deterministic_part
from paxos_ray.machines.user_code.by_value import pack
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


class Pair:
    """Two replicas that apply the same log. One of them runs its object in a separate process."""

    def __init__(self, cls: type, *args: Any, prepare: Any = (), **kwargs: Any) -> None:
        self.shop = Shop(ScriptedLog())
        self.shop.log.append(encode_raise(2, ()))
        self.shop.deploy(cls, *args, **kwargs)
        for call in (*prepare, ("fill", 500)):
            if hasattr(cls, call[0]):
                self.shop.call(*call)
        self.shop.replica.deployed("x").checkpoints.large = True
        self.here, self.there = self.shop.twin(), self.shop.twin()
        deployed = self.there.deployed("x")
        self.proxy = ProcessProxy("x", deployed.snapshot())
        self.proxy.take_over()
        deployed.move_to(self.proxy)
        assert deployed.process is self.proxy

    def call(self, *calls: tuple[Any, ...]) -> list[int]:
        """Make these calls in one log entry, and return their statuses."""
        self.shop.send(*(("x", call[0], (pack((call[1:], {})),)) for call in calls))
        return self.compare()

    def compare(self) -> list[int]:
        """Apply the last entry to both replicas, and compare the results."""
        entry = self.shop.log.entries[-1]
        one, other = self.here.apply(entry), self.there.apply(entry)
        assert comparable(one) == comparable(other)
        assert self.here.due() == self.there.due()
        return [] if one is None else [int(reply.status) for reply in one.replies]

    def agree(self) -> None:
        """Compare the states of both replicas, also after a restore from their snapshots."""
        assert self.here.digests() == self.there.digests()
        for each in (self.here, self.there):
            loaded = Replica()
            loaded.restore(each.snapshot())
            assert loaded.digests() == self.here.digests()


def comparable(applied: Applied | None) -> Any:
    if applied is None:
        return None
    return [deterministic_part(reply) for reply in applied.replies], list(applied.events)
