"""Pickles user values with cloudpickle, including the code of user-defined classes.

The pickle of a class from a user module (see `user_modules`) contains its code, so every citizen
runs exactly the class that was deployed, regardless of what is installed. Within a process, a name
resolves to a single class, wherever the values come from:

* For an object on a citizen, it is the class that the object's class refers to, or else the first
  class of that name to arrive (see `Catalogue`).
* For a caller, it is the caller's own class (see `_same_class`), or else the first to arrive.

Applications deployed from source are the exception: only `outlines` of their classes are pickled.
"""

import functools
import pickle
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from importlib import import_module
from io import BytesIO
from operator import getitem
from types import CodeType, FunctionType, ModuleType
from typing import Any, override
from weakref import WeakKeyDictionary

from paxos_ray.machines.user_code import by_name
from paxos_ray.machines.user_code.applications import (
    VERSION_PACKAGE,
    Application,
    Key,
    current_application,
    is_named,
    key_of,
)
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint
from paxos_ray.machines.user_code.loader import (
    STRIDE_BYTES,
    ClassLoader,
    Find,
    loads,
    was_sent,
)
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode, stubs_in
from paxos_ray.machines.user_code.outlines import (
    error_stand_in,
    generic_model,
    generic_parts,
    is_outline,
    is_stand_in,
    outline_of,
)
from paxos_ray.machines.user_code.reducer import (
    ClassReducer,
    HostReducer,
    Reduce,
    Reducer,
    new_pickler,
    on_packed,
    pack_code,
)
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.stored_code import is_stub, reduce_code
from paxos_ray.machines.user_code.user_modules import (
    MAIN_MODULES,
    is_user_module,
    worker_scripts,
)
from paxos_ray.released_names import keep_names

Classes = tuple[tuple[str, str, bytes], ...]
"""A `(module, name, pickle)` tuple for each class."""


_MAX_LOADED = 64


