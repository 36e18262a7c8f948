"""The users' classes in a host: one for each name, however it gets there."""

from __future__ import annotations

import builtins
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import cache, reduce
from importlib import import_module
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.code.constant_identity import storing_warning
from paxos_ray.durable.code.import_guard import import_guard, note_imported
from paxos_ray.durable.code.ray_ids import RayIds
from paxos_ray.durable.code.reach import code_in
from paxos_ray.durable.states.state_pickling import DeployedClassLoader
from paxos_ray.machines.pickling.by_value import Key, key_of, load_class
from paxos_ray.machines.pickling.bytecode import imported_by
from paxos_ray.machines.pickling.code_observers import on_loaded
from paxos_ray.machines.pickling.structural_digest import examine_class
from paxos_ray.machines.pickling.user_modules import is_user_module

_READ_IN_FULL = (type, FunctionType, dict, list, tuple, set, frozenset)
_FUNCTIONS = (FunctionType, type(cache(len)))
_MAX_COMPARED = 32  # pickles of one class: each program has its own


class UnequalConstant(NamedTuple):
    """A constant that differs from its copies, and the `warning` for storing it."""

    value: Any  # which keeps its id in use
    warning: str


class ClassTable:
    """Loads the code of a deployment, whose functions import the modules `imports` in their bodies.
    Such an import gives the class that the host has already. `sys.modules` is left alone, since the
    hosts of a test island share it with the user's program.

    A `label` is added to the file names in the code, so that tracebacks do not read those files."""

    def __init__(
        self, imports: Collection[str], warn: Callable[[str], None], label: str = ""
    ) -> None:
        self.label = label
        self.classes: dict[Key, type] = {}
        self.functions: dict[Key, Any] = {}
        """The first that was loaded of each name, with its decorators."""
        self.builtins = {**vars(builtins), "__import__": self._import}
        """The builtins of the functions that import a module of the user."""
        self.constants: dict[int, UnequalConstant] = {}
        """The constants that are not equal to their copies, by their `id`."""
        self._arrived: dict[Key, dict[int, str]] = {}  # a digest of code, by the hash of a pickle
        self.imports = imports
        self._warn = warn
        self._on_loaded = on_loaded.get()
        self._checked: set[Key] = set()
        self._views: dict[ModuleType, Any] = {}

    def load(self, packed: bytes, ids: RayIds | None = None) -> Any:
        """The value of a pickle with code, whose classes are those of the table. The classes in
        further pickles after it are added, too, up to the first that cannot be loaded. New code
        gets these `ids`."""
        loader = _Loader(packed, self)
        value = loader.load()
        with suppress(Exception):  # `EOFError` after the last one
            while True:
                for cls in loader.identified:
                    self.classes.setdefault(key_of(cls), cls)
                loader.load()
        for scope in loader.importing:  # cloudpickle has reset them, and inner functions read them
            scope["__builtins__"] = self.builtins
        objects = loader.memo.copy()
        values = objects.values()
        loader.memo.clear()  # it refers to the loader, and the garbage collector cannot see that
        self._add_functions(values)
        if ids is not None:
            ids.assign(loader.pickled_ids, values)
        if self._on_loaded is not None:
            self._on_loaded(packed, objects)
        return value

    def _add_functions(self, values: Iterable[Any]) -> None:
        functions: list[Any] = [each for each in values if type(each) in _FUNCTIONS]
        wrapped = {id(vars(each).get("__wrapped__")) for each in functions}
        for function in functions:
            if id(function) not in wrapped and hasattr(function, "__qualname__"):
                self.functions.setdefault(key_of(function), function)

    def find(self, key: Key) -> type | None:
        """The class of this name. One that a method may import later is imported now."""
        module, name = key
        if key not in self.classes and module in self.imports:
            with suppress(Exception):  # the method gets the error, when it imports the module
                cls: Any = reduce(getattr, name.split("."), import_module(module))
                if isinstance(cls, type) and key_of(cls) == key:
                    self.member(sys.modules[module], name, cls)
        return self.classes.get(key)

    def add(self, key: Key, packed: bytes) -> type:
        """The class that has arrived with a value, unless another thread was faster."""
        cls: type = self.load(packed)
        self._arrived.setdefault(key, {hash(packed): digest_of(code_in(cls))})
        return self.classes.setdefault(key, cls)

    def compare(self, key: Key, packed: bytes) -> None:
        """Warn if a class that has arrived with a value now arrives with other code."""
        _, name = key
        seen = self._arrived.get(key)
        if not seen or not packed:
            return
        if len(seen) >= _MAX_COMPARED or hash(packed) in seen:
            return
        with suppress(Exception):  # loading runs the user's code
            seen[hash(packed)] = digest_of(code_in(load_class(packed)))
            if len(set(seen.values())) > 1:
                self._warn(
                    f"two versions of `{name}` have arrived in arguments or states, and this "
                    "host runs the first. To deploy the class, name it in an annotation"
                )

    def add_constant(self, value: Any, name: str) -> None:
        """Add a value to `constants`, if it is one of these."""
        if warning := storing_warning(value, name):
            self.constants[id(value)] = UnequalConstant(value, warning)

    def member(self, module: ModuleType, name: str, value: Any) -> Any:
        """What the code of the actors gets for a member of an imported module."""
        if isinstance(value, ModuleType):
            return self._view(value)
        if isinstance(value, type):
            known = self._register(value)
            if known is not value:
                return known
        if (module.__name__, name) not in self._checked and not name.startswith("__"):
            self._checked.add((module.__name__, name))
            with suppress(Exception):  # the reductions of users' values can raise anything
                self._check_member(value, f"`{module.__name__}.{name}`")
        return value

    def _check_member(self, value: Any, label: str) -> None:
        """Record the constant and the classes in a member of an imported module. Warns of classes
        whose names the table has for others."""
        self.add_constant(value, label)
        read: Any = value if isinstance(value, _READ_IN_FULL) else type(value)
        _, classes = examine_class(read)
        for cls in classes:
            known = self._register(cls)
            if known is not cls:
                self._warn(
                    f"{label} is imported inside a function, so it uses "
                    f"a second class `{cls.__qualname__}`, whose values do not equal those "
                    "of the deployed one. Import it at the top of the module"
                )

    def _register(self, cls: type) -> type:
        """Add a user's class that its name identifies, unless the table has one of that name.
        Returns the class to use."""
        if "<" in cls.__qualname__ or not is_user_module(cls.__module__):
            return cls
        return self.classes.setdefault(key_of(cls), cls)

    def _import(self, *args: Any, **kwargs: Any) -> Any:
        module = builtins.__import__(*args, **kwargs)
        if (guard := import_guard.get()) is not None:
            guard.check_imported()
        else:
            note_imported(self.imports)
        return self._view(module)

    def _view(self, module: ModuleType) -> Any:
        if not is_user_module(getattr(module, "__name__", "builtins")):
            return module
        view = self._views.get(module)
        if view is None:  # another thread may be faster
            view = self._views.setdefault(module, _ModuleView(module, self))
        return view


