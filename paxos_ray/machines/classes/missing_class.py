"""Objects whose code was compiled by a different Python version.

This can happen when an island is restored from storage. Such objects keep their state but reject
calls until a program redeploys their class.
"""

from typing import Any, NoReturn

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.class_cache import ClassCache
from paxos_ray.machines.classes.decorators import ARGUMENT_BYTES, ClassOptions
from paxos_ray.machines.classes.deployed_class import PYTHON, DeployedClass
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.classes.timers import Timers
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import CannotSnapshot, ClassNeeded
from paxos_ray.machines.pickling.structural_digest import structural_digest


class MissingClass(DeployedClass):
    """A stand-in for a class that cannot be loaded, built from its snapshot description."""

    def __init__(self, snapshot: dict[str, Any]) -> None:
        self.fingerprint, self.packed = snapshot["fingerprint"], snapshot["class"]
        self.python, self.key = snapshot["python"], tuple(snapshot["key"])
        self.hooks = frozenset(snapshot["hooks"])
        self.about = dict(snapshot["about"])
        self.cls, self.name = object, self.about["class"]
        self.methods, self.functions = self.about["methods"], {}
        self.options = ClassOptions(ARGUMENT_BYTES, checks_first=False)
        self.own_classes, self.constants = {}, None


class ObjectWithoutClass(DeployedObject):
    """An object whose class cannot be loaded.

    It records missed hook calls and their arguments for its successor.
    """

    def __init__(self, name: str, snapshot: dict[str, Any], services: ObjectServices) -> None:
        super().__init__(name, MissingClass(snapshot), services)
        self._snapshot = snapshot
        self.checkpoints.size_bytes = len(snapshot["checkpoint"])
        self._missed: list[tuple[str, tuple[Any, ...]]] = list(snapshot.get("missed", ()))
        self.timers = Timers(snapshot.get("timers", ()))
        self.was_due: int | None = snapshot.get("due")
        """When the object was next due, as of the snapshot."""

    def _check_call(self, method: str, arguments: tuple[Any, ...], query: bool) -> NoReturn:
        raise self.needs_class()

    def needs_class(self) -> ClassNeeded:
        """Return the error that every call raises."""
        code = self.code
        return ClassNeeded(
            f"the code of {self.name!r} was compiled by Python {code.python}, and this is "
            f"Python {PYTHON}. Its state waits until a program deploys {code.name} again: "
            f"island.deploy({self.name!r}, {code.name})"
        )

    def packed_for_upgrade(self) -> bytes:
        """See `DeployedObject.packed_for_upgrade`."""
        calls = len(self._snapshot["journal"])
        if calls:
            raise Refused(
                CannotSnapshot(
                    f"the snapshot of {self.name!r} has {calls} calls after the state, which only "
                    f"Python {self.code.python} can repeat: restore it there once"
                )
            )
        return bytes(self._snapshot["checkpoint"])

    def deliver_missed_hooks(self, successor: DeployedObject, context: Context) -> None:
        """See `DeployedObject.deliver_missed_hooks`."""
        for hook, args in self._missed:
            if hook != "session_ended":
                successor.governed(hook, args, context)
            elif hook in successor.hooks:
                successor.session_ended(Position(*args), context)

    def _call_hook(self, hook: str, args: tuple[Any, ...], context: Context) -> bool:
        self._missed.append((hook, args))
        return True

    def due(self) -> int | None:
        """Return None, because the object cannot run any code."""
        return None

    @property
    def has_slow_digest(self) -> bool:
        """See `DeployedObject.has_slow_digest`."""
        return False

    def digest(self) -> bytes:
        """See `DeployedObject.digest`. The state cannot be compared without its classes."""
        return structural_digest((self.code.fingerprint, "waits", self._missed))

    def snapshot(self) -> dict[str, Any]:
        """See `Machine.snapshot`."""
        return {**self._snapshot, "missed": self._missed.copy()}


def restored(
    name: str, snapshot: Any, classes: ClassCache, services: ObjectServices
) -> DeployedObject:
    """Restore an object from a snapshot, or raise `InvalidSnapshot`.

    If its code cannot run here, the object waits for its class to be redeployed.
    """
    if type(snapshot) is dict and snapshot.get("python", PYTHON) != PYTHON:
        return ObjectWithoutClass(name, snapshot, services)
    return DeployedObject.restored(name, snapshot, classes, services)
