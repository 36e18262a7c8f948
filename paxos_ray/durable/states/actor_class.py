"""The class of durable actors in a host, and the form of their states.

A state is the pickle of the actor's attributes if they are all plain, and otherwise of the actor.
It refers to the classes of the deployment by name, so new code gets it with its own classes.
"""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.calling.large_values import expand
from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.code.import_guard import ImportGuard, watch_imports
from paxos_ray.durable.code.installed_code import installed_code
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.code.ray_handles import RESULT_WARNING, is_ray_handle
from paxos_ray.durable.code.task_errors import TASK_MARK, as_task_error
from paxos_ray.durable.collections.base import DurableCollection, being_pickled
from paxos_ray.durable.collections.owner import current_collections, touched_items
from paxos_ray.durable.data.deployment_fields import (
    ANY_PYTHON,
    Deployed,
    Migration,
    imports_of,
    layouts_of,
    source_of,
)
from paxos_ray.durable.data.values import plain_pickle
from paxos_ray.durable.hosted import hosting_of
from paxos_ray.durable.states.answers import AnswerLoader
from paxos_ray.durable.states.imported_code import ImportedCode
from paxos_ray.durable.states.loaded_code import LoadedCode
from paxos_ray.durable.states.own_code import OwnCode, PatchableMethods
from paxos_ray.durable.states.pickled_code import PickledCode
from paxos_ray.durable.states.state_pickling import (
    StateLoader,
    attributes_of,
    has_finalizer,
    state_digest,
    without_finalizer,
)
from paxos_ray.durable.states.state_reducer import StateReducer
from paxos_ray.durable.transient import transient_names
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.classes.decorators import is_pinned, is_workflow
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import (
    CannotSnapshot,
    InvalidArguments,
    InvalidClass,
    OperationFailed,
    RemoteTraceback,
    TooLarge,
    format_error,
)
from paxos_ray.machines.pickling.by_value import (
    Key,
    LimitedBuffer,
    Reduce,
    pack,
    unpack,
    using,
)
from paxos_ray.machines.pickling.changed_classes import Mismatch
from paxos_ray.machines.pickling.database_rows import has_row_library
from paxos_ray.machines.pickling.exceptions import raised_here
from paxos_ray.machines.pickling.layouts import Layout, layout_of

T = TypeVar("T")

_PICKLING = ("__getstate__", "__reduce__", "__reduce_ex__", "__getnewargs__", "__slots__")


class FreshValue:
    """The large pickle that a step of this host has just stored. It saves reading that back."""

    def __init__(self, pickled: bytes) -> None:
        self._pickled = pickled

    def take(self) -> bytes:
        """The pickle; empty from the second time on."""
        pickled, self._pickled = self._pickled, b""
        return pickled


