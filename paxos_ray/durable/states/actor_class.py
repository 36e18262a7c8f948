"""The user's class in a host, and all pickles that must be read or written with its code.

These are the states of actors, the arguments of calls, and the results and errors of steps. They
refer to the classes of the application only by name. `ActorClass` looks these names up in the code
of one deployment, so data that earlier code has written arrives with the present classes. A
`StateLoader` then matches their fields by name. That is slow, so a pickle that cannot have such a
class goes to the standard `pickle` instead.

Each deployment has a *generation*, a number that is higher than that of its predecessor. States and
results are stored with the generation that has written them, which tells which fields their classes
had then.

States and results are loaded on trial as soon as they are pickled. A value that cannot be loaded
then fails its own call, which is undone, instead of making the actor unusable after a restart.
"""

from __future__ import annotations

import inspect
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.calling.large_values import expand
from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.code.field_defaults import field_defaults_of
from paxos_ray.durable.code.import_guard import ImportGuard, watch_imports
from paxos_ray.durable.code.installed_code import installed_code
from paxos_ray.durable.code.program_code import ProgramCode
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.code.ray_handles import RESULT_WARNING, is_ray_handle
from paxos_ray.durable.code.task_errors import TASK_MARK, as_task_error
from paxos_ray.durable.collections.base import DurableCollection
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
from paxos_ray.durable.states.state_forms import actor_from, as_state, has_only_attributes
from paxos_ray.durable.states.state_pickling import (
    StateLoader,
    attributes_of,
    state_digest,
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
    format_error,
)
from paxos_ray.machines.pickling.applications import Application
from paxos_ray.machines.pickling.by_value import (
    Key,
    Reduce,
    pack,
    unpack,
    using,
)
from paxos_ray.machines.pickling.changed_classes import Mismatch
from paxos_ray.machines.pickling.database_rows import has_row_library
from paxos_ray.machines.pickling.exceptions import raised_here
from paxos_ray.machines.pickling.layouts import Layout


