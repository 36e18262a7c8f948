"""Deploys users' classes on a replica, and calls them without the protocol."""

import pickle
from typing import Any

from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import Reply
from paxos_ray.machines.user_code.by_value import pack


class Shop:
    """A replica with deployed objects, and one client."""

    def __init__(self, log: Any) -> None:
        self.log = log
        self.session = log.open(10**9)
        self.sequence = 1

    @property
    def replica(self) -> Replica:
        replica: Replica = self.log.replica
        return replica

    @property
    def session_deadline(self) -> int:
        """The time at which the client's session expires."""
        used = self.replica._sessions._open[self.session].used
        return used + 10**9 + 1

    def send(self, *operations: Any) -> list[Reply]:
        first, self.sequence = self.sequence, self.sequence + len(operations)
        return self.log.batch(self.session, first, list(operations), acknowledged=first - 1)

    def deploy(self, cls: type, *args: Any, name: str = "x", **kwargs: Any) -> bool:
        (reply,) = self.send(deployment(cls, *args, name=name, **kwargs))
        return value_of(reply)

    def call(self, method: str, *args: Any, name: str = "x", **kwargs: Any) -> Any:
        (reply,) = self.send((name, method, (pack((args, kwargs)),)))
        return value_of(reply)

    def ask(self, method: str, *args: Any, name: str = "x") -> Any:
        return value_of(self.replica.ask(name, method, (pack((args, {})),)))

    def twin(self) -> Replica:
        """Return a replica that has installed a snapshot of this one."""
        twin = Replica()
        twin.restore(pickle.loads(pickle.dumps(self.replica.snapshot())))
        assert twin.digest() == self.replica.digest()
        return twin


def deployment(cls: type, *args: Any, name: str = "x", **kwargs: Any) -> Any:
    return ("", "deploy", (name, *pack_for_deployment(cls), pack((args, kwargs))))


class Stray:
    """A class that no other refers to."""

    def __init__(self, sku: str) -> None:
        self.sku = sku
        self.left = 7
