"""The user's class on a host, and every pickle that must be read or written with its code.

These pickles hold actor state, call arguments, and step results and errors. They refer to
application classes only by name. `ActorClass` resolves the names in one deployment's code, so data
written by earlier code is loaded with the current classes. A `StateLoader` then matches fields by
name. Matching is slow, so a pickle that cannot contain such a class is loaded with the standard
`pickle` module instead.

Each deployment has a *generation* number that is higher than its predecessor's. States and results
are stored with the generation that wrote them, which identifies the fields their classes had at the
time.

States and results are test-loaded as soon as they are pickled. A value that cannot be loaded then
fails and rolls back its own call, instead of making the actor unusable after a restart.
"""

import inspect
import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from io import IOBase
from typing import Any
from weakref import WeakValueDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.calling.large_values import expand
from paxos_ray.durable.calling.waiters import Arguments
from paxos_ray.durable.code.deployment import check_constructor, functions_of
from paxos_ray.durable.code.field_types import ChangedTypes
from paxos_ray.durable.code.import_guard import ImportGuard, watch_imports
from paxos_ray.durable.code.installed_code import installed_code
from paxos_ray.durable.code.program_code import ProgramCode
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.code.ray_handles import RESULT_WARNING, is_ray_handle
from paxos_ray.durable.code.versions import can_run_migration
from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.collections.owner import current_collections, touched_items
from paxos_ray.durable.data.buffer_index import CHUNK_BYTES
from paxos_ray.durable.data.deployment_fields import (
    Deployed,
    Migration,
    imports_of,
    is_explicit,
    layouts_of,
    source_of,
)
from paxos_ray.durable.data.values import MESSAGE_BYTES, plain_pickle
from paxos_ray.durable.hosted import hosting_of
from paxos_ray.durable.states.loaded_code import AnswerLoader, LoadedCode
from paxos_ray.durable.states.own_code import OwnCode, PatchableMethods
from paxos_ray.durable.states.state_buffers import Buffers
from paxos_ray.durable.states.state_pickling import (
    StateLoader,
    actor_from,
    as_state,
    has_only_attributes,
    state_digest,
)
from paxos_ray.durable.states.state_reducer import StateReducer
from paxos_ray.durable.states.state_splitting import BuffersTooLarge, Packed, StateSplitter
from paxos_ray.durable.transient import transients_of
from paxos_ray.machines.actors.runs.values import PLACEHOLDER
from paxos_ray.machines.classes.decorators import is_pinned, is_workflow
from paxos_ray.machines.errors import (
    CannotSnapshot,
    InvalidArguments,
    InvalidClass,
    OperationFailed,
    RemoteTraceback,
    TooLarge,
    format_error,
)
from paxos_ray.machines.user_code.applications import Application, Key
from paxos_ray.machines.user_code.by_value import pack, unpack, using
from paxos_ray.machines.user_code.changed_classes import Mismatch
from paxos_ray.machines.user_code.checks.unfaithful_pickles import UnfaithfulPickle
from paxos_ray.machines.user_code.database_rows import has_row_library
from paxos_ray.machines.user_code.exceptions import TASK_MARK, as_task_error, raised_here
from paxos_ray.machines.user_code.field_defaults import field_defaults_of
from paxos_ray.machines.user_code.layouts import Layout
from paxos_ray.machines.user_code.loader import CODE_MARK
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.reductions.common import attributes_of


class FreshValue:
    """A large result that a step on this host just stored.

    The workflow method uses this pickle, so the host does not have to read it back from the island.
    """

    def __init__(self, pickled: bytes) -> None:
        self._pickled = pickled

    def take(self) -> bytes:
        """Return and release the pickle. Later calls return empty bytes."""
        pickled, self._pickled = self._pickled, b""
        return pickled