class ActorClass:
    """The code of a deployment of this `group`, loaded. Raises `InvalidClass` if that fails. `warn`
    is told of values in states that will change their meaning."""

    def __init__(
        self, client: Client, group: str, deployment: Deployed, warn: Callable[[str], None]
    ) -> None:
        self._client = client
        self.fresh_values: WeakValueDictionary[bytes, FreshValue] = WeakValueDictionary()
        """The fresh large values, by their placeholders. Their attempts hold them."""
        self._deployment = deployment
        self._warn = warn
        self._refuses_renames = False
        self.name = deployment["class"]
        self.generation = deployment["generation"]
        self.fingerprint = deployment["fingerprint"]
        self.version = f"{self.fingerprint} {self.generation}"
        """A string that changes with the code, and with each new migration."""
        hosts = client.link.hosts
        program = hosts.code_for(group, deployment) if isinstance(hosts, ProgramHosts) else None
        self._code: LoadedCode
        if (source := source_of(deployment)) is not None:
            modules = deployment["modules"] if isinstance(hosts, ProgramHosts) else ()
            self._code = ImportedCode(client, group, source, modules)
        elif program is not None:
            self._code = OwnCode(program, deployment)
        else:
            self._code = PickledCode(client, deployment, warn)
        code = self._code
        self.cls: Any = code.cls
        self.catalogue = code.catalogue
        self.application = code.catalogue.application
        self.alarms = code.alarms
        self.shared = code.shared
        self.globals = code.globals
        self.lend_names = code.lend_names
        is_beside = self.application is not None and self.application.prefix
        self.needs_loader: Callable[[bytes], bool] = bool if is_beside else needs_loader
        """Pickle alone would give an earlier version the classes of the current one."""
        if not is_beside and has_row_library():
            self.needs_loader = _needs_loader_with_rows
        self.functions: dict[str, Any] = functions_of(self.cls)
        if program is not None:
            originals = program.functions if program.cls is self.cls else self.functions
            self.functions = PatchableMethods(self.cls, originals)
        self.queries = frozenset(name for name, query in deployment["methods"].items() if query)
        self.workflows = frozenset(
            name for name, function in self.functions.items() if is_workflow(function)
        )
        self.pinned = frozenset(name for name in self.workflows if is_pinned(self.functions[name]))
        self.answers = AnswerLoader(code, bool(self.pinned or deployment.get("is_earlier")))
        self.hosting = hosting_of(self.cls)
        self.transients = transient_names(self.cls)
        self._is_simple = _has_only_attributes(self.cls)
        self._layouts = [(change.since, change.unpack()) for change in layouts_of(deployment)]
        self.reducer = StateReducer(code, warn)
        is_own = program is not None
        self._installed = installed_code(deployment, self.cls, self.arguments, is_own)
        self._strict = copy(self)
        self._strict._refuses_renames = True  # noqa: SLF001 - of this class
        self.call_arguments = self._strict.arguments
        """Loads the arguments of a call `strictly`: a call may be older than this code."""

    @property
    def layouts(self) -> Mapping[Key, Layout]:
        """The layouts of the deployment's classes that declare fields or members."""
        return self._code.layouts()

    def import_guard(self) -> ImportGuard | None:
        """An import guard for a run that is pinned to this code; None if it imports no file of the
        user."""
        if isinstance(self._code, OwnCode):
            watch_imports(imports_of(self._deployment))
        has_files = imports_of(self._deployment) or self._installed
        return ImportGuard(self._deployment, self._installed) if has_files else None

    def strictly(self) -> ActorClass:
        """A copy that refuses arguments, results and errors in which a field may have been renamed.
        Unlike states, these have no migration that could save the value."""
        return self if self._refuses_renames else self._strict

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments of a call. Raises `InvalidArguments`."""
        try:
            if payload.startswith(PLACEHOLDER):
                payload = expand(self._client, payload)
            if not self.needs_loader(payload):
                return pickle.loads(payload)  # type: ignore[no-any-return]
            args, kwargs = self._load_call(payload)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            raise InvalidArguments(f"the arguments cannot be read: {format_error(error)}") from None
        return args, kwargs

    def mismatch_in(self, payload: bytes) -> str:
        """Says which field or member in the arguments of a call does not fit its present class;
        empty if they fit, or cannot be loaded for another reason."""
        try:
            if payload.startswith(PLACEHOLDER):
                payload = expand(self._client, payload)
            if self.needs_loader(payload):
                self.strictly()._load_call(payload)  # noqa: SLF001 - of this class
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            return str(error) if isinstance(error, Mismatch) else ""
        return ""

    def _load_call(self, pickled: bytes) -> Any:
        loader = StateLoader(self.catalogue)
        loader.warn = self._warn
        loader.refuses_renames = self._refuses_renames
        with AtHome(self._client):
            return loader.load_complete(pickled)

    def create(self, complete: Callable[[Any], Any]) -> Any:
        """A new actor. `complete` waits for a coroutine."""
        args, kwargs = self.arguments(self._deployment["arguments"])
        if not inspect.iscoroutinefunction(self.cls.__init__):
            return self.cls(*args, **kwargs)
        instance = self.cls.__new__(self.cls)
        complete(instance.__init__(*args, **kwargs))
        return instance

    def pack(self, instance: Any) -> bytes:
        """The state of an actor. Raises `CannotSnapshot` unless it can be loaded again."""
        if type(instance).__name__ != self.cls.__name__:  # a copy may be of a subclass
            self._warn(
                f"`self.__class__` is not {self.name}, whose methods all calls run. Keep what "
                "changes in an attribute"
            )
        attributes = attributes_of(instance)
        aside = {}  # the transient attributes, which the actor lacks while it is pickled
        for name in self.transients:
            if name in attributes:
                aside[name] = attributes.pop(name)
        try:
            state = plain_pickle(attributes) if self._is_simple else None
            if state is None:
                state = _as_state(self._checked_pickle, instance)
                self.reducer.check_views(attributes)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = f"the state of {self.name} cannot be stored: {format_error(error)}"
            raise CannotSnapshot(why + self._advice(attributes)) from None
        finally:
            attributes.update(aside)
        return state

    def pack_copy(self, instance: Any, reduce: Reduce, most_bytes: int) -> bytes:
        """The state of an actor that is in use, with `reduce` in place of the `reducer`. Unlike
        `pack`, it does not change the actor meanwhile. Raises `CannotSnapshot`, `TooLarge`."""

        def stored(state: Any) -> Any:
            if type(state) is tuple and state:  # the attributes, and the slots
                return stored(state[0]), *state[1:]
            if type(state) is not dict:
                return state
            return {n: each for n, each in state.copy().items() if n not in self.transients}

        def reduce_part(value: Any) -> tuple[Any, ...] | None:
            reduced = reduce(value)
            if value is not instance or not self.transients:
                return reduced
            make, arguments, *rest = reduced or value.__reduce_ex__(5)
            return make, arguments, *map(stored, rest[:1]), *rest[1:]

        def pickle_into(buffer: LimitedBuffer, value: Any) -> bytes:
            with AtHome(self._client):
                packer = partial(pack, known=self.catalogue, reduce=reduce_part, buffer=buffer)
                return _as_state(packer, value)

        buffer = LimitedBuffer(most_bytes)
        try:
            packed = pickle_into(buffer, instance)
            # With the form that `pack` gives it, a query sees at once that it has changed nothing.
            return (self._is_simple and plain_pickle(stored(attributes_of(instance)))) or packed
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = "it is too large" if buffer.is_exceeded else format_error(error)
        for name, attribute in stored(attributes_of(instance)).items():
            try:
                pickle_into(LimitedBuffer(most_bytes), attribute)
            except BaseException:  # noqa: BLE001 - likewise
                why += (
                    f". The cause is `self.{name}`: keep that in a variable of the method, or "
                    "declare it with @paxos_ray.transient"
                )
                break
        raise TooLarge(why) if buffer.is_exceeded else CannotSnapshot(why)

    def load(
        self,
        state: bytes,
        version: int,
        migrate: Callable[[Any], Any] | None = None,
        *,
        is_copy: bool = False,
    ) -> Any:
        """The actor of a state. Fields and members of enums are matched by name, and `migrate` gets
        it before they must be complete. No `__del__` runs for one that `is_copy`. Raises whatever
        unpickling raises."""
        if not self.needs_loader(state):
            instance = self._instance_of(pickle.loads(state), is_copy)
            return instance if migrate is None else migrate(instance)
        loader = self.loader(version, is_copy)
        if migrate is None:
            with AtHome(self._client):
                value = _as_state(loader.load_complete, state)
            return self._instance_of(value, is_copy)
        with AtHome(self._client):
            value = _as_state(loader.load, state)
        collections = current_collections.get()
        collections.migration = loader
        try:
            instance = migrate(self._instance_of(value, is_copy))
        finally:
            collections.migration = None
        if loader.incomplete:
            self._check_fields(instance, loader)
        loader.drop_removed()
        return instance

    def pack_value(self, value: Any, is_result: bool = True) -> bytes:
        """The pickle of a step's result or call. Raises anything, unless it can be loaded again."""

        def reduce(part: Any) -> tuple[Any, ...] | None:
            if is_ray_handle(type(part)):
                self.reducer.needs_loader = True
                if is_result and not self._client.link.hosts.is_detached(part):
                    self._warn(RESULT_WARNING)
                return None
            if not is_result:  # the process of a detached step has the same deployment
                if reduced := self._code.reduce_for_step(part):
                    return reduced
            return None if isinstance(part, DurableCollection) else self.reducer.reduce(part)

        return plain_pickle(value) or self._checked_pickle(value, reduce)

    def load_value(self, packed: bytes, version: int) -> Any:
        """The inverse of `pack_value`. Raises whatever unpickling raises, and `ValueLost`."""
        if packed.startswith(PLACEHOLDER):
            fresh = self.fresh_values.get(packed)
            packed = (fresh and fresh.take()) or expand(self._client, packed)
        if not self.needs_loader(packed):
            return pickle.loads(packed)
        loader = self.loader(version, is_copy=False)
        loader.refuses_renames = self._refuses_renames
        with AtHome(self._client):
            return loader.load_complete(packed)

    def load_error(self, packed: bytes, traceback: str) -> Exception:
        """The exception of a step. Raises `Mismatch`, but only `strictly`."""
        if self._refuses_renames:
            try:
                self.load_value(packed, self.generation)  # it has the code of its classes
            except Mismatch:
                raise
            except Exception:  # noqa: BLE001 - the method gets only its text
                pass
        with AtHome(self._client):
            error = raised_here(packed, partial(unpack, catalogue=self.catalogue))
        if error is None:
            last_line = traceback.rpartition("\n")[2]
            error = OperationFailed(last_line)
        if packed.endswith(TASK_MARK):
            error = as_task_error(error)
        error.__cause__ = RemoteTraceback(traceback)
        return error

    def loader(
        self, version: int, is_copy: bool, code_of: Callable[[str], bytes] | None = None
    ) -> StateLoader:
        """A loader for one pickle that this `version` of the code has written."""
        layouts = next(known for since, known in reversed(self._layouts) if since <= version)
        loader = StateLoader(
            self.catalogue,
            self._code.find_function,
            layouts.get,
            is_copy=is_copy,
            has_finalizers=self._code.has_finalizers,
            code_of=code_of,
        )
        loader.warn = self._warn
        return loader

    def largest_attribute(self, instance: Any) -> str:
        """The name of the attribute with the largest pickle; empty if that is not known."""
        sizes = {"": 0}
        for name, value in attributes_of(instance).items():
            with suppress(Exception), AtHome(self._client):  # `__getstate__` may leave it out
                if name not in self.transients:
                    sizes[name] = len(pack(value, self.catalogue, self._reduce_for_checks))
        return max(sizes, key=sizes.__getitem__)

    def is_same(self, state: bytes, version: int, new_state: bytes) -> bool:
        """Whether a new pickle has the same value as an earlier one. Its bytes may differ."""
        old = self.load(state, version, is_copy=True)
        new = self.load(new_state, self.generation, is_copy=True)
        with AtHome(self._client):
            return _as_state(state_digest, old) == _as_state(state_digest, new)

    def load_migration(self, migration: Migration) -> Callable[[Any], Any]:
        """The function of a migration. Raises whatever unpickling raises."""
        if migration.python not in (PYTHON, ANY_PYTHON):
            raise InvalidClass(
                f"it was compiled by Python {migration.python}: pass it to island.actors again"
            )
        with AtHome(self._client), using(self.catalogue):
            function: Callable[[Any], Any] = self._code.load_function(migration.packed)
        return function

    def _check_fields(self, instance: Any, loader: StateLoader) -> None:
        """Raises `Mismatch` if a value that a migration has left in the actor lacks a field."""

        def check(value: Any) -> tuple[Any, ...] | None:
            if reason := loader.missing_field(value):
                raise Mismatch(reason)
            if isinstance(value, DurableCollection):
                return list, (), None, iter(touched_items(value))
            return self.reducer.reduce(value)

        for name in self.transients:
            attributes_of(instance).pop(name, None)
        with AtHome(self._client):
            pack(instance, self.catalogue, check)

    def _reduce_for_checks(self, value: Any) -> tuple[Any, ...] | None:
        return (list, ()) if isinstance(value, DurableCollection) else self.reducer.reduce(value)

    def _instance_of(self, value: Any, is_copy: bool) -> Any:
        """The actor, for the value of a state: that is either the actor or its attributes."""
        if type(value) is not dict:
            return value
        cls = self.cls
        if is_copy and has_finalizer(cls):
            cls = without_finalizer(cls)
        try:
            instance = cls.__new__(cls)
        except TypeError:  # it takes the constructor's arguments
            instance = object.__new__(cls)
        if hasattr(cls, "__setstate__") and layout_of(self.cls).form == "class":
            instance.__setstate__(value)
        elif self._is_simple:
            attributes_of(instance).update(value)
        else:
            for name, attribute in value.items():
                object.__setattr__(instance, name, attribute)
        return instance

    def _checked_pickle(self, value: Any, reduce: Reduce | None = None) -> bytes:
        """The pickle of a value. It is loaded on trial now, while the call can still be undone."""
        with AtHome(self._client):
            packed = pack(value, self.catalogue, reduce or self.reducer.reduce)
            if self.reducer.needs_loader:
                StateLoader(self.catalogue, is_copy=True).load(packed)
            else:
                unpack(packed, self.catalogue)
        return packed

    def _advice(self, attributes: Mapping[str, Any]) -> str:
        for name, attribute in attributes.items():
            try:
                self._checked_pickle(attribute)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return f". The cause is `self.{name}`: declare it with @paxos_ray.transient"
        return ""


def _has_only_attributes(cls: type) -> bool:
    """Whether the `__dict__` of an instance is all that its pickle needs."""
    if layout_of(cls).form != "class":
        return False
    bases = cls.__mro__[:-1]  # without `object`
    if any(name in vars(base) for base in bases for name in _PICKLING):
        return False
    return all(base.__module__ != "builtins" for base in bases)


def _as_state(work: Callable[[Any], T], argument: Any) -> T:
    token = being_pickled.set(True)
    try:
        return work(argument)
    finally:
        being_pickled.reset(token)


def needs_loader(packed: bytes) -> bool:
    """Whether a pickle may have a user's class or a handle. It spells out the module of each
    function that it calls, so this errs only towards the slower way, as for such a string."""
    # `in` takes several times as long for a short pickle.
    return packed.find(b"paxos_ray") >= 0 or packed.find(b"ray._private") >= 0


def _needs_loader_with_rows(packed: bytes) -> bool:
    """Whether a pickle `needs_loader`, or may have a row, which can name only its library."""
    return (
        packed.find(b"paxos_ray") >= 0
        or packed.find(b"ray._private") >= 0
        or packed.find(b"sqlalchemy.orm") >= 0
        or packed.find(b"django.db") >= 0
    )
