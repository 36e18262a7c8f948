"""The code of a pickled deployment, as used inside the program that deployed it."""

import builtins
from collections.abc import Mapping
from functools import partial, wraps
from io import BytesIO
from types import FunctionType
from typing import Any, Final, override
from weakref import WeakValueDictionary

import cloudpickle

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.durable.code.deployment import ACTOR_CLASS
from paxos_ray.durable.code.local_values import is_mock, lacks_local_values
from paxos_ray.durable.code.program_code import ProgramCode
from paxos_ray.durable.data.deployment_fields import Deployed, is_guarded, layouts_of
from paxos_ray.durable.states.class_table import UnequalConstant
from paxos_ray.durable.states.loaded_code import (
    LoadedCode,
    check_not_moved,
    describe_removed,
    imported_class,
)
from paxos_ray.durable.states.state_pickling import (
    DeployedClassLoader,
    has_finalizer,
    named_functions,
)
from paxos_ray.machines.user_code.applications import Key, is_named, key_of
from paxos_ray.machines.user_code.by_value import Catalogue, class_of_caller, resolve
from paxos_ray.machines.user_code.bytecode import CACHED
from paxos_ray.machines.user_code.checks.class_survey import Survey
from paxos_ray.machines.user_code.checks.constant_identity import storing_warning
from paxos_ray.machines.user_code.checks.shared_values import ClassGuard, GlobalValueWatch
from paxos_ray.machines.user_code.layouts import Layout
from paxos_ray.machines.user_code.loader import load_class
from paxos_ray.machines.user_code.outlines import error_stand_in, is_outline
from paxos_ray.machines.user_code.user_modules import MAIN_MODULES, is_user_module

_FUNCTIONS: Final = (FunctionType, CACHED)
_LOAN_S: Final = 60.0  # a detached step's thread loads its call immediately

_lent: WeakValueDictionary[int, Any] = WeakValueDictionary()