class ActorClass:
    """The loaded code of one deployment of `group`.

    Raises `InvalidClass` if loading fails. `warn` is called for values in actor state whose meaning
    will change.
    """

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
        """Identifies this code and its generation. Not the same as the number `Runner.version`."""
        self.fresh_values: WeakValueDictionary[bytes, FreshValue] = WeakValueDictionary()
        """Newly stored large step results, by placeholder. Each lives as long as its attempt."""

        # An embedded island's hosts run the class object that the program itself deployed.
        hosts = client.link.hosts
        program = hosts.code_for(group, deployment) if isinstance(hosts, ProgramHosts) else None
        self._code = code = _load_code(client, group, deployment, program, warn)
        self.cls: Any = code.cls
        self.catalogue = code.catalogue
        self.application = code.catalogue.application
        self.lend_names = code.lend_names
        # These detect misuse of shared and global values, which `Runner` reports after each turn.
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
        self.transients = tuple(transients_of(self.cls))
        self.has_only_attributes = has_only_attributes(self.cls)

        self.needs_loader = _choose_loader_check(self.application)
        """Returns whether a pickle needs a `StateLoader`."""
        self.answers = AnswerLoader(code, bool(self.pinned or deployment.get("is_earlier")))
        self.reducer = StateReducer(code, warn)
        self.splitter = StateSplitter(client, self.catalogue)
        self._layouts = [(change.since, change.unpack()) for change in layouts_of(deployment)]
        self.types = ChangedTypes(deployment, self.cls)
        self._refuses_renames = False
        is_own = program is not None
        self._installed = installed_code(deployment, self.cls, self.arguments, is_own)

        # This is a copy, so it must be made last.
        self._strict = copy(self)
        self._strict._refuses_renames = True  # noqa: SLF001 - same class
        self.call_arguments = self._strict.arguments
        """Loads call arguments in strict mode (`strictly`), since a call may predate this code."""

    @property
    def layouts(self) -> Mapping[Key, Layout]:
        """The layouts of the deployment's classes that declare fields or members."""
        return self._code.layouts()

    def import_guard(self) -> ImportGuard | None:
        """Return an import guard for a run pinned to this code, if it imports any user files."""
        if isinstance(self._code, OwnCode):
            watch_imports(imports_of(self._deployment))
        has_files = imports_of(self._deployment) or self._installed
        return ImportGuard(self._deployment, self._installed) if has_files else None

    def strictly(self) -> ActorClass:
        """Return a copy that rejects values in which a field may have been renamed.

        This applies to arguments, results and errors, whose old field would otherwise be dropped.
        Unlike state, they have no migration that could move the field to its new name.
        """
        return self if self._refuses_renames else self._strict

    # -- actors and their states ----------------------------------------------------------------

    def constructor_arguments(self, payload: bytes | None) -> Arguments | None:
        """Return the arguments in a creation's `payload`, or the group's if there is no payload.

        Returns None if the group has `auto_create=False` instead. Raises `InvalidArguments`.
        """
        if payload is None:
            args, kwargs = self.arguments(self._deployment["arguments"])
            return None if is_explicit(args) else (args, kwargs)
        args, kwargs = self.call_arguments(payload)
        check_constructor(self.cls, args, kwargs)
        return args, kwargs

    def create(self, arguments: Arguments, complete: Callable[[Any], Any]) -> Any:
        """Create an actor. `complete` runs a coroutine to completion."""
        args, kwargs = arguments
        if "__init__" in self.field_defaults:
            kwargs |= self.field_defaults["__init__"].for_call(args, kwargs)
        if not inspect.iscoroutinefunction(self.cls.__init__):
            return self.cls(*args, **kwargs)
        instance = self.cls.__new__(self.cls)
        complete(instance.__init__(*args, **kwargs))
        return instance

    def has_transients(self, instance: Any) -> bool:
        """Return whether any of the actor's transient attributes is set."""
        attributes = attributes_of(instance)
        return any(name in attributes for name in self.transients)

    def pack(self, instance: Any, earlier: Buffers | None = None, loadable: bytes = b"") -> Packed:
        """Pickle an actor's state, and copy the buffers that differ from the `earlier` ones.

        Raises `TooLarge`, or `CannotSnapshot` if the state could not be loaded again. That test is
        skipped for `loadable`, a pickle that this code has already loaded with those buffers.
        """
        # Compare only names, since a copy may be a subclass instance (see `without_finalizer`).
        if type(instance).__name__ != self.cls.__name__:
            self._warn(
                f"`self.__class__` is not {self.name}, but calls always run that class's methods. "
                "Store the part that changes in an attribute instead"
            )
        attributes = attributes_of(instance)
        aside = {}  # transient attributes, removed from the actor during pickling
        for name in self.transients:
            if name in attributes:
                aside[name] = attributes.pop(name)
        try:
            packed: Packed | None = None
            if self.has_only_attributes:
                is_large = self.splitter.has_seen_large
                state = None if is_large else plain_pickle(attributes)
                if state is not None and len(state) <= CHUNK_BYTES:
                    return state, None
                if is_large or state is not None:
                    packed = self.splitter.pack_plain(attributes, earlier)
            if packed is None:
                split = partial(self.splitter.pack, self.reducer.reduce, earlier, self.test_load)
                wholes: dict[int, Any] = {}
                split = partial(split, ordinary=self.reducer.skipped(), loadable=loadable)
                packed = as_state(partial(split, wholes=wholes), instance)
                self.reducer.check_views(attributes, wholes)
        except BuffersTooLarge as error:
            raise TooLarge(f"the call was undone: this {self.name} is too large: {error}") from None
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = f"the state of {self.name} cannot be stored: {format_error(error)}"
            raise CannotSnapshot(why + self._advice(attributes)) from None
        finally:
            attributes.update(aside)
        return packed

    def load(
        self,
        state: bytes,
        generation: int,
        migrate: Callable[[Any], Any] | None = None,
        *,
        is_copy: bool = False,
        buffers: Buffers | None = None,
    ) -> Any:
        """Load an actor from a pickle written by `generation`, with a private copy of its buffers.

        With `is_copy`, no `__del__` runs for the result. Unpickling errors propagate.

        `migrate` receives the actor and returns it or a replacement. Until it returns, objects may
        be missing their new fields and still have the removed ones.
        """
        if not self.needs_loader(state):
            value = pickle.loads(state, buffers=buffers)
            instance = actor_from(value, self.cls, self.has_only_attributes, is_copy)
            instance = instance if migrate is None else migrate(instance)
        else:
            loader = self.loader(generation, is_copy)
            loader.buffers = buffers or ()
            instance = self._load_with(loader, state, migrate, is_copy)
        types = self.types
        if types.since and (generation < types.since or migrate or types.covers_items):
            types.check(instance, generation)
        return instance

    def _load_with(
        self, loader: StateLoader, state: bytes, migrate: Callable[[Any], Any] | None, is_copy: bool
    ) -> Any:
        if migrate is None:
            with home.set(self.client):
                value = as_state(loader.load_complete, state)
            return actor_from(value, self.cls, self.has_only_attributes, is_copy)
        with home.set(self.client):
            value = as_state(loader.load, state)
        collections = current_collections.get()
        collections.migration = loader  # items that the migration reads may be incomplete too
        try:
            instance = migrate(actor_from(value, self.cls, self.has_only_attributes, is_copy))
        finally:
            collections.migration = None
        if loader.incomplete:
            self._check_fields(instance, loader)
        loader.drop_removed()
        return instance

    def is_same(self, first: Packed, generation: int, second: Packed) -> bool:
        """Return whether two states hold the same value, even if their bytes differ."""
        (state, buffers), (new_state, new_buffers) = first, second
        old = self.load(state, generation, is_copy=True, buffers=buffers)
        new = self.load(new_state, self.generation, is_copy=True, buffers=new_buffers)
        with home.set(self.client):
            return as_state(state_digest, old) == as_state(state_digest, new)

    def largest_attribute(self, instance: Any) -> str:
        """Return the name of the attribute with the largest pickle, or "" if unknown."""
        sizes = {"": 0}
        for name, value in attributes_of(instance).items():
            with suppress(Exception):  # `__getstate__` may leave it out
                if name not in self.transients:
                    sizes[name] = self.splitter.pickle_size(self._reduce_without_items, value)
        return max(sizes, key=sizes.__getitem__)

    def load_migration(self, migration: Migration) -> Callable[[Any], Any]:
        """Load a migration function. Unpickling errors propagate."""
        if not can_run_migration(migration):
            raise InvalidClass(
                f"it was compiled by Python {migration.python}: pass it to island.actors again"
            )
        with home.set(self.client), using(self.catalogue):
            function: Callable[[Any], Any] = self._code.load_function(migration.packed)
        return function

    # -- arguments and step values --------------------------------------------------------------

    def arguments(self, payload: bytes) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Unpickle a call's arguments. Raises `InvalidArguments`."""
        try:
            if payload.startswith(PLACEHOLDER):
                payload = expand(self.client, payload)
            # Searching large arguments for names would take longer than loading them.
            if len(payload) <= MESSAGE_BYTES and not self.needs_loader(payload):
                return pickle.loads(payload)  # type: ignore[no-any-return]
            args, kwargs = self._load_call(payload)
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            raise InvalidArguments(f"the arguments cannot be read: {format_error(error)}") from None
        return args, kwargs

    def mismatch_in(self, payload: bytes) -> str:
        """Describe the field or member in a call's arguments that no longer matches its class.

        Returns an empty string if everything matches or loading fails for another reason.
        """
        try:
            if payload.startswith(PLACEHOLDER):
                payload = expand(self.client, payload)
            if self.needs_loader(payload):
                self.strictly()._load_call(payload)  # noqa: SLF001 - same class
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            return str(error) if isinstance(error, Mismatch) else ""
        return ""

    def pack_value(self, value: Any, is_result: bool = True) -> bytes:
        """Pickle a step's result or checkpoint, or a detached step's call if `is_result` is false.

        Errors from pickling or test-loading the value propagate.
        """

        def reduce(part: Any) -> tuple[Any, ...] | None:
            if is_ray_handle(type(part)):
                self.reducer.needs_loader = True
                # Results are stored, so a handle in one may outlive its Ray actor.
                if is_result and not self.client.link.hosts.is_detached(part):
                    self._warn(RESULT_WARNING)
                return None
            if not is_result:  # a detached step's process has the same deployment
                if reduced := self._code.reduce_for_step(part):
                    return reduced
            # Outside of a state, a collection pickles itself with its items.
            return None if isinstance(part, DurableCollection) else self.reducer.reduce(part)

        return plain_pickle(value) or self._checked_pickle(value, reduce)

    def load_value(self, packed: bytes, generation: int) -> Any:
        """Load the output of `pack_value`. Raises `ValueLost` or any unpickling error."""
        if packed.startswith(PLACEHOLDER):
            fresh = self.fresh_values.get(packed)
            packed = (fresh and fresh.take()) or expand(self.client, packed)
        if not self.needs_loader(packed):
            return pickle.loads(packed)
        loader = self.loader(generation, is_copy=False)
        loader.refuses_renames = self._refuses_renames
        with home.set(self.client):
            value = loader.load_complete(packed)
        if self._refuses_renames and generation < self.types.since:
            self.types.check(value, generation)
        return value

    def load_error(self, packed: bytes, traceback: str) -> Exception:
        """Load a step's exception, with `traceback` as its cause.

        If it cannot be loaded, returns an `OperationFailed` with its message. In strict mode
        (`strictly`), raises `Mismatch` if values in the exception have incompatible fields.
        """
        if self._refuses_renames:
            # Load it only to check the fields. The pickle embeds its classes' code, so the
            # generation that wrote it does not matter.
            try:
                self.load_value(packed, self.generation)
            except Mismatch:
                raise
            except Exception:  # noqa: BLE001 - the method gets only its text
                pass
        with home.set(self.client):
            error = raised_here(packed, partial(unpack, catalogue=self.catalogue))
        if error is None:
            last_line = traceback.rpartition("\n")[2]
            error = OperationFailed(last_line)
        if packed.endswith(TASK_MARK):  # raised by a Ray task
            error = as_task_error(error)
        error.__cause__ = RemoteTraceback(traceback)
        return error

    # -- shared pickle helpers ------------------------------------------------------------------

    def loader(
        self, generation: int, is_copy: bool, code_of: Callable[[str], bytes] | None = None
    ) -> StateLoader:
        """Create a loader for one pickle written by `generation`."""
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
        with home.set(self.client):
            value = loader.load_complete(pickled)
        if self._refuses_renames and self.types.since:
            self.types.check(value, generation=0)
        return value

    def _check_fields(self, instance: Any, loader: StateLoader) -> None:
        """Raise `Mismatch` if any value left in the actor after a migration is missing a field."""

        def check(value: Any) -> tuple[Any, ...] | None:
            if reason := loader.missing_field(value):
                raise Mismatch(reason)
            if isinstance(value, DurableCollection):
                return list, (), None, iter(touched_items(value))
            return self.reducer.reduce(value)

        for name in self.transients:
            attributes_of(instance).pop(name, None)
        with home.set(self.client):
            pack(instance, self.catalogue, check)  # only to visit all values

    def _reduce_without_items(self, value: Any) -> tuple[Any, ...] | None:
        return (list, ()) if isinstance(value, DurableCollection) else self.reducer.reduce(value)

    def _checked_pickle(self, value: Any, reduce: Reduce | None = None) -> bytes:
        """Pickle a value and test-load it while the call can still be rolled back."""
        with home.set(self.client):
            packed = pack(value, self.catalogue, reduce or self.reducer.reduce)
            self.test_load(packed)
        return packed

    def test_load(self, packed: bytes, buffers: Iterable[Any] = ()) -> None:
        """Load and discard a pickle that this code just wrote. Unpickling errors propagate."""
        if self.reducer.needs_loader:
            loader = StateLoader(self.catalogue, is_copy=True)
            loader.buffers = buffers
            loader.load(packed)
        else:
            unpack(packed, self.catalogue, buffers=buffers)

    def _advice(self, attributes: Mapping[str, Any]) -> str:
        """Return a hint that names the first attribute that cannot be stored, if any."""
        for name, attribute in attributes.items():
            try:
                self._checked_pickle(attribute)
            except UnfaithfulPickle:  # it has its own advice
                return f". The cause is `self.{name}`"
            except BaseException:  # noqa: BLE001 - pickling can raise anything
                advice = "declare it with @paxos_ray.transient"
                if isinstance(attribute, Iterator) and not isinstance(attribute, IOBase):
                    advice = "store its position, because a transient iterator would start over"
                elif type(attribute).__name__ == "ObjectRef":
                    advice = "call ray.get before the method returns, or use a workflow step"
                return f". The cause is `self.{name}`: {advice}"
        return ""