class Catalogue:
    """The user classes known to one object.

    These are the object's own classes, which are part of its class's pickle, and the classes that
    arrived with values.

    The latter are part of the object's state and must match on all citizens. Otherwise, citizens
    could run different code after a program changes such a class. Classes that arrive with a query
    or a failed call must therefore be forgotten.
    """

    __slots__ = (
        *("_classes", "_loaded", "_own", "_shared"),
        *("application", "find_successor", "former", "shares"),
    )

    def __init__(self, own: Mapping[Key, type], application: Application | None = None) -> None:
        """Create a catalog from the object's own classes.

        `own` is never modified, so objects can share it. Durable actors deployed from source pass
        an `application` instead.
        """
        self.application = application
        self._own = own
        self._classes = dict(own)  # the object's own classes come first
        # Avoids reloading classes on every call. Keyed by the pickle and `shares`.
        self._loaded: dict[tuple[bytes, bool], tuple[type, ClassLoader]] = {}
        self.shares = False
        """Whether arriving classes follow the rules of `Feature.SHARED_CLASSES`."""
        # The classes that arrived while `shares` was set. True if nested in another's pickle.
        self._shared: dict[Key, bool] = {}
        self.former: dict[Key, type] = {}
        """Classes by their pre-upgrade names, which callers may still use."""
        self.find_successor: Callable[[Key, bytes], type | None] | None = None
        """Replaces `get` while the object is taking over another object's state."""

    def get(self, key: Key) -> type | None:
        """Return the class with this name, or None."""
        return self._classes.get(key) or self.former.get(key)

    def get_by_name(self, module: str, name: str) -> type | None:
        """Return the class with this name, or None. Has the signature of a `Find`."""
        return self.get((module, name))

    def find(self, key: Key, packed: bytes) -> type:
        """Return the class with this name, loading it from `packed` if it is unknown."""
        cls = self.get(key) if self.find_successor is None else self.find_successor(key, packed)
        if cls is None:
            cls = self.load(packed)
        self._classes.setdefault(key_of(cls), cls)
        return cls

    def load(self, packed: bytes) -> type:
        """Load a pickled class, resolving the classes it refers to through the catalog."""
        sharing = self.shares
        cached = self._loaded.get((packed, sharing))
        if cached is None or (sharing and not self._lookups_unchanged(cached[1].lookups)):
            loader = ClassLoader(packed, self.get)
            cached = loader.load(), loader
            if not sharing or cached[0] in loader.new_classes:
                _class_pickles[cached[0]] = packed
            if len(self._loaded) >= _MAX_LOADED:
                self._loaded.clear()
            self._loaded[packed, sharing] = cached
        loaded_class, loader = cached
        if sharing and loaded_class in loader.new_classes:
            for cls in (loaded_class, *loader.named_classes()):
                if key_of(cls) not in self._classes:
                    self._classes[key_of(cls)] = cls
                    self._shared[key_of(cls)] = cls is not loaded_class
        return loaded_class

    def _lookups_unchanged(self, lookups: dict[Key, type | None]) -> bool:
        return all(self.get(key) is cls for key, cls in lookups.items())

    @contextmanager
    def sharing(self, shares: bool) -> Iterator[None]:
        """Set `shares` for the duration of a `with` block."""
        before, self.shares = self.shares, shares
        try:
            yield
        finally:
            self.shares = before

    def names(self) -> list[Key]:
        """Return the names of all classes."""
        return list(self._classes)

    def __contains__(self, cls: type) -> bool:
        """Return whether the class is one of the object's own.

        Other classes may be missing in the process that restores the object.
        """
        return self._own.get(key_of(cls)) is cls

    def __len__(self) -> int:
        return len(self._classes)

    def forget(self, since: int) -> None:
        """Forget the classes that arrived after the catalog's length was `since`."""
        while len(self._classes) > since:
            self._shared.pop(self._classes.popitem()[0], None)

    def with_arrived(self, state: Any) -> Any:
        """Wrap `state` so that its pickle includes the arrived classes and `former` names.

        Unpickling the wrapper adds them to the reader's catalog and returns the state.
        """
        if len(self._classes) == len(self._own) and not self.former:  # nearly always
            return state
        arrived: list[Any] = []
        former = [Reduced(add_former_names, (self.former,))] if self.former else []
        marked = False
        for key in list(self._classes)[len(self._own) :]:
            if key in self._shared and not marked:
                arrived += [Reduced(start_sharing, ()), *former]  # later classes may use those
                marked = True
            if not self._shared.get(key):  # otherwise it arrives inside another class again
                arrived.append(self._classes[key])
        if not marked:
            arrived += former
        return Reduced(getitem, ((*arrived, state), -1)) if arrived else state


def start_sharing() -> None:
    """Enable the reader's `Catalogue.shares` for the remaining classes in a state.

    Pickles refer to this function by name, starting at feature level 9.
    """
    catalogue = _catalogue.get()
    if catalogue is not None:
        catalogue.shares = True


def add_former_names(classes: dict[Key, type]) -> None:
    """Add classes to the reader's `Catalogue.former`.

    Pickles refer to this function by name, starting at feature level 8.
    """
    catalogue = _catalogue.get()
    if catalogue is not None:
        catalogue.former.update(classes)


def pack(
    value: Any,
    known: Catalogue | None = None,
    reduce: Reduce | None = None,
    buffer: BytesIO | None = None,
    keep: Callable[[pickle.PickleBuffer], object] | None = None,
    ordinary: Iterable[type] = (),
) -> bytes:
    """Pickle a value.

    The `known` catalog's own classes are pickled by name, so read the pickle with the same
    catalog. `reduce` is called for each class and each object that is not of a built-in type.
    For `keep`, see `pack_in_parts`, and for `ordinary`, see `Reducer`.

    Pickling can raise almost any exception.
    """
    buffer = buffer or BytesIO()
    pickler = new_pickler(ValueReducer, buffer, reduce, keep)
    pickler.known = known
    pickler.ordinary = {cls for cls in ordinary if cls not in pickler.dispatch_table}
    pickler.dump(value)
    return buffer.getvalue()


