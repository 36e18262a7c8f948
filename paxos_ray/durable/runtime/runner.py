"""Runs one actor turn in the calling thread and builds its outcome.

A turn processes one call, message or timer. The runner loads or creates the actor if it is not in
memory, calls the method with an `ActorContext`, and pickles the result and the new state. It stores
nothing itself: it returns everything the turn did as an `Outcome`, which the host commits as a
unit.

A failed method must have no effect, so its object is dropped and the next turn reloads the last
state. Exceptions from user code never escape `Runner.run`.

Every actor call passes through `run` and `_call_method`, and a test counts the Python calls that
they make. That is why only their rare paths are separate functions.
"""

import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId, OwnIslands, home
from paxos_ray.client.steps import Repeat, repeats
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.call_keys import MethodKeys
from paxos_ray.durable.calling.large_values import read_patiently
from paxos_ray.durable.calling.waiters import Arguments
from paxos_ray.durable.collections.owner import current_collections
from paxos_ray.durable.context import ActorContext, Invocation
from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.effects import StoredSchedules
from paxos_ray.durable.data.protocol import MUST_EXIST, NO_RESULT, encode_error
from paxos_ray.durable.data.values import (
    MESSAGE_BYTES,
    pack_arguments,
    plain_pickle,
    reduce_sent,
    too_large,
)
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import CALLS, STARTS, Cause, Outcome, TurnKind
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.runtime import method_calls
from paxos_ray.durable.runtime.actor_loops import ActorLoops
from paxos_ray.durable.runtime.diagnostics.misuse import (
    check_arguments,
    encode_raised,
    for_user,
    is_from_foreign_loop,
    refuse_generator,
)
from paxos_ray.durable.runtime.diagnostics.notices import Notices
from paxos_ray.durable.runtime.hooks import (
    DJANGO,
    call_within,
    close_old_connections,
)
from paxos_ray.durable.runtime.schedule_planner import SchedulePlanner, ScheduleReader
from paxos_ray.durable.runtime.state.actor_loading import (
    ActorMigration,
    PendingMigrations,
    load_actor,
)
from paxos_ray.durable.runtime.state.storing import CACHE_SHARE, Instance, StateWriter
from paxos_ray.durable.runtime.transients import Transients
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_pickling import reduce_slotted
from paxos_ray.durable.states.writers import Writers
from paxos_ray.durable.transient import used_transients
from paxos_ray.durable.unstored.numeric_settings import (
    call_isolated,
    check_settings,
    current_settings,
)
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.actors.schema.rows import CREATIONS
from paxos_ray.machines.actors.schema.turn_keys import is_turn_key
from paxos_ray.machines.classes.decorators import is_concurrent
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.context import current_context, runs_durable_actors
from paxos_ray.machines.errors import (
    DoNotRetry,
    IslandFull,
    MachineError,
    OperationFailed,
    TooLarge,
    TooManyMessages,
    TurnCancelled,
    UnknownActor,
    UnknownMethod,
    format_error,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.by_value import LimitedBuffer, pack
from paxos_ray.machines.user_code.changed_classes import receiver
from paxos_ray.machines.user_code.exceptions import reduction
from paxos_ray.machines.user_code.reductions.http_credentials import format_redacted
from paxos_ray.machines.values.scalar_types import ATOMS

_MAX_ERROR_LENGTH = 8_192


class _UserError(Exception):
    """Wraps an exception from user code, which callers receive as is, with its traceback."""


class Runner:
    """Runs the actors in the group `name` with one deployment's code. Thread-safe.

    Trial replays and live queries use shallow copies of a runner with a different `read_items`,
    `load` or `warn`. Code that needs these must look them up on the runner that it was called with.

    Args:
        full: Returns the stores that cannot accept more messages. See `Host.full`.
        on_failed_migration: Called with a failed migration's digest and error.
        read_items: Reads a collection page for a turn's actor, blocking until it arrives.
        notices: The class that reports warnings and alarms.

    Raises:
        InvalidClass: The deployment's code cannot be loaded.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        deployment: Deployed,
        full: Callable[[], Mapping[str, int]],
        on_failed_migration: Callable[[str, str], None],
        read_items: Callable[[Turn, PageRequest], ItemsPage],
        notices: type[Notices] = Notices,
    ) -> None:
        self._client = client
        self.full = full
        self.on_failed_migration = on_failed_migration
        self.read_items = read_items
        self.name = name
        self.deployment = deployment
        self.id = deployment["id"]
        self.version = deployment["version"]
        self.max_waiting = deployment["max_waiting"]
        self.host = ""
        """The ID of the host, or empty if the turns are not committed."""
        self.lend_reply: Callable[[Turn, bytes], bytes] = lambda turn, reply: reply
        """Returns what to commit for a large reply. A host sets it to `ReplyValues.lend`."""
        self.now_ms = client.link.hosts.now_ms

        self._notices = notices(client, name, self.version)
        self.alarm_soon = self._notices.alarm_soon
        self.report_unread = self._notices.unread_signals
        self.report_mistake = self._notices.run_mistake
        self.report_overtaken = self._notices.overtaken
        self.planner = SchedulePlanner(client, name, self._notices)

        self.code = ActorClass(client, name, deployment, self._notices.warn)
        self.schedules: StoredSchedules = ScheduleReader(
            client, name, self.code, self._notices.warn
        )
        self.application = self.code.application
        self.functions: Mapping[str, Callable[..., Any]] = self.code.functions
        self.package = self.code.cls.__module__.partition(".")[0]
        """The top-level package of the user's class, used to recognize its stack frames."""

        self.island = HostIsland(client)
        self.island_id = client.island_id
        self.is_own: Mapping[IslandId, bool] = OwnIslands(client.island_id)
        self.states = StateWriter(client, self.code, deployment, full, self.warn)
        self.transients = Transients(self.code, self.warn)
        self.loops = ActorLoops(self.code, self.transients, self.package, self._notices)
        self.pending_migrations = PendingMigrations(deployment["cache_bytes"] // CACHE_SHARE)
        self.running: dict[Turn, ActorContext] = {}
        """The contexts of running turns, which tell the host what each turn is waiting for."""
        runs_durable_actors[:] = [True]  # enables the advice for a thread without a context

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        """Pickle a timer's arguments or a value in a run's output."""
        return pack_arguments(self._client, method, args, {})

    def warn(self, text: str) -> None:
        """Log a warning unless this host has already logged it."""
        self._notices.warn(text)

    def keys_for(self, invocation: Invocation, call_id: str) -> MethodKeys | None:
        """See `ActorGroup.keys_for`."""
        if not (self.host and isinstance(invocation, Turn)):
            return None
        if self._client.level < Feature.TURN_KEYS:
            return None
        if invocation.kind is TurnKind.ACTIVATION or invocation.method in self.code.queries:
            return None
        if invocation.is_cancelled and (invocation.is_replaced or invocation.actor.slot.forgotten):
            raise TurnCancelled(f"the call was not applied: {invocation.method} runs again")
        keys = method_calls.keys_of(invocation, call_id, self.name, self.host)
        if keys.may_repeat and not invocation.is_cancelled:
            for other, context in self.running.copy().items():
                other.is_replaced |= other.is_cancelled and context.call_id == call_id
        return keys

    def run(self, turn: Turn) -> Outcome:
        """Run a turn.

        If the turn starts or activates a run, this only creates or migrates the actor, and
        `Activations` does the rest.
        """
        instance = turn.instance or Instance(self.states.new_collections())
        turn.instance = instance
        turn.thread = get_ident()
        context = ActorContext(self, turn)
        self.running[turn] = context
        # If the method may have run before, handles warn about calls that would be applied twice.
        is_repeat = turn.attempts or turn.blame.has_lost_host or turn.blame.suspicious
        if is_repeat:
            repeats[context] = Repeat(
                turn.method, is_step=False, client=self._client.core, warn=self.warn
            )
        collections = instance.collections
        collections.reader = partial(self.read_items, turn)
        context_token = current_context.set(context)
        collections_token = current_collections.set(collections)
        receiver_token = receiver.set(self.code.answers)
        if DJANGO in sys.modules:
            close_old_connections()
        cause: BaseException | None = None
        try:
            if self.code.shared.watches:
                self.code.shared.enter(turn)
            outcome = self._call_method(turn, instance, context)
            if self.transients.constants:
                outcome = self._with_constants(turn, instance, outcome)
            return outcome
        except _UserError as wrapper:
            cause = for_user(wrapper.args[0], instance.object)
            reply = raised(cause)
            self._drop(turn, instance)
            return self._failed(turn, cause, encode_raised(reply), failure_of(reply))
        except BaseException as error:  # noqa: BLE001 - the turn must always finish
            self._drop(turn, instance)
            cause = _as_machine_error(error)
            return self._failed(turn, cause, encode_error(cause), format_error(cause))
        finally:
            context._close()  # noqa: SLF001 - internal API
            context._is_over = True  # noqa: SLF001 - internal API
            if context._lent or context._keys:  # noqa: SLF001 - internal API
                method_calls.finish(turn, context, cause)
            if cause is not None or turn.is_cancelled:
                context._let_grants_expire(turn.method)  # noqa: SLF001 - internal API
            cause = None  # its traceback references this frame and the method's variables
            current_context.reset(context_token)
            current_collections.reset(collections_token)
            receiver.reset(receiver_token)
            collections.reader = None
            if used_transients:
                used_transients.pop(id(instance.object), None)
            if is_repeat:
                del repeats[context]
            self._after_turn(turn, instance, context)

    def interrupt(self, turn: Turn) -> None:
        """Cancel an abandoned turn's coroutine, if it has one. Thread-safe."""
        task = turn.task  # the turn's thread may clear it at any moment
        if task is not None:
            with suppress(RuntimeError):  # the turn just ended and its loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    def close(self) -> None:
        """Close the event loops. A running turn's loop is closed when the turn ends."""
        self.loops.close()

    def load(self, turn: Turn, instance: Instance) -> bool:
        """Create or load the object for a turn's actor.

        Returns whether the actor is new or was migrated, in which case its state is not stored yet.
        """
        if stored := turn.actor.state:
            # Migrations and `__setstate__` must not change what the turn's method computes.
            was_migrated = call_isolated(load_actor, self, turn, instance, stored)
            instance.is_stored = not was_migrated
            if self.transients.constants:  # a query may have loaded a migration that is not stored
                is_committed = not self.needs_migration(turn.actor)
                self.transients.on_loaded(instance.object, turn.actor, is_committed)
            return was_migrated
        payload = turn.payload if turn.method in CREATIONS else None
        if (arguments := self.code.constructor_arguments(payload)) is None:
            raise UnknownActor(
                f"{self.name!r} have no actor with this key, and auto_create is off: call the "
                "group's create(key, …) first"
            )
        try:
            create = partial(self._create, turn, instance, arguments)
            hook = self.code.hosting.around
            instance.object = create() if hook is None else call_within(hook, create)
        except BaseException as error:  # noqa: BLE001 - any error goes to the caller
            raise _UserError(error) from None
        instance.note_collections(instance.object)
        instance.is_stored = False
        if self.transients.constants:
            self.transients.on_loaded(instance.object, turn.actor, is_committed=False)
        return True

    def needs_migration(self, actor: Actor) -> bool:
        """Return whether loading an actor would migrate it."""
        # For an actor with no state, any bytes without a `Writers` record will do.
        _, writers = Writers.split(actor.state or b".", actor.version)
        return bool(writers.due(self.deployment))

    def migration_for(self, turn: Turn) -> Outcome:
        """Migrate a copy of a turn's actor and return the outcome without storing it.

        Call outside `run`, and only if `needs_migration` is true. May raise `MigrationFailed`,
        `CannotSnapshot` or `TooLarge`.
        """
        try:
            return ActorMigration(self, turn, turn.actor.state or b"").migrated_copy().outcome
        finally:
            self.running.pop(turn, None)

    def read_checkpoint(self, turn: Turn, tag: str) -> tuple[bytes, int] | None:
        """Read the checkpoint of the step identified by `tag` in a turn's run.

        Returns the arguments for `ActorClass.load_value`, or None if there is no checkpoint. Blocks
        while the island is unavailable.
        """
        query = query_of(self.name, Store.last_checkpoint, turn.actor.key, turn.run_id, tag)
        with outside_workflow():
            packed = read_patiently(self._client, query)
        if not packed:
            return None
        from paxos_ray.durable.workflow_contexts.checkpoints import Checkpoint

        checkpoint = Checkpoint.unpack(packed)
        return checkpoint.payload, checkpoint.generation

    def pack_result(self, result: Any, limit: int = MESSAGE_BYTES) -> bytes:
        """Pickle a result into at most `limit` bytes, or raise `OperationFailed` or `TooLarge`."""
        buffer = None
        try:
            reply = plain_pickle(result)
            if reply is None:
                buffer = LimitedBuffer(limit)  # an array or a collection can be arbitrarily large
                with home.set(self._client):
                    reply = pack(result, reduce=self._reduce_result, buffer=buffer)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            if buffer is not None and buffer.is_exceeded:
                raise too_large("the call was undone: its result has over", limit, limit) from None
            why = f"the call was undone: its result cannot be pickled: {format_error(error)}"
            raise OperationFailed(why) from None
        if len(reply) > limit:
            raise too_large("the call was undone: its result has", len(reply), limit)
        return reply

    def _reduce_result(self, value: Any) -> tuple[Any, ...] | None:
        return reduction(value) or reduce_sent(value) or reduce_slotted(value)

    # -- the parts of a turn --------------------------------------------------------------------

    def _call_method(self, turn: Turn, instance: Instance, context: ActorContext) -> Outcome:
        """Return a successful turn's outcome, or raise `_UserError` or a paxos_ray error."""
        code = self.code
        method = turn.method
        only_loads = turn.kind is TurnKind.ACTIVATION or method in CREATIONS
        if turn.timer is not None and instance.object is None:
            only_loads |= self._load_for_timer(turn, instance, context)
        function = _nothing if only_loads else code.functions.get(method)
        if function is None:
            public = ", ".join(name for name in code.functions if name[0] != "_")
            raise UnknownMethod(f"{code.name} has no public method {method!r}, but {public}")
        args, kwargs = ((), {}) if only_loads else code.call_arguments(turn.payload)
        if MUST_EXIST in kwargs:  # a caller option that is sent with the arguments
            del kwargs[MUST_EXIST]
            if instance.object is None and not turn.actor.state:
                raise UnknownActor(f"{self.name!r} have no actor with this key")
        if turn.kind in STARTS:  # the method is called by the run's first activation
            if turn.is_call and len(turn.payload) > pieces.MAX_WHOLE_BYTES:
                raise TooLarge(f"{method} is now a workflow: pass large arguments to its start")
            if not turn.is_retry:
                check_arguments(function, args, kwargs)
            function = _nothing
        as_loaded = None
        if instance.object is None:
            if method in code.queries and is_concurrent(function):
                self._keep_migration(turn)
            self.load(turn, instance)
            if turn.keyed is not None and function is not _nothing and is_turn_key(turn.keyed.key):
                as_loaded = self.states.fingerprint(instance)  # not always the stored pickle
        if self.transients.others:
            used_transients[id(instance.object)] = set()
        before_query = None
        if method in code.queries and not only_loads:
            context._why_closed = f"{method} is a query"
            before_query = self.states.before_query(instance)
        if turn.is_cancelled:  # cancelled while the actor was loading
            return Outcome(NO_RESULT)
        try:
            if method in code.field_defaults and function is not _nothing:
                kwargs |= code.field_defaults[method].for_call(args, kwargs)
            hook = code.hosting.around
            if hook is None or function is _nothing:
                result = function(instance.object, *args, **kwargs)
            else:
                result = call_within(hook, partial(function, instance.object, *args, **kwargs))
            if inspect.iscoroutine(result):
                result = self.loops.complete(turn, instance, result)
        except BaseException as error:  # noqa: BLE001 - any error goes to the caller
            raise _UserError(error) from None
        if code.shared.watches:
            code.shared.check(turn)
        if type(result) not in ATOMS:
            refuse_generator(method, function, result)
        if (keys := context._keys) and keys.may_repeat:  # noqa: SLF001 - internal API
            method_calls.check_cleanups(self._client, self.name, turn, keys)
        has_reply = result is not None and turn.kind in CALLS
        may_be_large = has_reply and self._client.level >= Feature.LARGE_CALLS
        limit = large_values.LARGE_BYTES if may_be_large else MESSAGE_BYTES
        reply = self.pack_result(result, limit) if has_reply else NO_RESULT
        if len(reply) > pieces.MAX_WHOLE_BYTES:
            # A query is committed if it creates or migrates its actor, or else as `Turns.end` says.
            is_query = before_query is not None and instance.is_stored
            if not (turn.actor.is_copy or (is_query and not (turn.keyed or turn.blame.counted))):
                reply = self.lend_reply(turn, reply)
        if context._deletes_actor:
            turn.instance = None
            return Outcome(reply, state=b"", messages=context._sent_messages)
        if as_loaded is not None:
            turn.is_unchanged = self.states.fingerprint(instance) == as_loaded
        return self.states.outcome(turn, instance, context, reply, before_query)

    def _create(self, turn: Turn, instance: Instance, arguments: Arguments) -> Any:
        """Run the constructor and return the new object."""
        subject = f"the constructor of {self.code.name}"

        async def checked(constructor: Awaitable[object]) -> None:  # its task has its own settings
            in_task = current_settings()
            await constructor
            check_settings(in_task, subject)

        before = current_settings()
        actor = self.code.create(
            arguments, lambda constructor: self.loops.complete(turn, instance, checked(constructor))
        )
        check_settings(before, subject)
        return actor

    def _keep_migration(self, query: Turn) -> None:
        """Migrate a copy of the actor, so that a turn that passes the query stores what it saw."""
        actor = query.actor
        if actor.state and not self.states.cannot_store(query) and self.needs_migration(actor):
            ActorMigration(self, query, actor.state).migrated_copy()

    def _with_constants(self, turn: Turn, instance: Instance, outcome: Outcome) -> Outcome:
        """Share the constants that a successful turn has built or discarded."""
        if turn.is_cancelled or outcome.state == b"":
            return outcome
        if outcome.is_query:
            self.transients.on_unchanged(instance.object, turn.actor)
            return outcome
        return outcome._replace(constants=self.transients.commit(instance.object))

    def _load_for_timer(self, turn: Turn, instance: Instance, context: ActorContext) -> bool:
        """Load the actor for a timer and return whether a migration cancelled the timer.

        This happens before the method is looked up, because the new code may no longer have it.
        """
        is_changed = self.load(turn, instance)
        is_withdrawn = is_changed and context._withdraws_own_timer  # noqa: SLF001 - internal API
        turn.is_withdrawn = is_withdrawn
        if is_withdrawn and turn.kind in STARTS:
            turn.cancel_start()
        return is_withdrawn

    def _failed(self, turn: Turn, error: BaseException, reply: bytes, text: str) -> Outcome:
        """Return a failed turn's outcome: `reply` for the caller, `text` for logs and status.

        A message has no caller to see the error, so its first failure is logged.
        """
        context = self.running[turn]
        retry = _retry_for(error, context)
        if turn.kind in CALLS:
            return Outcome(reply, text, retry=retry)
        if not turn.attempts and not turn.is_cancelled:
            is_tried_again = self.deployment["attempts"] > 1 if retry is None else retry
            # A migration that fails in an activation only pauses the run.
            is_dead = not is_tried_again and turn.kind is not TurnKind.ACTIVATION
            self._notices.message_failed(turn, type(error), text, is_dead)
        turn.cause = Cause(error)
        return Outcome(reply, text, retry=retry)

    def _drop(self, turn: Turn, instance: Instance) -> None:
        """Drop an actor's object after a failure.

        Transient values can reference parts of the object, so they are dropped too. Because they
        are expensive to recreate, an unchanged object loses only those that the turn has used.
        """
        used = used_transients.pop(id(instance.object), ())
        is_costly = instance.is_stored and self.code.has_transients(instance.object)
        if is_costly and not turn.is_cancelled:
            was_undone = self.states.undo_if_unchanged(instance)
            if was_undone:
                has_loop = instance.loop is not None
                self.transients.on_undone(instance.object, turn.actor, used, has_loop)
                return
        instance.object = None
        instance.is_stored = False
        instance.collections.close()
        instance.collections = self.states.new_collections()

    def _after_turn(self, turn: Turn, instance: Instance, context: ActorContext) -> None:
        """Clean up after a turn and report any mistakes detected during it.

        Raising an alarm blocks on the island, so it happens here, in the turn's thread.
        """
        code = self.code
        turn.item_bytes = 0 if turn.instance is None else instance.collections.size
        del self.running[turn]
        if DJANGO in sys.modules:
            close_old_connections()
        if code.alarms or code.shared.watches:
            alarms = code.alarms
            code.alarms = []
            for text in (*alarms, *code.shared.leave(turn)):
                self._notices.alarm(text)
        if code.globals.constants:
            for text in code.globals.warnings():
                self.warn(text)
        # Tasks that outlive the turn refer to its context, and must not keep the actor in memory.
        if instance.loop is not None or code.hosting.shared_loop:
            context._detach()  # noqa: SLF001 - internal API
        if instance.loop is not None:
            self.loops.after_turn(turn, instance, instance.loop)


def _nothing(*_: Any, **__: Any) -> None:
    """Do nothing, in place of the method in a turn that only creates or migrates its actor."""


def _as_machine_error(error: BaseException) -> MachineError:
    """Convert an error from outside user code to a size-limited one that any caller can load."""
    if not isinstance(error, MachineError):
        error = OperationFailed(format_redacted(error))
    if len(str(error)) > _MAX_ERROR_LENGTH:
        error.args = (f"{str(error)[:_MAX_ERROR_LENGTH]}…",)
    return error


def _retry_for(error: BaseException, context: ActorContext) -> bool | None:
    """Return the `Outcome.retry` value for a message that failed with `error`.

    False makes it a dead message immediately, True retries it indefinitely, and None applies the
    `attempts` setting.
    """
    # Wrapping the error lets `subgroup` find it both on its own and inside an exception group.
    is_final = BaseExceptionGroup("", [error]).subgroup((DoNotRetry, TooLarge)) is not None
    # A client that belongs to another event loop may well have sent its request before it failed.
    if is_final or is_from_foreign_loop(error):
        return False
    if (keys := context._keys) and keys.undone:  # noqa: SLF001 - internal API
        # A cleanup that a crash has interrupted may be incomplete, so a person has to check.
        return not any(is_cleanup for _, _, is_cleanup in keys.undone)
    if isinstance(error, IslandFull):
        return True
    if isinstance(error, TooManyMessages) and context._awaits_capacity:  # noqa: SLF001 - internal API
        return True
    return None
