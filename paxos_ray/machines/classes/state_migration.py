"""Transfers an object's state and timers to a new class.

State is pickled separately from code. Instances refer to their classes by name, and the code of any
class that the object's class does not refer to is stored alongside the state. A new class can
therefore take over the state even if the old one was compiled by a different Python version.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from paxos_ray.machines.classes.checkpoints import ObjectState
from paxos_ray.machines.classes.deployed_class import PYTHON, DeployedClass
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.timers import TimerOrder, Timers
from paxos_ray.machines.classes.upgrade import has_same_code
from paxos_ray.machines.errors import ClassNeeded, InvalidClass, format_error
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.by_value import Classes, makes_code, pack, unpack
from paxos_ray.machines.user_code.changed_classes import FieldMatcher, Mismatch
from paxos_ray.machines.user_code.layouts import layouts_in
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.user_code.user_modules import is_user_module

_REPLACE = "give the new version of the class another name, and let migrate replace the instances"


class StateMigration:
    """Loads one pickle from the `old` object for use by the `new` object.

    Instances of the old class become instances of the new one. Other classes take their latest code
    from the new class or from `others`. `level` is the island's feature level.
    """

    def __init__(self, new: ObjectState, old: ObjectState, others: Classes, level: int) -> None:
        self._new, self._old, self._by_name = new.code, old.code, level >= Feature.FIELDS_BY_NAME
        self._catalogue, self._old_catalogue = new.catalogue, old.catalogue
        self._shares = level >= Feature.SHARED_CLASSES
        self._has_stubs = level >= Feature.FUNCTION_TEXT
        self._is_same_code = self._has_stubs and new.code.fingerprint == old.code.fingerprint
        self._sent = {(module, name): packed for module, name, packed in others}
        self._names = dict.fromkeys((*new.catalogue.names(), *self._sent))
        self._old_layouts = layouts_in(old.code.packed) if self._by_name else {}
        self._loader = FieldMatcher(new.catalogue, self._find, self._old_layouts.get)
        self._loader.matches_digests = level >= Feature.MEMBER_DIGESTS
        self._moves: dict[Key, Key] = {}  # maps old names to new ones
        self._orphans: dict[type, Key] = {}  # old classes apparently missing from the new program

    def load(self, packed: bytes) -> Any:
        """Load the state, to be passed to `migrate` and then checked by `finish`.

        Raises `Refused` or any unpickling error.
        """
        if not self._by_name:
            with self._loading():
                return unpack(packed, self._catalogue, self._find)
        try:
            with self._loading():
                state = self._loader.load(packed)
                self._keep_former_names()
        except Mismatch as error:
            raise self._refused(f"{error}. Undo that change, or {_REPLACE}") from None
        return state

    def finish(self, state_of: Callable[[], Any]) -> None:
        """Validate the state after `migrate`.

        Raises `Refused` if an instance is missing a field, or its class is missing from the new
        program.
        """
        self._loader.drop_removed()
        if not self._orphans and not self._loader.incomplete:
            return
        problems = set()

        def inspect(value: Any) -> tuple[Any, ...] | None:
            if isinstance(value, type) and value in self._orphans:
                problems.add(self._orphaned(self._orphans[value]))
            elif reason := self._loader.missing_field(value):
                problems.add(f"{reason}. Let migrate set it in each instance")
                return tuple, ()  # it may be impossible to pickle
            return None

        pack(state_of(), self._catalogue, inspect)
        if problems:
            raise self._refused(min(problems))

    def load_arguments(self, payload: bytes) -> Any:
        """Load a timer's arguments, which `migrate` cannot change.

        Raises `Mismatch`, `Refused` or any unpickling error.
        """
        if not self._by_name:
            return self.load(payload)
        with self._loading():
            arguments = self._loader.load_complete(payload)
        if self._orphans:
            raise Mismatch(f"the new code has no class {'.'.join(min(self._orphans.values()))}")
        return arguments

    @contextmanager
    def _loading(self) -> Iterator[None]:
        catalogue = self._catalogue
        catalogue.find_successor = (
            self._successor if self._by_name else self._successor_below_level_8
        )
        try:
            with catalogue.sharing(self._shares):
                yield
        finally:
            catalogue.find_successor = None

    def _successor(self, key: Key, packed: bytes) -> type:
        """Return the class that replaces the old class `key`."""
        if key == self._old.key:
            return self._new.cls
        if self._is_change_held_back(key, packed):
            del self._sent[key], self._names[key]
        if (match := self._match(key)) is not None:
            return self._new_class(match)
        catalogue, old = self._catalogue, self._old_class(key, packed)
        if self._shares and packed:
            # Reload the class so that it refers to the same classes as it would after a snapshot.
            for referenced in layouts_in(packed):
                if referenced == self._old.key or self._match(referenced) is not None:
                    successor = catalogue.find(referenced, b"")
                    if catalogue.get(referenced) is None:
                        catalogue.former[referenced] = successor
            old = None
        cls = old or catalogue.get(key) or catalogue.load(packed)
        # This program may simply not import a class that only ever arrived in calls.
        if is_user_module(key[0]) and (not packed or self._namesakes(key)):
            self._orphans[cls] = key
        return cls

    def _is_change_held_back(self, key: Key, packed: bytes) -> bool:
        """Return whether an arrived class has changed, although the object's class has not.

        The change takes effect with the next real upgrade, whose `migrate` may be written for it.
        """
        return (
            self._is_same_code
            and self._old.python == PYTHON
            and key in self._sent
            and self._catalogue.get(key) is None
            and bool(packed)
            and not missing_functions(packed)
            and not has_same_code(packed, self._sent[key])
        )

    def _successor_below_level_8(self, key: Key, packed: bytes) -> type | None:
        if key == self._old.key:
            return self._new.cls
        catalogue = self._catalogue
        if (found := _same_name(key, catalogue.names())) is not None:
            return catalogue.get(found)
        if (found := _same_name(key, self._sent)) is not None:
            return catalogue.load(self._sent[found])
        return self._old_class(key, packed)

    def _match(self, key: Key) -> Key | None:
        """Return the new program's name for the old class `key`, or None if uncertain."""
        if key in self._names:
            return key
        candidates = self._namesakes(key)
        if len(candidates) > 1 or key not in self._old_layouts:
            candidates = [name for name in candidates if self._has_moved(key[0], name[0])]
        if len(candidates) != 1:
            return None
        self._moves[key] = candidates[0]
        sources = sorted(old for old, new in self._moves.items() if new == candidates[0])
        if len(sources) > 1:
            first, second, new = map(".".join, (*sources[:2], candidates[0]))
            raise Mismatch(f"both {first} and {second} would become {new}")
        return candidates[0]

    def _namesakes(self, key: Key) -> list[Key]:
        """Return the classes with the same name that exist only in the new program."""
        return [name for name in self._names if name[1] == key[1] and name not in self._old_layouts]

    def _has_moved(self, old: str, new: str) -> bool:
        """Return whether module `old` appears to have been renamed to `new`.

        This is the case if it is or was the main program, moved into or out of a package, or
        defines the object's class.
        """
        return (
            "__main__" in (old, new)
            or new.endswith(f".{old}")
            or old.endswith(f".{new}")
            or (old, new) == (self._old.key[0], self._new.key[0])
        )

    def _new_class(self, key: Key) -> type:
        catalogue = self._catalogue
        if key in self._sent and key not in catalogue.names():
            return catalogue.load(self._sent[key])
        return catalogue.get(key) or self._new.cls

    def _old_class(self, key: Key, packed: bytes) -> type | None:
        """Return the old class, or None if its code is in the pickle. Raises `Refused`."""
        if self._old.python == PYTHON:
            return self._old_catalogue.get(key)
        if packed and self._has_stubs:
            return None
        self._old.needs_level |= bool(packed)
        raise Refused(
            ClassNeeded(
                f"the state contains instances of {'.'.join(key)}, whose code was compiled by "
                f"Python {self._old.python}: have {self._new.name} refer to that class"
            )
        )

    def _keep_former_names(self) -> None:
        """Let programs that still use the old names send instances of the new classes."""
        catalogue = self._catalogue
        for key in self._names:
            catalogue.former.pop(key, None)
        aliases = [key for key, packed in self._sent.items() if key not in layouts_in(packed)]
        for key in dict.fromkeys((*self._old_layouts, *self._moves, *aliases)):
            if key in aliases or self._match(key) not in (None, key):
                catalogue.former[key] = catalogue.find(key, b"")

    def _find(self, module: str, name: str) -> Any:
        old, new = self._old, self._new
        if old.python != PYTHON and makes_code(module, name) and not self._has_stubs:
            old.needs_level = True
            raise Refused(
                ClassNeeded(
                    "the state contains a function or a class whose code was compiled by Python "
                    f"{old.python}, and which has no name by which {new.name} could refer to it"
                )
            )
        key = module, name
        known = key == old.key or key in self._sent or self._catalogue.get(key) is not None
        return self._catalogue.find(key, b"") if known else None

    def _orphaned(self, key: Key) -> str:
        return (
            f"it contains instances of {'.'.join(key)}, and the new code has no such class. If the "
            f"class still exists, import it in the module {self._new.key[0]}. If it was renamed, "
            f"write `{key[1]} = NewName` after its definition. Or let migrate replace the instances"
        )

    def _refused(self, why: str) -> Refused:
        return Refused(InvalidClass(f"{self._new.name} cannot take over the state: {why}"))


