"""Objects whose code was compiled by a different Python version and has no source text.

This can happen when an island is restored from storage. Such objects keep their state but reject
calls until a program redeploys their class.
"""

import logging
from typing import Any, NoReturn

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.decorators import ARGUMENT_BYTES, ClassOptions
from paxos_ray.machines.classes.deployed_class import (
    PYTHON,
    ClassCache,
    DeployedClass,
    ReplayNeedsPython,
    has_stored_text,
)
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.classes.timers import Timers
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import CannotSnapshot, ClassNeeded, InvalidSnapshot
from paxos_ray.machines.user_code.digests.fingerprint import short_name
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.machines.user_code.loader import CODE_MARK
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.values.reprs import escaped_lines

log = logging.getLogger("paxos_ray")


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

    def describe(self) -> dict[str, Any]:
        """Return the class's description, plus `DeployedClass.needs_level`."""
        return self.code.about | {"needs_level": self.code.needs_level}

    def check_journal(self) -> None:
        """Raise `ReplayNeedsPython` if the snapshot has calls after its checkpoint.

        An object that was already waiting is exempt, because release 0.18 started such islands.
        """
        snapshot = self._snapshot
        if snapshot["journal"] and not snapshot.get("broken") and "missed" not in snapshot:
            raise ReplayNeedsPython(self.code.python)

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
    if type(snapshot) is not dict or snapshot.get("python", PYTHON) == PYTHON:
        return DeployedObject.restored(name, snapshot, classes, services)
    if _has_text(snapshot):
        try:
            return DeployedObject.restored(name, snapshot, classes, services)
        except InvalidSnapshot as error:
            if _is_missing_module(error):  # other citizens may have it, and would run the object
                raise
            log.warning("%s. Deploy its class again", escaped_lines(str(error)))
    return ObjectWithoutClass(name, snapshot, services)


def _has_text(snapshot: dict[str, Any]) -> bool:
    """Return whether an object from another Python can continue here without its program.

    An object that waits on one citizen must wait on all of them, including any on release 0.18.
    """
    is_waiting = "missed" in snapshot
    if is_waiting or snapshot["journal"] or not has_stored_text(snapshot["python"]):
        return False
    values = [snapshot["checkpoint"], *(t.payload for _, t in Timers(snapshot.get("timers", ())))]
    # A deployment also replaces the methods of the classes that arrived with values.
    missing = (name for value in values if CODE_MARK in value for name in missing_functions(value))
    return not missing_functions(snapshot["class"]) and all(
        "." not in short_name(n) for n in missing
    )


def _is_missing_module(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, ImportError):
        error = error.__context__
    return error is not None