class OwnCode(LoadedCode):
    """The live classes and functions of `program`.

    Writes the same states as a `PickledCode` for the same `deployment`, and never modifies the
    program's objects.
    """

    def __init__(self, program: ProgramCode, deployment: Deployed) -> None:
        self._deployment = deployment
        self._has_local_values = lacks_local_values(program.code)
        self.cls = cls = program.cls
        # A module may have had a different name when the deployment was made.
        self._stored = _by_stored_names(program.classes, deployment)
        self._classes = {key_of(each): each for each in reversed(program.classes)}
        self._by_last_name = {name: each for (_, name), each in self._classes.items()}
        modules = {module for module, _ in self._classes}
        self._former_modules = {*MAIN_MODULES, *deployment["modules"]} - modules
        self.catalogue = Catalogue({key_of(each): each for each in self._stored.values()})
        self.catalogue.find_successor = self._current_class
        self.renamed = {
            id(each): (resolve, (*key, b""))
            for key, each in self._stored.items()
            if key != key_of(each)
        }
        self.alarms = []
        self.constants = {
            id(value): UnequalConstant(value, warning)
            for value, name in program.survey.values
            if (warning := storing_warning(value, name))
        }
        self.shared = ClassGuard.of_bases(cls, is_guarded(deployment))
        self.globals = GlobalValueWatch(Survey(cls, [], [], []))
        self._functions = named_functions(program.survey.functions)
        self.has_finalizers = any(map(has_finalizer, program.classes))

    @override
    def layouts(self) -> Mapping[Key, Layout]:
        stored = layouts_of(self._deployment)[-1].unpack()
        present = {key_of(self._stored[k]): each for k, each in stored.items() if k in self._stored}
        return {**stored, **present}

    @override
    def find_class(self, key: Key) -> type | None:
        module, name = key
        cls = self._classes.get(key) or self._stored.get(key)
        if cls is None and module in self._former_modules:
            cls = self._by_last_name.get(name) or imported_class(self.cls.__module__, name)
        return cls or imported_class(module, name)

    known_class = find_class

    @override
    def find_function(self, key: Key) -> FunctionType | None:
        module, name = key
        if module in self._former_modules:
            module = self.cls.__module__
        return self._functions.get((module, name))

    @override
    def has_namesake(self, cls: type) -> bool:
        is_local = "<locals>" in cls.__qualname__
        return is_local and self._classes.get(key_of(cls), cls) is not cls

    @override
    def reduce_function(self, function: FunctionType) -> tuple[Any, ...] | None:
        """Pickle a user function by value.

        Cloudpickle would store only its name, and a host on Ray may not have the module.
        """
        if self._has_local_values or not is_user_module(function.__module__):
            return None
        pickler: Any = cloudpickle.Pickler(BytesIO())
        return pickler._dynamic_function_reduce(function) if is_named(function) else None  # noqa: SLF001

    @override
    def reduce_for_step(self, value: Any) -> tuple[Any, ...] | None:
        """Pass a function by reference, since a detached step is a thread in this process."""
        is_own = type(value) in _FUNCTIONS and is_user_module(value.__module__)
        if not (is_own or is_mock(value)):
            return None
        _lent[id(value)] = value
        loop = shared_loop()
        loop.call_soon_threadsafe(loop.call_later, _LOAN_S, id, value)  # the timer keeps it alive
        return _borrow, (id(value),)

    @override
    def load_function(self, packed: bytes) -> Any:
        from paxos_ray.machines.user_code.text_loading import load_migration

        return load_migration(packed, self._load_with_own_classes, vars(builtins))

    def _load_with_own_classes(self, packed: bytes) -> Any:
        return DeployedClassLoader(packed, self.known_class).load()

    def _stored_companion(self, key: Key) -> type | None:
        """Load a class that the deployment retained but the program no longer defines."""
        for module, name, packed in self._deployment["companions"]:
            if (module, name) == key:
                return self._classes.setdefault(key, self._load_with_own_classes(packed))
        return None

    def _current_class(self, key: Key, packed: bytes) -> type:
        """Resolve a class in state or arguments to the program's class. Raises `LookupError`."""
        _, name = key
        cls = self.cls if key == ACTOR_CLASS else self.find_class(key)
        if cls is None and (not packed or self.cls.__module__ in MAIN_MODULES):
            cls = self._by_last_name.get(name)
        if cls is None and not packed:
            cls = self._stored_companion(key)
        if cls is None and is_outline(packed):
            cls = error_stand_in(packed, self.find_class)
        if cls is None and not packed:
            raise LookupError(describe_removed(self._deployment["class"], name))
        if cls is not None:
            return cls
        cls = class_of_caller(key, packed, partial(load_class, known=self.known_class))
        return check_not_moved(cls, self._deployment.get("former_packages", ()))


class PatchableMethods(dict[str, Any]):
    """The methods of the program's own class, which may be patched at run time.

    Looking up a patched method, such as a mock, returns the replacement with the original's
    decorator marks.
    """

    def __init__(self, cls: type, originals: Mapping[str, FunctionType]) -> None:
        super().__init__(originals)
        self._cls = cls

    @override
    def get(self, name: str, default: Any = None) -> Any:
        original = super().get(name)
        if original is None:
            return default
        if getattr(self._cls, name, original) is original:
            return original

        @wraps(original)
        def call_replacement(actor: Any, /, *args: Any, **kwargs: Any) -> Any:
            return getattr(actor, name)(*args, **kwargs)

        return call_replacement

    @override
    def __getitem__(self, name: str) -> Any:
        return self.get(name) or super().__getitem__(name)


def _borrow(address: int) -> Any:
    return _lent[address]


def _by_stored_names(classes: list[type], deployment: Deployed) -> dict[Key, type]:
    """Return a deployment's classes, keyed by the names it stored them under."""
    companions = [(module, name) for module, name, _ in deployment["companions"]]
    keys = [(module, name) for module, name in (*deployment["names"], *companions)]
    own = {key_of(each): each for each in reversed(classes)}
    moved = {name: each for (module, name), each in own.items() if (module, name) not in keys}
    found = {key: own.get(key) or moved.get(key[1]) for key in keys}
    return {key: cls for key, cls in found.items() if cls is not None}