def _same_name(key: Key, names: Iterable[Key]) -> Key | None:
    """Find the entry in `names` for the class formerly known as `key`.

    A file's module name is `__main__` when it runs as the main program, but not when it is
    imported.
    """
    module, name = key
    candidates = [other for other in names if other[1] == name and "__main__" in (module, other[0])]
    return key if key in names else next(iter(candidates), None)


def migrate_timers(
    timers: Timers, new: ObjectState, old: ObjectState, others: Classes, level: int
) -> list[TimerOrder]:
    """Convert an object's timers for its new class, or raise `InvalidClass`."""
    orders: list[TimerOrder] = []
    for name, timer in timers:
        label = f"the timer {name!r} of {new.name!r}"
        if new.code.methods.get(timer.method) is not False:
            raise InvalidClass(
                f"{new.code.name} has no method {timer.method!r}, which {label} will call: "
                "keep it until there is no such timer"
            )
        try:
            arguments = StateMigration(new, old, others, level).load_arguments(timer.payload)
            payload = pack(arguments, new.catalogue)
        except BaseException as error:
            why = f"the arguments of {label} cannot be taken over: {format_error(error)}"
            raise InvalidClass(why) from error
        if level >= Feature.FIELDS_BY_NAME and (
            why := _signature_mismatch(new.code, old.code, timer.method, arguments[0])
        ):
            raise InvalidClass(
                f"{new.code.name}.{timer.method} cannot take the arguments of {label}: {why}. "
                "Until there is no such timer, only add parameters at the end, with defaults"
            )
        orders.append((name, tuple(timer._replace(payload=payload))))
    return orders


def _signature_mismatch(
    new: DeployedClass, old: DeployedClass, method: str, args: tuple[Any, ...]
) -> str:
    """Explain why the new version of a method cannot take `args`, or return "" if it can."""
    try:
        signature_of(new.functions[method]).bind(None, *args)
    except TypeError as error:
        return str(error)
    before = old.about.get("parameters", {}).get(method, [])[: len(args)]
    after = new.about["parameters"][method]
    moved = (name for at, name in enumerate(before) if name in after and after.index(name) != at)
    return next((f"the parameter {name!r} has moved" for name in moved), "")