Buffers = Iterable[Any]
"""The out-of-band buffers of a pickle from `pack_in_parts`."""


def unpack(
    packed: bytes,
    catalogue: Catalogue | None = None,
    find: Find | None = None,
    buffers: Buffers = (),
) -> Any:
    """Unpickle a value, preferring the catalog's class for each name.

    `find` is called for installed classes and functions.
    """
    with _catalogue.set(catalogue):
        return loads(packed, buffers=buffers, find=find)


def is_unpacking() -> bool:
    """Return whether a value of an object or an actor, such as its state, is being unpickled."""
    return _catalogue.get() is not None


def using(catalogue: Catalogue | None) -> AbstractContextManager[object]:
    """Make every unpickler resolve classes like `unpack` for the duration of a `with` block."""
    return _catalogue.set(catalogue)


def makes_code(module: str, name: str) -> bool:
    """Return whether pickles use this function to rebuild a function or class from code."""
    return module.endswith("cloudpickle.cloudpickle") and name.startswith("_make_")


def pack_function(function: Callable[..., Any], reduce: Reduce | None = None) -> bytes:
    """Pickle a function along with all user code that it refers to."""
    return pack_code(ValueReducer, [function], reduce, observer=on_packed.get())


def pack_with_code(value: Any, reduce: Reduce) -> bytes:
    """Pickle a value the way `pack_for_hosts` would if the code referred to it."""
    return pack_code(HostReducer, [value], reduce)


class LimitedBuffer(BytesIO):
    """A buffer for `pack_class` that raises `ValueError` once it exceeds `max_bytes`."""

    def __init__(self, max_bytes: int) -> None:
        super().__init__()
        self._left = max_bytes

    @property
    def is_exceeded(self) -> bool:
        """Whether the buffer has rejected a write."""
        return self._left < 0

    def write(self, data: Any) -> int:
        """See `io.BytesIO`."""
        self._left -= memoryview(data).nbytes
        if self.is_exceeded:
            raise ValueError("the pickle is too large")
        view, write = pickle.PickleBuffer(data).raw(), super().write
        if len(view) <= STRIDE_BYTES:
            return write(view)
        return sum(write(view[at : at + STRIDE_BYTES]) for at in range(0, len(view), STRIDE_BYTES))


def pack_class(cls: type, new_buffer: BytesIO | None = None) -> bytes:
    """Pickle a class along with all user code that it refers to.

    The result is cached. Notebooks modify code in place, so pass an empty `new_buffer` to pickle
    the class again.
    """
    packed = _class_pickles.get(cls) if new_buffer is None else None
    if packed is None:
        packed = _class_pickles[cls] = pack_code(ClassReducer, [cls], None, new_buffer)
    return packed


def keep_pickle(cls: type, packed: bytes) -> None:
    """Make `pack_class` return the pickle that a class came from, if it has another Python's code.

    The class's regenerated methods would not run on an earlier release with that Python.
    """
    if has_bare_bytecode(packed) and stubs_in(packed):
        _class_pickles[cls] = packed


def pack_for_hosts(classes: list[type], buffer: BytesIO, reduce: Reduce) -> bytes:
    """Pickle several classes into one stream.

    The classes share their globals, so a single unpickler must read them in order. `reduce` works
    as in `pack`.

    Unlike `pack_class`, this preserves classes' qualified names and functions' modules. Do not use
    it for replicated classes, whose states and digests contain only the last component of a name.
    """
    for cls in classes:
        _class_pickles.pop(cls, None)  # a notebook may have changed it
    return pack_code(HostReducer, classes, reduce, buffer, on_packed.get())


_class_pickles: WeakKeyDictionary[type, bytes] = WeakKeyDictionary()
_pickles_using: WeakKeyDictionary[type, tuple[frozenset[str], bytes]] = WeakKeyDictionary()
_caller_classes: dict[Key, type] = {}
_catalogue: ContextVar[Catalogue | None] = ContextVar("paxos_ray catalogue", default=None)