class FreshValue:
    """The large result that a step of this host has just stored. The workflow's method gets this
    pickle, so the host need not read it back from the island."""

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
        self.client = client
        self._deployment = deployment
        self._warn = warn
        self.name = deployment["class"]
        self.generation = deployment["generation"]
        self.fingerprint = deployment["fingerprint"]
        self.version = f"{self.fingerprint} {self.generation}"
        """Names this code and its generation. It is not the number `Runner.version`."""
        self.fresh_values: WeakValueDictionary[bytes, FreshValue] = WeakValueDictionary()
        """The large results that steps have just stored, by their placeholders. Each stays only as
        long as its attempt."""

        program = _passed_by_program(client, group, deployment)
        self._code = code = _load_code(client, group, deployment, program, warn)
        self.cls: Any = code.cls
        self.catalogue = code.catalogue
        self.application = code.catalogue.application
        self.lend_names = code.lend_names
        # These find mistakes with shared and global values. `Runner` reports them after each turn.
        self.alarms = code.alarms
        self.shared = code.shared
        self.globals = code.globals

        self.functions: dict[str, Any] = functions_of(self.cls)
        if program is not None:  # the program may patch its class, as tests do
            originals = program.functions if program.cls is self.cls else self.functions
            self.functions = PatchableMethods(self.cls, originals)
        self.field_defaults = field_defaults_of({**self.functions, "__init__": self.cls.__init__})
        self.queries = frozenset(name for name, query in deployment["methods"].items() if query)
        self.workflows = frozenset(
            name for name, function in self.functions.items() if is_workflow(function)
        )
        self.pinned = frozenset(name for name in self.workflows if is_pinned(self.functions[name]))
        self.hosting = hosting_of(self.cls)
        self.transients = transient_names(self.cls)
        self.has_only_attributes = has_only_attributes(self.cls)

        self.needs_loader = _test_for_loader(self.application)
        """Says whether a pickle needs a `StateLoader`."""
        self.answers = AnswerLoader(code, bool(self.pinned or deployment.get("is_earlier")))
        self.reducer = StateReducer(code, warn)
        self._layouts = [(change.since, change.unpack()) for change in layouts_of(deployment)]
        self._refuses_renames = False
        is_own = program is not None
        self._installed = installed_code(deployment, self.cls, self.arguments, is_own)

        # This is a copy, so it must be made last.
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
        """A copy that refuses arguments, results and errors in which a field may have been renamed,
        instead of dropping the old field. Unlike a state, such a value has no migration that could
        move it to the new name."""
        return self if self._refuses_renames else self._strict

    # -- actors and their states ----------------------------------------------------------------

    def create(self, complete: Callable[[Any], Any]) -> Any:
        """A new actor. `complete` waits for a coroutine."""
        args, kwargs = self.arguments(self._deployment["arguments"])
        if "__init__" in self.field_defaults:
            kwargs |= self.field_defaults["__init__"].for_call(args, kwargs)
        if not inspect.iscoroutinefunction(self.cls.__init__):
            return self.cls(*args, **kwargs)
        instance = self.cls.__new__(self.cls)
        complete(instance.__init__(*args, **kwargs))
        return instance

    def has_transients(self, instance: Any) -> bool:
        """Whether an actor has a value for one of its transient attributes."""
        attributes = attributes_of(instance)
        return any(name in attributes for name in self.transients)

    def pack(self, instance: Any) -> bytes:
        """The state of an actor. Raises `CannotSnapshot` unless it can be loaded again."""
        # Only the names are compared, since a copy may be of a subclass: see `without_finalizer`.
        if type(instance).__name__ != self.cls.__name__:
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
            state = plain_pickle(attributes) if self.has_only_attributes else None
            if state is None:
                state = as_state(self._checked_pickle, instance)
                self.reducer.check_views(attributes)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = f"the state of {self.name} cannot be stored: {format_error(error)}"
            raise CannotSnapshot(why + self._advice(attributes)) from None
        finally:
            attributes.update(aside)
        return state

    def load(
        self,
        state: bytes,
        generation: int,
        migrate: Callable[[Any], Any] | None = None,
        *,
        is_copy: bool = False,
    ) -> Any:
        """The actor of a state that this `generation` has written. No `__del__` runs for one that
        `is_copy`. Raises whatever unpickling raises.

        `migrate` gets the actor, and returns it or its replacement. Until then, objects may lack
        their new fields, and still have those that were removed."""
        if not self.needs_loader(state):
            instance = actor_from(pickle.loads(state), self.cls, self.has_only_attributes, is_copy)
            return instance if migrate is None else migrate(instance)
        loader = self.loader(generation, is_copy)
        if migrate is None:
            with AtHome(self.client):
                value = as_state(loader.load_complete, state)
            return actor_from(value, self.cls, self.has_only_attributes, is_copy)
        with AtHome(self.client):
            value = as_state(loader.load, state)
        collections = current_collections.get()
        collections.migration = loader  # the items that it reads may be incomplete, too
        try:
            instance = migrate(actor_from(value, self.cls, self.has_only_attributes, is_copy))
        finally:
            collections.migration = None
        if loader.incomplete:
            self._check_fields(instance, loader)
        loader.drop_removed()
        return instance

    def is_same(self, state: bytes, generation: int, new_state: bytes) -> bool:
        """Whether a new pickle has the same value as an earlier one. Its bytes may differ."""
        old = self.load(state, generation, is_copy=True)
        new = self.load(new_state, self.generation, is_copy=True)
        with AtHome(self.client):
            return as_state(state_digest, old) == as_state(state_digest, new)

    def largest_attribute(self, instance: Any) -> str:
        """The name of the attribute with the largest pickle; empty if that is not known."""
        sizes = {"": 0}
        for name, value in attributes_of(instance).items():
            with suppress(Exception), AtHome(self.client):  # `__getstate__` may leave it out
                if name not in self.transients:
                    sizes[name] = len(pack(value, self.catalogue, self._reduce_without_items))
        return max(sizes, key=sizes.__getitem__)

    def load_migration(self, migration: Migration) -> Callable[[Any], Any]:
        """The function of a migration. Raises whatever unpickling raises."""
        if migration.python not in (PYTHON, ANY_PYTHON):
            raise InvalidClass(
                f"it was compiled by Python {migration.python}: pass it to island.actors again"
            )
        with AtHome(self.client), using(self.catalogue):
            function: Callable[[Any], Any] = self._code.load_function(migration.packed)
        return function

    # -- arguments, and the values of steps -----------------------------------------------------

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The arguments of a call. Raises `InvalidArguments`."""
        try:
            if payload.startswith(PLACEHOLDER):
                payload = expand(self.client, payload)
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
                payload = expand(self.client, payload)
            if self.needs_loader(payload):
                self.strictly()._load_call(payload)  # noqa: SLF001 - of this class
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            return str(error) if isinstance(error, Mismatch) else ""
        return ""

    def pack_value(self, value: Any, is_result: bool = True) -> bytes:
        """The pickle of a step's result or checkpoint. Unless it `is_result`, the value is the call
        of a detached step. Raises whatever pickling it, or loading it on trial, raises."""

        def reduce(part: Any) -> tuple[Any, ...] | None:
            if is_ray_handle(type(part)):
                self.reducer.needs_loader = True
                # A result is stored, so it may outlive the Ray actor of a handle.
                if is_result and not self.client.link.hosts.is_detached(part):
                    self._warn(RESULT_WARNING)
                return None
            if not is_result:  # the process of a detached step has the same deployment
                if reduced := self._code.reduce_for_step(part):
                    return reduced
            # Outside of a state, a collection pickles itself with its items.
            return None if isinstance(part, DurableCollection) else self.reducer.reduce(part)

        return plain_pickle(value) or self._checked_pickle(value, reduce)

    def load_value(self, packed: bytes, generation: int) -> Any:
        """The inverse of `pack_value`. Raises whatever unpickling raises, and `ValueLost`."""
        if packed.startswith(PLACEHOLDER):
            fresh = self.fresh_values.get(packed)
            packed = (fresh and fresh.take()) or expand(self.client, packed)
        if not self.needs_loader(packed):
            return pickle.loads(packed)
        loader = self.loader(generation, is_copy=False)
        loader.refuses_renames = self._refuses_renames
        with AtHome(self.client):
            return loader.load_complete(packed)

    def load_error(self, packed: bytes, traceback: str) -> Exception:
        """The exception of a step, with its `traceback` as its cause. If it cannot be loaded, an
        `OperationFailed` has its text. A class from `strictly` raises `Mismatch` if the fields of
        the exception's values do not fit."""
        if self._refuses_renames:
            # This only checks its fields. The pickle has the code of its classes, so the generation
            # that has written it does not matter.
            try:
                self.load_value(packed, self.generation)
            except Mismatch:
                raise
            except Exception:  # noqa: BLE001 - the method gets only its text
                pass
        with AtHome(self.client):
            error = raised_here(packed, partial(unpack, catalogue=self.catalogue))
        if error is None:
            last_line = traceback.rpartition("\n")[2]
            error = OperationFailed(last_line)
        if packed.endswith(TASK_MARK):  # a Ray task has raised it
            error = as_task_error(error)
        error.__cause__ = RemoteTraceback(traceback)
        return error

    # -- for all pickles ------------------------------------------------------------------------

    def loader(
        self, generation: int, is_copy: bool, code_of: Callable[[str], bytes] | None = None
    ) -> StateLoader:
        """A loader for one pickle that this `generation` has written."""
        layouts = next(known for since, known in reversed(self._layouts) if since <= generation)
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

    def _load_call(self, pickled: bytes) -> Any:
        """Load arguments. Their generation is not known, since any program may have sent them."""
        loader = StateLoader(self.catalogue)
        loader.warn = self._warn
        loader.refuses_renames = self._refuses_renames
        with AtHome(self.client):
            return loader.load_complete(pickled)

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
        with AtHome(self.client):  # pickling visits all values; the pickle itself is not needed
            pack(instance, self.catalogue, check)

    def _reduce_without_items(self, value: Any) -> tuple[Any, ...] | None:
        return (list, ()) if isinstance(value, DurableCollection) else self.reducer.reduce(value)

    def _checked_pickle(self, value: Any, reduce: Reduce | None = None) -> bytes:
        """The pickle of a value. It is loaded on trial now, while the call can still be undone."""
        with AtHome(self.client):
            packed = pack(value, self.catalogue, reduce or self.reducer.reduce)
            if self.reducer.needs_loader:
                StateLoader(self.catalogue, is_copy=True).load(packed)
            else:
                unpack(packed, self.catalogue)
        return packed

    def _advice(self, attributes: Mapping[str, Any]) -> str:
        """Names the first attribute that cannot be stored, if there is one."""
        for name, attribute in attributes.items():
            try:
                self._checked_pickle(attribute)
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                return f". The cause is `self.{name}`: declare it with @paxos_ray.transient"
        return ""


