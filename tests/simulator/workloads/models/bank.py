"""A model of `simulation.workloads.bank`, the example of a user-defined class.

The model is an instance of the class itself: its behavior as a plain Python object is the
reference. Only the method context is reimplemented, since IDs and random numbers depend on the
call's position in the log.
"""

from copy import deepcopy
from hashlib import sha256
from random import Random
from typing import Any, override

from paxos_ray.core.position import Position
from paxos_ray.machines.context import within
from tests.simulator.workloads.bank import CLASSES, MIGRATIONS, Bank
from tests.simulator.workloads.models.model import (
    UNKNOWN_OBJECT,
    CallContext,
    ObjectModel,
    Refusal,
)

NAME = "bank"
"""The object's name, which is also its kind."""


class BankModel(ObjectModel):
    """See `simulation.workloads.bank.Bank`. The state is None while it is not deployed."""

    kind = NAME
    initial: Bank | None = None

    @override
    def step(
        self, state: Bank | None, method: str, arguments: tuple[Any, ...]
    ) -> tuple[Bank | None, Any]:
        context, *rest = arguments
        if method == "deploy":
            cls, accounts, each = rest
            if state is None:
                return CLASSES[cls](*accounts, each=each), True
            return state, False if type(state) is CLASSES[cls] else Refusal("AlreadyDeployed")
        if state is None:
            return None, None if method in ("session_ended", "over") else UNKNOWN_OBJECT
        if method == "retire":
            return None, None
        if method == "upgrade":
            present, cls, migration = rest
            if type(state) is CLASSES[cls] or type(state) is not CLASSES[present]:
                same = type(state) is CLASSES[cls]
                return state, False if same else Refusal("AlreadyDeployed")
            with within(_MethodContext(context)):  # type: ignore[arg-type]
                return _upgraded(state, cls, migration)
        after = deepcopy(state)
        with within(_MethodContext(context)):  # type: ignore[arg-type]
            if method in ("session_ended", "over"):
                Bank.tick(after) if method == "over" else after.session_ended(
                    Position(*context.session)
                )
                return state if after.holds.keys() == state.holds.keys() else after, None
            try:
                return after, hashable(getattr(after, method)(*rest))
            except Exception as error:  # noqa: BLE001 - the class can raise anything
                return state, Refusal(type(error).__name__)

    def due(self, state: Bank | None) -> list[tuple[int, Any]]:
        """Return the first hold to expire. See `ObjectModel.due`."""
        due = None if state is None else Bank.due(state)
        return [] if due is None else [(due, None)]


def _upgraded(state: Bank, cls: str, migration: str) -> tuple[Bank, Any]:
    after, migrate = deepcopy(state), MIGRATIONS[migration]
    after.__class__ = CLASSES[cls]
    try:
        if migrate is not None:
            migrate(after)
        return after, True
    except Exception as error:  # noqa: BLE001 - the class can raise anything
        return state, Refusal(type(error).__name__)


class _MethodContext:
    """The parts of a context that the bank's methods use."""

    def __init__(self, context: CallContext) -> None:
        self.stamp = context.stamp
        self.session = Position(*context.session)
        self._place = "{}.{}".format(*context.place)
        self._ids = 0

    @property
    def random(self) -> Random:
        seed = sha256(f"{self._place} {NAME}".encode()).digest()
        return Random(int.from_bytes(seed, "big"))

    def fresh_id(self) -> str:
        self._ids += 1
        return f"{self._place}-{self._ids}"

    def after(self, *_: object, **__: object) -> None:
        """Do nothing, since the model polls for hold expirations."""

    cancel = after


def hashable(value: Any) -> Any:
    """Convert a dict to a tuple of its items. Returns any other result unchanged."""
    if type(value) is dict:
        return tuple(
            (key, *held) if type(held) is tuple else (key, held) for key, held in value.items()
        )
    return value
