"""A host's registry of user classes: one per name, however the class was loaded."""

import builtins
import sys
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import reduce
from importlib import import_module
from types import CodeType, FunctionType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.code.import_guard import import_guard, note_imported
from paxos_ray.durable.code.reach import code_in
from paxos_ray.durable.states.state_pickling import DeployedClassLoader
from paxos_ray.machines.user_code.annotations import repair_class
from paxos_ray.machines.user_code.applications import Key, key_of
from paxos_ray.machines.user_code.by_value import keep_pickle
from paxos_ray.machines.user_code.bytecode import CACHED, imported_by, in_file
from paxos_ray.machines.user_code.checks.constant_identity import storing_warning
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.loader import load_class
from paxos_ray.machines.user_code.reducer import on_loaded
from paxos_ray.machines.user_code.user_modules import is_user_module

if TYPE_CHECKING:
    from paxos_ray.durable.code.ray_ids import RayIds

_READ_IN_FULL = (type, FunctionType, dict, list, tuple, set, frozenset)
_FUNCTIONS = (FunctionType, CACHED)
_MAX_COMPARED = 32  # pickles per class; each program produces its own


class UnequalConstant(NamedTuple):
    """A constant that is not equal to its copies, and the `warning` to log if it is stored."""

    value: Any  # held so that its id is not reused
    warning: str


class ClassTable:
    """Loads a deployment's code and keeps one class per name.

    `imports` lists the modules that the code's functions import in their bodies. Such an import
    returns the class that the host already has. `sys.modules` is not modified, because a test
    island's hosts share it with the user's program.

    `label` is appended to the code's file names so that tracebacks do not read those files.
    """

    def __init__(
        self, imports: Collection[str], warn: Callable[[str], None], label: str = ""
    ) -> None:
        self.label = label
        self.classes: dict[Key, type] = {}
        self.functions: dict[Key, Any] = {}
        """The first function loaded under each name, including its decorators."""
        self.builtins = {**vars(builtins), "__import__": self._import}
        """The builtins for functions that import a user module."""
        self.constants: dict[int, UnequalConstant] = {}
        """The constants that are not equal to their copies, by their `id`."""
        self._arrived: dict[Key, dict[int, str]] = {}  # pickle hash -> code digest
        self.imports = imports
        self._warn = warn
        self._on_loaded = on_loaded.get()
        self._checked: set[Key] = set()
        self._views: dict[ModuleType, Any] = {}

    def load(self, packed: bytes, ids: RayIds | None = None) -> Any:
        """Load a pickle that contains code, resolving its classes through this table.

        Classes in any pickles that follow it are also added, up to the first pickle that fails to
        load. Newly loaded code gets its IDs from `ids`.
        """
        loader = _Loader(packed, self)
        value = loader.load()
        with suppress(Exception):  # `EOFError` after the last one
            while True:
                for cls in loader.identified:
                    self.classes.setdefault(key_of(cls), cls)
                loader.load()
        for scope in loader.importing:  # cloudpickle reset the builtins; inner functions need them
            scope["__builtins__"] = self.builtins
        for cls in loader.new_classes:
            with suppress(Exception):  # reading annotations runs the user's code
                repair_class(cls)
        objects = loader.memo.copy()
        values = objects.values()
        loader.memo.clear()  # break a reference cycle that the garbage collector cannot see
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
        """Return the named class, importing it now if a method might import it later."""
        module, name = key
        if key not in self.classes and module in self.imports:
            with suppress(Exception):  # the method will see the error when it imports the module
                cls: Any = reduce(getattr, name.split("."), import_module(module))
                if isinstance(cls, type) and key_of(cls) == key:
                    self.member(sys.modules[module], name, cls)
        return self.classes.get(key)

    def add(self, key: Key, packed: bytes) -> type:
        """Register and return a class that arrived with a value. The first thread wins."""
        cls: type = self.load(packed)
        keep_pickle(cls, packed)
        self._arrived.setdefault(key, {hash(packed): digest_of(code_in(cls))})
        return self.classes.setdefault(key, cls)

    def compare(self, key: Key, packed: bytes) -> None:
        """Warn if a class that arrived with an earlier value now arrives with different code."""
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
        """Add a value to `constants` if it is not equal to its copies."""
        if warning := storing_warning(value, name):
            self.constants[id(value)] = UnequalConstant(value, warning)

    def member(self, module: ModuleType, name: str, value: Any) -> Any:
        """Return the object that actor code should see for a member of an imported module."""
        if isinstance(value, ModuleType):
            return self._view(value)
        if isinstance(value, type):
            known = self._register(value)
            if known is not value:
                return known
        if (module.__name__, name) not in self._checked and not name.startswith("__"):
            self._checked.add((module.__name__, name))
            with suppress(Exception):  # reducing a user value can raise anything
                self._check_member(value, f"`{module.__name__}.{name}`")
        return value

    def _check_member(self, value: Any, label: str) -> None:
        """Record the constant and classes found in a member of an imported module.

        Warns if the table already has a different class under the same name.
        """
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
        """Register a user class and return the class to use in its place.

        A class is added only if its name identifies it and is not already taken.
        """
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
        if view is None:  # another thread may win the race
            view = self._views.setdefault(module, _ModuleView(module, self))
        return view


class _ModuleView:
    """A module proxy that resolves attributes through `ClassTable.member`."""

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
        """The globals of the functions that import a user module."""
        self.identified: list[type] = []
        """The new classes that can be identified by name.

        Before 0.8, most classes were pickled with only the last part of their name.
        """
        self.pickled_ids: dict[type, str] = {}
        """The IDs that cloudpickle gave the new classes in the process that pickled them."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name != "_make_function":
            return found

        def make(code: CodeType, scope: dict[str, Any], *rest: Any) -> FunctionType:
            # Generated code is recognized by its file name.
            if self._table.label and not code.co_filename.startswith("<"):
                code = in_file(code, code.co_filename + self._table.label)
            if not any(imported_by(code, scope.get("__package__"))):
                return found(code, scope, *rest)  # type: ignore[no-any-return]
            self.importing.append(scope)
            scope["__builtins__"] = self._table.builtins  # captured when the function is created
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