def _labelled(code: CodeType, label: str) -> CodeType:
    if code.co_filename.startswith("<"):  # generated code, which is recognized by that name
        return code
    constants = (_labelled(c, label) if type(c) is CodeType else c for c in code.co_consts)
    return code.replace(co_filename=code.co_filename + label, co_consts=tuple(constants))


class _ModuleView:
    """Stands for a module, and gives its members as `ClassTable.member` does."""

    def __init__(self, module: ModuleType, table: ClassTable) -> None:
        object.__setattr__(self, "parts", (module, table))

    def __getattribute__(self, name: str) -> Any:
        module, table = object.__getattribute__(self, "parts")
        if name == "__reduce_ex__":
            return lambda _: (import_module, (module.__name__,))
        return table.member(module, name, getattr(module, name))

    def __setattr__(self, name: str, value: Any) -> None:
        module, _ = object.__getattribute__(self, "parts")
        setattr(module, name, value)

    def __delattr__(self, name: str) -> None:
        module, _ = object.__getattribute__(self, "parts")
        delattr(module, name)


class _Loader(DeployedClassLoader):
    def __init__(self, packed: bytes, table: ClassTable) -> None:
        super().__init__(packed, table.classes.get)
        self._table = table
        self.importing: list[dict[str, Any]] = []
        """The global variables of the functions that import a module of the user."""
        self.identified: list[type] = []
        """The new classes that their names identify. Before release 0.8, most had only the last
        part of their names in pickles."""
        self.pickled_ids: dict[type, str] = {}
        """Cloudpickle's ids of the new classes, in the process that has pickled them."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name != "_make_function":
            return found

        def make(code: CodeType, scope: dict[str, Any], *rest: Any) -> FunctionType:
            if self._table.label:
                code = _labelled(code, self._table.label)
            if not any(imported_by(code, scope.get("__package__"))):
                return found(code, scope, *rest)  # type: ignore[no-any-return]
            self.importing.append(scope)
            scope["__builtins__"] = self._table.builtins  # a function keeps those that it finds
            return FunctionType(code, scope, *rest)

        return make

    def _make_class(self, key: Key, make: Callable[..., type], args: tuple[Any, ...]) -> type:
        cls = super()._make_class(key, make, args)
        if self.lookups[key] is None:
            self.pickled_ids[cls] = args[-2]
        _, name = key
        # For any class but an enum, cloudpickle's fourth argument is the class's namespace.
        has_full_name = make.__name__ == "_make_skeleton_enum" or "__qualname__" in args[3]
        if has_full_name and "<" not in name:
            self.identified.append(cls)
        return cls
