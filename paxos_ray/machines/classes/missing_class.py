"""Objects whose code was compiled by another Python, as after an island was restored from storage.

Their state waits, and their calls are refused, until a program deploys their class again.
"""

from __future__ import annotations

from typing import Any, NoReturn

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.decorators import ARGUMENT_BYTES, ClassOptions
from paxos_ray.machines.classes.deployed_class import PYTHON, DeployedClass
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.timers import Timers
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import CannotSnapshot, ClassNeeded
from paxos_ray.machines.pickling.by_value import Catalogue
from paxos_ray.machines.pickling.structural_digest import structural_digest


class MissingClass(DeployedClass):
    """What a snapshot says of a class that cannot be loaded."""

    def __init__(self, snapshot: dict[str, Any]) -> None:
        self.fingerprint, self.packed = snapshot["fingerprint"], snapshot["class"]
        self.python, self.key = snapshot["python"], tuple(snapshot["key"])
        self.hooks = frozenset(snapshot["hooks"])
        self.about = dict(snapshot["about"])
        self.cls, self.name = object, self.about["class"]
        self.methods, self.functions = self.about["methods"], {}
        self.terms = ClassOptions(ARGUMENT_BYTES, checks_first=False)
        self.catalogue, self.constants = Catalogue(), None


class ObjectWithoutClass(DeployedObject):
    """An object without its class. `missed` are the hooks that would have been called, with their
    arguments: it is told later."""

    def __init__(self, name: str, snapshot: dict[str, Any]) -> None:
        super().__init__(name, MissingClass(snapshot))
        self._snapshot = snapshot
        self._missed: list[tuple[str, tuple[Any, ...]]] = list(snapshot.get("missed", ()))
        self.timers = Timers(snapshot.get("timers", ()))
        self.was_due: int | None = snapshot.get("due")
        """When it was due next, as of the snapshot."""

    def _checked(self, method: str, arguments: tuple[Any, ...], query: bool) -> NoReturn:
        raise self.needs_class()

    def needs_class(self) -> ClassNeeded:
        """The error for all calls."""
        blueprint = self.blueprint
        return ClassNeeded(
            f"the code of {self.name!r} was compiled by Python {blueprint.python}, and this is "
            f"Python {PYTHON}. Its state waits until a program deploys {blueprint.name} again: "
            f"island.deploy({self.name!r}, {blueprint.name})"
        )

    def present_state(self) -> bytes:
        """See `DeployedObject.present_state`."""
        calls = len(self._snapshot["journal"])
        if calls:
            raise Refused(
                CannotSnapshot(
                    f"the snapshot of {self.name!r} has {calls} calls after the state, which only "
                    f"Python {self.blueprint.python} can repeat: restore it there once"
                )
            )
        return bytes(self._snapshot["checkpoint"])

    def tell_missed(self, successor: DeployedObject, context: Context) -> None:
        """See `DeployedObject.tell_missed`."""
        for hook, told in self._missed:
            if hook != "session_ended":
                successor.governed(hook, told, context)
            elif hook in successor.hooks:
                successor.session_ended(Position(*told), context)

    def _hook(self, hook: str, told: tuple[Any, ...], context: Context) -> bool:
        self._missed.append((hook, told))
        return True

    def due(self) -> int | None:
        """Never, as nothing can be done."""
        return None

    @property
    def apart(self) -> bool:
        """See `Checkpointed.apart`."""
        return False

    def likeness(self) -> bytes:
        """See `Checkpointed.structural_digest`. The state itself cannot be compared without its
        classes."""
        return structural_digest((self.blueprint.fingerprint, "waits", self._missed))

    def snapshot(self) -> dict[str, Any]:
        """See `Machine.snapshot`."""
        return {**self._snapshot, "missed": self._missed.copy()}


def restored(name: str, snapshot: Any) -> DeployedObject:
    """The object of a snapshot, which waits if its code cannot run here. Raises
    `InvalidSnapshot`."""
    if type(snapshot) is dict and snapshot.get("python", PYTHON) != PYTHON:
        return ObjectWithoutClass(name, snapshot)
    return DeployedObject.restored(name, snapshot)