def refuse_object_ref(value: Any) -> None:
    """A `Reduce` that raises `TypeError` for an ObjectRef.

    Ray cannot count the references in a pickle, so the value would stay in the object store until
    its owner exits, and then be lost.
    """
    if type(value).__name__ == "ObjectRef":
        raise TypeError(
            "the value of an ObjectRef is lost with its owner, so use ray.get(reference) instead"
        )


def pack_in_parts(value: Any, keep: Callable[[pickle.PickleBuffer], object]) -> bytes:
    """Pickle a value to store, allowing its buffers to be stored out of band.

    `keep` is called with each buffer and returns whether to copy it into the pickle.
    """
    kind = Reducer if current_application() is None else ValueReducer
    buffer = BytesIO()
    new_pickler(kind, buffer, refuse_object_ref, keep).dump(value)
    return buffer.getvalue()


def code_in_pickles(value: Any, known: Catalogue | None) -> bytes:
    """Return the code that `pack` embeds if `value` is a class that needs more than a name."""
    return (isinstance(value, type) and _code_of(value, known)) or b""


def _code_of(cls: type, known: Catalogue | None) -> bytes | None:
    """Return the last argument to `resolve` for a class, or None if it is installed."""
    application = _application_for(cls, known)
    if is_stand_in(cls):
        return outline_of(cls, pack)
    if application is not None and application.owns(cls.__module__):
        return _outline_in(application, cls) or _pack_using(cls, application)
    if not _is_sent_by_value(cls):
        return None
    # Release 0.2 does not recognize an object's own classes if their package is installed.
    if known is not None and cls in known and is_user_module(cls.__module__):
        return b""
    return pack_class(cls) if application is None else _pack_using(cls, application)


def _outline_in(application: Application, cls: type) -> bytes | None:
    """Return an application class's outline, or None if a reader could not find the class."""
    parts = generic_parts(cls)
    if not is_named(parts[0] if parts else cls):
        return None
    return outline_of(cls, lambda value: pack(value, Catalogue({}, application)))


def _application_for(value: Any, known: Catalogue | None) -> Application | None:
    """Return the reader's or writer's application, preferring the one that owns `value`."""
    of_reader = None if known is None else known.application
    module = value.__name__ if type(value) is ModuleType else value.__module__
    if of_reader is not None and of_reader.owns(module):
        return of_reader
    application = current_application() or of_reader
    if application is None and type(module) is str and module.startswith(VERSION_PACKAGE):
        return Application(module.split(".")[1:2])  # a thread has lost its context
    return application


def _pack_using(cls: type, application: Application) -> bytes:
    """Pickle a class like `pack_class`, but refer to the application's members by name."""
    packages, packed = _pickles_using.get(cls, (None, b""))
    if packages != application.packages:
        packed = pack_code(ClassReducer, [cls], functools.partial(_reduce_in, application))
        _pickles_using[cls] = application.packages, packed
    return packed


def _reduce_in(application: Application, value: Any) -> tuple[Any, ...] | None:
    """Reduce an application's class, function or module. Returns None for other values."""
    if type(value) is CodeType:
        return reduce_code(value)
    if type(value) in by_name.KINDS:
        return by_name.reduce_by_name(value, application.owns)
    if isinstance(value, type) and application.owns(value.__module__):
        if outline := _outline_in(application, value):
            return resolve, (*key_of(value), outline)
    return None


