"""The state of a user's object: how it is pickled, restored and compared."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress
from typing import Any

from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.errors import CannotSnapshot, QueryWrites, format_error
from paxos_ray.machines.pickling.by_value import pack, unpack
from paxos_ray.machines.pickling.structural_digest import structural_digest


class Stateful:
    """An object of a user's class."""

    def __init__(self, name: str, blueprint: DeployedClass) -> None:
        self.name = name
        """The name under which it is deployed."""
        self.blueprint = blueprint
        self._object: Any = None

    def _state_of(self, made: Any) -> Any:
        """The object `made` itself, or what its `snapshot` returns."""
        if "snapshot" not in self.blueprint.hooks:
            return made
        state = made.snapshot()
        self.blueprint.mend_constants()
        return state

    def _packed(self) -> bytes:
        """The pickle of the state. Raises `Refused`; the message names the attribute that cannot be
        pickled."""
        state = self._object
        try:
            state = self._state_of(state)
            catalogue = self.blueprint.catalogue
            return pack(catalogue.with_arrived(state), catalogue)
        except BaseException as error:  # noqa: BLE001 - pickling can raise nearly anything
            why = f"the state of {self.name!r} could not be pickled: {format_error(error)}"
            raise Refused(CannotSnapshot(why + self._advice(state))) from None

    def _new_checkpoint(self) -> bytes:
        """As `_packed`, after a test that the pickle can be loaded: that is not so for all
        pickles."""
        packed = self._packed()
        self._check(packed)
        return packed

    def _check(self, packed: bytes) -> None:
        """Raises `Refused` if the object cannot be restored from the pickle."""
        try:
            self._loaded(packed)
        except BaseException as error:  # noqa: BLE001 - and so can unpickling
            why = (
                f"the state of {self.name!r} could be pickled, but not unpickled: "
                f"{format_error(error)}"
            )
            raise Refused(CannotSnapshot(why)) from None

    def _loaded(self, packed: bytes) -> Any:
        """The object that `_packed` has pickled. Raises whatever unpickling raises."""
        catalogue = self.blueprint.catalogue
        with catalogue.sharing(False):  # until the pickle says otherwise
            state = unpack(packed, catalogue)
        return self._revived(state)

    def _revived(self, state: Any) -> Any:
        """The object with a state that `_state_of` has returned."""
        if "join" not in self.blueprint.hooks:
            return state
        cls: Any = self.blueprint.cls
        made = cls.__new__(cls)
        made.join(state)
        self.blueprint.mend_constants()
        return made

    def _mend(self) -> None:
        """Undo changes of constants, from feature level 2 on. If a constant is part of the state,
        the object is replaced by another with a copy of it, as on a citizen that loads a
        snapshot."""
        constants = self.blueprint.constants
        if constants is None or not constants.guarded or constants.same():
            return
        state = None
        with suppress(Refused):
            state = None if self._object is None else self._new_checkpoint()
        constants.put_back()
        if state is not None:
            self._object = self._loaded(state)

    def _written(self, method: str, before: bytes) -> QueryWrites | None:
        """The error for a query that has changed the object; None if `before` is still its
        state."""
        if not self._differs(before):
            return None
        name = self.blueprint.name
        what = f"{name}.{method} is marked as a query and changes the object"
        with suppress(Exception):  # compares values of users' classes
            old, now = vars(self._loaded(before)), vars(self._object)
            names = [
                each
                for each in now
                if structural_digest(now[each]) != structural_digest(old.get(each))
            ]
            what += f", in `self.{names[0]}`"
            if isinstance(now[names[0]], defaultdict):
                what += ": reading a missing key of a defaultdict adds it"
        return QueryWrites(what)

    def _differs(self, before: bytes) -> bool:
        try:
            if self._packed() == before:
                return False
            now = structural_digest(self._state_of(self._object))
        except Exception:  # noqa: BLE001 - it could be pickled before the query
            return True
        return structural_digest(self._state_of(self._loaded(before))) != now

    def _advice(self, state: Any) -> str:
        """Names the attribute that cannot be pickled, and says what to do; empty if none is
        found."""
        attributes = getattr(state, "__dict__", None)
        for name, value in attributes.items() if type(attributes) is dict else ():
            try:
                pack(value, self.blueprint.catalogue)
            except BaseException:  # noqa: BLE001 - pickling can raise nearly anything
                return (
                    f". The cause is `self.{name}`. Locks are not needed, as calls come one after "
                    "the other. For other objects define `snapshot` and `join`, which leave them "
                    "out"
                )
        return ""