def _passed_by_program(client: Client, group: str, deployment: Deployed) -> ProgramCode | None:
    """On an embedded island, the very class that the program has passed for this deployment."""
    hosts = client.link.hosts
    return hosts.code_for(group, deployment) if isinstance(hosts, ProgramHosts) else None


def _load_code(
    client: Client,
    group: str,
    deployment: Deployed,
    program: ProgramCode | None,
    warn: Callable[[str], None],
) -> LoadedCode:
    """The code from the application's files, from the `program`, or else from its pickle."""
    if (source := source_of(deployment)) is not None:
        modules = deployment["modules"] if isinstance(client.link.hosts, ProgramHosts) else ()
        return ImportedCode(client, group, source, modules, deployment.get("former_packages", ()))
    if program is not None:
        return OwnCode(program, deployment)
    return PickledCode(client, deployment, warn)


def _test_for_loader(application: Application | None) -> Callable[[bytes], bool]:
    """The quickest function that says, for this code, whether a pickle needs a `StateLoader`."""
    if application is not None and application.prefix:
        # This is an earlier version, which was imported beside the current one under other module
        # names. The standard pickle would give it the classes of the current one.
        return lambda _: True
    return _needs_loader_with_rows if has_row_library() else _needs_loader


def _needs_loader(packed: bytes) -> bool:
    """Whether a pickle may have a user's class or a handle. These are made by functions of this
    package or of Ray, and a pickle spells out the module of each function that it calls. A string
    that happens to have such a name only takes the slower way."""
    # `in` takes several times as long for a short pickle.
    return packed.find(b"paxos_ray") >= 0 or packed.find(b"ray._private") >= 0


def _needs_loader_with_rows(packed: bytes) -> bool:
    """Whether a pickle `_needs_loader`, or may have a database row, which can name only its ORM."""
    return (
        packed.find(b"paxos_ray") >= 0
        or packed.find(b"ray._private") >= 0
        or packed.find(b"sqlalchemy.orm") >= 0
        or packed.find(b"django.db") >= 0
    )