class ValueReducer(Reducer):
    """Pickles a user class as a call to `resolve`, and an application's functions by name."""

    known: Catalogue | None = None

    @override
    def _reduce_special(self, value: Any) -> Any:
        if value is resolve:  # cloudpickle would give the same result, but slowly
            return NotImplemented
        if isinstance(value, type):
            if (code := _code_of(value, self.known)) is not None:
                if self.known is None and not is_outline(code):
                    _caller_classes[key_of(value)] = value  # for the values that come back
                return resolve, (*key_of(value), code)
        elif type(value) in by_name.KINDS and (application := _application_for(value, self.known)):
            if reduced := _reduce_in(application, value):
                return reduced
        reduced = super()._reduce_special(value)
        if type(value) is FunctionType:
            if reduced is NotImplemented:
                return by_name.reduce_during_import(value)
            if is_stub(value.__code__):
                _keep_globals(value, reduced)
        return reduced


def _keep_globals(stub: FunctionType, reduced: tuple[Any, ...]) -> None:
    """Add the variables that a stub's original code uses, which cloudpickle cannot see."""
    _, _, (_, attributes), *_ = reduced
    if "__spec__" not in stub.__globals__:  # otherwise they belong to an imported module
        variables = stub.__globals__.items()
        attributes["__globals__"] = {name: each for name, each in variables if name[:2] != "__"}


def resolve(module: str, name: str, packed: bytes) -> type:
    """Return this process's class with the given name, or else load `packed`.

    Pickles refer to this function by name.
    """
    key = (module, name)
    catalogue = _catalogue.get()
    if "[" in name and is_outline(packed):
        is_pickled = catalogue is not None and not catalogue.application and catalogue.get(key)
        if not is_pickled and (model := generic_model(packed)) is not None:
            return model
    if catalogue is not None:
        return catalogue.find(key, packed)
    return class_of_caller(key, packed, loads)


def class_of_caller(key: Key, packed: bytes, load: Callable[[bytes], type]) -> type:
    """Find a class as `resolve` does without a catalog. `load` unpickles the fallback."""
    module, name = key
    if is_outline(packed):
        return _class_in_use(key) or error_stand_in(packed, _class_in_use) or loads(packed)
    local: Any = sys.modules.get(module)
    if local is None and not is_user_module(module):
        with suppress(ImportError):  # it is installed, and its class may be needed later
            local = import_module(module)
    for part in name.split("."):
        local = getattr(local, part, None)
    if isinstance(local, type):
        return local
    if key not in _caller_classes:
        arrived = load(packed)
        keep_pickle(arrived, packed)
        _caller_classes[key] = _same_class(arrived)
    return _caller_classes[key]


def _class_in_use(key: Key) -> type | None:
    """Return the class with this name if the process uses its package, or else None.

    This keeps a command from running an application just because it is installed.
    """
    module, name = key
    with suppress(Exception):  # an import can raise anything
        is_in_use = module.partition(".")[0] in sys.modules or current_application()
        if is_in_use and isinstance(cls := by_name.named_member(module, name), type):
            return cls
    return None


def _same_class(arrived_class: type) -> type:
    """Return this process's class with the same source, or else `arrived_class`.

    The class may have come from another process or have a different module name. A file's module is
    `__main__` when it runs as the main program, but not when it is imported. A Ray worker receives
    the classes in its driver's `__main__`, but they do not appear in its own `__main__`.
    """
    if not arrived_class.__bases__:
        return arrived_class
    base = arrived_class.__bases__[0]
    if _is_sent_by_value(base):
        base = _same_class(base)
    siblings: list[type] = type.__subclasses__(base)  # in creation order
    for sibling in siblings:
        if sibling.__qualname__ == arrived_class.__qualname__:
            is_in_script = sibling.__module__.rpartition(".")[2] in worker_scripts
            if is_in_script and arrived_class.__module__ in MAIN_MODULES and is_named(sibling):
                return sibling  # like any imported class, even if the worker has a newer version
            modules = {sibling.__module__, arrived_class.__module__}
            if len(modules) == 1 or not modules.isdisjoint(MAIN_MODULES):
                if fingerprint(sibling) == fingerprint(arrived_class):
                    return sibling
    return arrived_class


def _is_sent_by_value(cls: type) -> bool:
    return cls.__module__ not in sys.modules or is_user_module(cls.__module__) or was_sent(cls)


keep_names(__name__)