def _load_code(
    client: Client,
    group: str,
    deployment: Deployed,
    program: ProgramCode | None,
    warn: Callable[[str], None],
) -> LoadedCode:
    """Load the code from the application's files, from `program`, or else from its pickle."""
    if (source := source_of(deployment)) is not None:
        from paxos_ray.durable.states.imported_code import ImportedCode

        return ImportedCode(client, group, deployment, source)
    if program is not None:
        return OwnCode(program, deployment)
    from paxos_ray.durable.states.pickled_code import PickledCode

    return PickledCode(client, deployment, warn)


def _choose_loader_check(application: Application | None) -> Callable[[bytes], bool]:
    """Return the fastest test of whether a pickle needs a `StateLoader` for this code."""
    if application is not None and application.prefix:
        # This earlier version was imported alongside the current one under different module names.
        # The standard unpickler would give it the current version's classes.
        return lambda _: True
    return _needs_loader_with_rows if has_row_library() else _needs_loader


def _needs_loader(packed: bytes) -> bool:
    """Return whether a pickle may contain a user class, a handle or code.

    These are rebuilt by functions from this package, Ray or cloudpickle, and a pickle spells out
    the module of every function it calls. A string that happens to contain such a name only
    triggers the slow path.
    """
    # `in` takes several times as long for a short pickle.
    return (
        packed.find(b"paxos_ray") >= 0
        or packed.find(b"ray._private") >= 0
        or packed.find(CODE_MARK) >= 0
    )


def _needs_loader_with_rows(packed: bytes) -> bool:
    """Extend `_needs_loader` to database rows, whose pickles may name only their ORM."""
    return (
        _needs_loader(packed)
        or packed.find(b"sqlalchemy.orm") >= 0
        or packed.find(b"django.db") >= 0
    )
