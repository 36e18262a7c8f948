"""Runs one turn of an actor, in the calling thread, and makes its outcome.

A method that fails must change nothing. So its instance is dropped, and the next turn loads the
last state again. Nothing that a user's code raises leaves this module.
"""

from __future__ import annotations

import asyncio
import inspect
import pickle
import sys
import time
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.client.repeats import Repeat, repeats
from paxos_ray.durable.calling.large_values import with_patience
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.collections.owner import current_collections
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.data.cron import Cron
from paxos_ray.durable.data.deployment_fields import Deployed, Migration
from paxos_ray.durable.data.protocol import MUST_EXIST, NO_RESULT, encode_error
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments, plain_pickle, too_large
from paxos_ray.durable.host.slots import CALLS, STARTS, Actor, Cause, Outcome, Turn, TurnKind
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.runtime.django_connections import (
    DJANGO,
    async_connections,
    close_old_connections,
)
from paxos_ray.durable.runtime.hooks import call_within
from paxos_ray.durable.runtime.loops import Loops, discard, has_tasks, tasks_with
from paxos_ray.durable.runtime.misuse import (
    check_arguments,
    encode_raised,
    for_user,
    is_from_foreign_loop,
    refuse_generator,
)
from paxos_ray.durable.runtime.notices import Notices
from paxos_ray.durable.runtime.pending_migrations import (
    Migrated,
    PendingMigrations,
    TrialContext,
    item_digest,
    page_digest,
)
from paxos_ray.durable.runtime.process_loop import SharedTurn
from paxos_ray.durable.runtime.storing import CACHE_SHARE, Instance, StateWriter
from paxos_ray.durable.runtime.trials import with_changes
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_pickling import attributes_of, reduce_slotted
from paxos_ray.durable.states.writers import Writers
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.cron_rows import Question
from paxos_ray.machines.actors.schema.item_rows import ItemsPage, PageRequest
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.classes.running_method import outside_workflow
from paxos_ray.machines.context import current_context, runs_durable_actors
from paxos_ray.machines.errors import (
    DoNotRetry,
    IslandFull,
    MachineError,
    MigrationFailed,
    OperationFailed,
    TooLarge,
    TooManyMessages,
    TurnCancelled,
    UnknownActor,
    UnknownMethod,
    format_error,
)
from paxos_ray.machines.pickling.by_value import LimitedBuffer, pack
from paxos_ray.machines.pickling.changed_classes import receiver
from paxos_ray.machines.pickling.converted import reduce_converted
from paxos_ray.machines.pickling.exceptions import reduction
from paxos_ray.machines.pickling.http_credentials import format_redacted
from paxos_ray.machines.values.scalar_types import ATOMS

MAX_KEPT_LOOPS = 1_000
"""The most actors that keep an event loop between their turns: each may take two file descriptors.
Further ones make their transient values again in each `async` turn."""

_MAX_ERROR_LENGTH = 8_192

_OBJECT_REF_WARNING = (
    "a method has returned an ObjectRef. Ray cannot count the references in a stored reply, so the "
    "object is not freed while this host lives, and is lost with it. Return the value, or put it "
    "into a large_map and return its key"
)
_MIGRATION_WARNING = (
    "gives two results for one state. A query could not store its result, as happens beside a run, "
    "so the actor may later get other values than queries have seen. Derive new values from the "
    "state and context().key, for example with uuid.uuid5"
)
_TASK_WARNING = (
    "has returned before one of its asyncio tasks, which stops running. Await the task, or do the "
    "work in a message or a timer"
)


class _UserError(Exception):
    """Wraps an exception of the user's code."""


class Runner:
    """Runs the actors called `name`, in any number of threads. `full` returns `Host.full`.
    `on_failed_migration` gets the digest and the error of a migration. `read_items` waits for a
    page. Raises `InvalidClass`."""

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
        self._notices = notices(client, name, deployment["version"])
        self.code = ActorClass(client, name, deployment, self._notices.warn)
        self.application = self.code.application
        self._client = client
        self._on_failed_migration = on_failed_migration
        self.deployment = deployment
        self.version = deployment["version"]
        self.read_items = read_items
        self.alarm_soon = self._notices.alarm_soon
        self.report_unread = self._notices.unread_signals
        self.report_mistake = self._notices.run_mistake
        self.report_overtaken = self._notices.overtaken
        runs_durable_actors[:] = [True]
        self.states = StateWriter(client, self.code, deployment, full, self.warn)
        self._loops = Loops()
        self._pending = PendingMigrations(deployment["cache_bytes"] // CACHE_SHARE)
        # the loops that actors keep between their turns
        self._kept: dict[asyncio.AbstractEventLoop, weakref.finalize[Any, Any]] = {}
        self.name = name
        self.id = deployment["id"]
        self._full = full
        self.island = HostIsland(client)
        self.now_ms = client.link.hosts.now_ms
        self.functions: Mapping[str, Callable[..., Any]] = self.code.functions
        self.max_waiting = deployment["max_waiting"]
        self.package = self.code.cls.__module__.partition(".")[0]
        self.running: dict[Turn, ActorContext] = {}
        """The contexts of the turns that run now."""

    def full(self) -> Mapping[str, int]:
        """See `ActorGroup.full`."""
        return self._full()

    def level(self) -> int:
        """See `ActorGroup.level`."""
        return self._client.level

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        """See `ActorGroup.pack_arguments`."""
        return pack_arguments(self._client, method, args, {})

    def warn(self, text: str) -> None:
        """See `ActorGroup.warn`."""
        self._notices.warn(text)

    def next_time(self, question: Question) -> int | None:
        """See `HostedCode`. This node may lack a time zone that another one had."""
        try:
            return Cron.unpack(question.cron).next_ms(question.after_ms)
        except Exception as error:  # noqa: BLE001 - one schedule must not end the host
            self._notices.alarm_soon(f"a schedule waits for its next time: {format_error(error)}")
            return None

    def run(self, turn: Turn) -> Outcome:
        """Run a turn."""
        instance = turn.instance or Instance(self.states.new_collections())
        turn.instance = instance
        turn.thread = get_ident()
        context = ActorContext(self, turn)
        self.running[turn] = context
        is_repeat = turn.attempts or turn.blame.has_lost_host or turn.blame.suspicious
        if is_repeat:
            repeats[context] = Repeat(turn.method, False, self._client.core, self.warn)
        collections = instance.collections
        collections.reader = partial(self.read_items, turn)
        context_token = current_context.set(context)
        collections_token = current_collections.set(collections)
        receiver_token = receiver.set(self.code.answers)
        if DJANGO in sys.modules:
            close_old_connections()
        cause: BaseException | None
        try:
            return self._run(turn, instance, context)
        except _UserError as wrapper:
            cause = for_user(wrapper.args[0], instance.object)
            reply = raised(cause)
            self._drop(instance)
            return self._failed(turn, cause, encode_raised(reply), failure_of(reply))
        except BaseException as error:  # noqa: BLE001 - the turn must end in any case
            self._drop(instance)
            cause = error
            if not isinstance(cause, MachineError):
                cause = OperationFailed(format_redacted(error))
            if len(str(cause)) > _MAX_ERROR_LENGTH:
                cause.args = (f"{str(cause)[:_MAX_ERROR_LENGTH]}…",)
            return self._failed(turn, cause, encode_error(cause), format_error(cause))
        finally:
            cause = None  # its traceback leads to this frame, and has the method's variables
            context._close()  # noqa: SLF001 - not for users
            current_context.reset(context_token)
            current_collections.reset(collections_token)
            receiver.reset(receiver_token)
            collections.reader = None
            turn.item_bytes = 0 if turn.instance is None else instance.collections.size
            del self.running[turn]
            if is_repeat:
                del repeats[context]
            if DJANGO in sys.modules:
                close_old_connections()
            self._report_mistakes()
            if instance.loop is not None or self.code.hosting.shared_loop:
                context._detach()  # noqa: SLF001 - not for users
            if instance.loop is not None:
                if instance.is_stored and self._has_left_tasks(instance, instance.loop):
                    self.warn(f"{turn.method} {_TASK_WARNING}")
                self._leave_loop(instance, instance.loop)

    def interrupt(self, turn: Turn) -> None:
        """Cancel the coroutine of a turn that was given up, if it has one. For any thread."""
        task = turn.task  # the turn's thread may clear it at any moment
        if task is not None:
            with suppress(RuntimeError):  # it has ended just now, and its loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)

    def close(self) -> None:
        """Close the event loops; those of turns that still run, when these end."""
        self._loops.close()
        for end in self._kept.copy().values():
            end()

    def _failed(self, turn: Turn, error: BaseException, reply: bytes, text: str) -> Outcome:
        self.running[turn]._warn_of_grants(turn.method)  # noqa: SLF001 - not for users
        retry = None  # up to the last of its attempts
        is_final = BaseExceptionGroup("", [error]).subgroup((DoNotRetry, TooLarge))  # or in a group
        if is_final or is_from_foreign_loop(error):  # whose request may well have been sent
            retry = False
        elif isinstance(error, IslandFull):
            retry = True
        elif isinstance(error, TooManyMessages):
            if self.running[turn]._awaits_room:  # noqa: SLF001 - not for users
                retry = True
        if turn.kind in CALLS:
            return Outcome(reply, text, retry=retry)
        if not turn.attempts and not turn.is_cancelled:
            is_dead = not (self.deployment["attempts"] > 1 if retry is None else retry)
            is_dead &= turn.kind is not TurnKind.ACTIVATION  # its failed migration only pauses it
            self._notices.message_failed(turn, type(error), text, is_dead)
        turn.cause = Cause(error)
        return Outcome(reply, text, retry=retry)

    def _report_mistakes(self) -> None:
        """After a turn, in its thread: an alarm waits for the island."""
        code = self.code
        if code.alarms or code.shared.checks:
            alarms = code.alarms
            code.alarms = []
            for text in (*alarms, *code.shared.alarms()):
                self._notices.alarm(text)
        if code.globals.checks:
            for text in code.globals.warnings():
                self.warn(text)

    def _run(self, turn: Turn, instance: Instance, context: ActorContext) -> Outcome:
        code = self.code
        method = turn.method
        # The runner only migrates the actor of a run: see `Activations`.
        is_skipped = turn.kind is TurnKind.ACTIVATION
        # A migration may cancel the timer that loads the actor, and its method may be gone.
        if turn.timer is not None and instance.object is None:
            is_new = self.load(turn, instance)
            if is_new and context._withdraws_own_timer:  # noqa: SLF001 - not for users
                is_skipped = True
                if turn.kind in STARTS:
                    turn.cancel_start()
        function = _nothing if is_skipped else code.functions.get(method)
        if function is None:
            public = ", ".join(name for name in code.functions if name[0] != "_")
            raise UnknownMethod(f"{code.name} has no public method {method!r}, but {public}")
        args, kwargs = ((), {}) if is_skipped else code.call_arguments(turn.payload)
        if MUST_EXIST in kwargs:
            del kwargs[MUST_EXIST]
            if instance.object is None and not turn.actor.state:
                raise UnknownActor(f"{self.name!r} have no actor with this key")
        if turn.kind in STARTS:  # the method is called by the run's first activation
            if not turn.is_retry:
                check_arguments(function, args, kwargs)
            function = _nothing
        if instance.object is None:
            self.load(turn, instance)
        before = None
        if method in code.queries and not is_skipped:
            context._why_closed = f"{method} is a query"
            before = self.states.before_query(instance)
        if turn.is_cancelled:  # while it was loaded
            return Outcome(NO_RESULT)
        try:
            hook = code.hosting.around
            if hook is None or function is _nothing:
                result = function(instance.object, *args, **kwargs)
            else:
                result = call_within(hook, partial(function, instance.object, *args, **kwargs))
            if inspect.iscoroutine(result):
                result = self._complete(turn, instance, result)
        except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
            raise _UserError(error) from None
        if type(result) not in ATOMS:
            refuse_generator(method, function, result)
        has_reply = result is not None and turn.kind in CALLS
        reply = self.pack_result(result) if has_reply else NO_RESULT
        if context._deletes_actor:
            turn.instance = None
            return Outcome(reply, state=b"", messages=context._sent_messages)
        return self.states.outcome(turn, instance, context, reply, before)

    def needs_migration(self, actor: Actor) -> bool:
        """Whether loading an actor would migrate it."""
        _, writers = Writers.split(actor.state or b".", actor.version)
        return bool(writers.due(self.deployment))

    def migration_for(self, turn: Turn) -> Outcome:
        """The outcome of migrating a copy of a turn's actor, which is not stored. Raises
        `MigrationFailed`, `CannotSnapshot`, `TooLarge`."""
        stored = turn.actor.state or b""
        pending = self._pending.find(turn.actor, partial(self.read_items, turn))
        try:
            return (
                pending or self._pending.add(turn.actor.key, self._try_migrations(turn, stored))
            ).outcome
        finally:
            self.running.pop(turn, None)

    def read_checkpoint(self, turn: Turn, tag: str) -> tuple[bytes, int] | None:
        """The arguments of `load_value` for that of a step of a turn's run, if it has one. It
        blocks while the island is away."""
        query = query_of(self.name, Store.last_checkpoint, turn.actor.key, turn.run_id, tag)
        with outside_workflow():
            packed = with_patience(lambda: call_store(self._client, query, TIMEOUT_S))
        return pickle.loads(packed)[:2] if packed else None

    def load(self, turn: Turn, instance: Instance) -> bool:
        """Create or load the object of a turn's actor. Returns whether it has a state that is not
        stored yet."""
        state = turn.actor.state
        if state:
            was_migrated = self._unpickle(turn, state, instance)
            instance.is_stored = not was_migrated
        else:
            try:
                create = partial(self.code.create, partial(self._complete, turn, instance))
                hook = self.code.hosting.around
                instance.object = create() if hook is None else call_within(hook, create)
            except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
                raise _UserError(error) from None
            instance.note_collections(instance.object)
            instance.is_stored = False
        return not instance.is_stored

    def _unpickle(
        self, turn: Turn, stored: bytes, instance: Instance, is_trial: bool = False
    ) -> bool:
        """Load the object from its stored state. Returns whether it has a migration to store."""
        code = self.code
        actor = turn.actor
        state, writers = Writers.split(stored, actor.version)
        migrations = writers.due(self.deployment)
        instance.suffix = writers.suffix(self.deployment)
        if migrations and not is_trial:
            read = partial(self.read_items, turn)
            pending = self._pending.find(actor, read)
            is_query = turn.kind is not TurnKind.ACTIVATION and turn.method in code.queries
            if is_query and self.states.cannot_store(turn):
                pending = pending or self._add_pending(turn, stored, migrations)
                self._load_pending(turn, instance, pending)
                turn.instance = None  # it passes for stored, so no other turn may get it
                return False
            if pending and not pending.have_effects:
                self._load_pending(turn, instance, pending)
                return True
        is_copy = actor.is_copy or is_trial
        migrate = partial(self._migrate, turn, instance, migrations) if migrations else None
        try:
            instance.object = code.load(state, actor.version, migrate, is_copy=is_copy)
        except (MigrationFailed, TurnCancelled):
            raise
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            if migrations:
                self._on_failed_migration(migrations[-1].digest, format_redacted(error))
            raise MigrationFailed(
                f"this {code.name} cannot be loaded: {format_redacted(error)}. Its state is kept: "
                "deploy code that can load it, or delete the actor"
            ) from None
        instance.state = state
        instance.version = actor.version
        if not migrations:  # else `_migrate` has noted those that it had before
            instance.note_collections(instance.object)
        return bool(migrations)

    def _load_pending(self, turn: Turn, instance: Instance, pending: Migrated) -> None:
        def read(request: PageRequest) -> ItemsPage:
            return with_changes(self.read_items(turn, request), request.collection, pending.outcome)

        instance.collections.reader = read
        instance.state = pending.state
        instance.version = self.code.generation
        instance.object = self.code.load(
            pending.state, instance.version, is_copy=turn.actor.is_copy
        )
        instance.note_collections(instance.object)

    def _add_pending(self, query: Turn, stored: bytes, migrations: list[Migration]) -> Migrated:
        migrated = self._try_migrations(query, stored)
        if self._pending.comparisons_left > 0 and not query.is_cancelled:
            self._pending.comparisons_left -= 1
            query.timed_from = time.monotonic()  # the comparison must not use up the query's time
            second = self._try_migrations(query, stored, is_second=True)
            token = current_collections.set(self.states.new_collections())
            if second.differs_from(migrated, self.code):
                names = " or ".join(each.name for each in migrations)
                self.warn(f"the migration {names} {_MIGRATION_WARNING}")
            current_collections.reset(token)
        return self._pending.add(query.actor.key, migrated)

    def _try_migrations(self, query: Turn, stored: bytes, is_second: bool = False) -> Migrated:
        """Migrate a copy of a query's actor, with its own context and collections."""
        pages: dict[PageRequest, bytes] = {}

        def read(request: PageRequest) -> ItemsPage:
            page = self.read_items(query, request)
            pages[request] = page_digest(page)
            return page

        copy = Instance(self.states.new_collections())
        copy.collections.reader = read
        context = self.running[query] = TrialContext(self, query)
        context.is_second = is_second
        context_token = current_context.set(context)
        collections_token = current_collections.set(copy.collections)
        try:
            self._unpickle(query, stored, copy, is_trial=True)
            outcome, items = self.states.trial_outcome(copy)
        finally:
            context._close()  # noqa: SLF001 - not for users
            current_collections.reset(collections_token)
            current_context.reset(context_token)
            self.running[query] = current_context.get()
            if copy.loop is not None:
                discard(copy.loop)
        have_effects = context.has_effects or bool(outcome.items)
        source = stored, query.actor.version
        return Migrated(source, pages, outcome, have_effects, item_digest(outcome, items))

    def _migrate(
        self, turn: Turn, instance: Instance, migrations: list[Migration], actor: Any
    ) -> Any:
        instance.note_collections(actor)
        for migration in migrations:
            name = migration.name
            digest = migration.digest
            try:
                function = self.code.load_migration(migration)
                result = call_within(self.code.hosting.around, partial(function, actor))
                if inspect.iscoroutine(result):
                    result = self._complete(turn, instance, result)
                if result is not None and type(result) is not type(actor):
                    raise TypeError(f"it must return None or a {self.code.name}")
            except BaseException as error:  # noqa: BLE001 - a user's code may raise anything
                if turn.is_cancelled:  # then the migration is not to blame
                    raise TurnCancelled(f"{name} was cancelled") from None
                self._on_failed_migration(digest, f"{name} raised {format_redacted(error)}")
                raise MigrationFailed(
                    f"{name} raised {format_redacted(error)}. The state of this {self.code.name} "
                    "is kept: deploy a corrected function of that name"
                ) from None
            if result is not None:
                actor = result
        return actor

    def pack_result(self, result: Any, limit: int = MESSAGE_BYTES) -> bytes:
        """The reply for a result, within `limit` bytes. Raises `OperationFailed`, `TooLarge`."""
        buffer = None
        try:
            reply = plain_pickle(result)
            if reply is None:
                # A collection is loaded while it is pickled, and can be of any size.
                buffer = LimitedBuffer(limit) if current_collections.get().known else None
                with AtHome(self._client):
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
        if type(value).__name__ == "ObjectRef":
            self.warn(_OBJECT_REF_WARNING)
        return reduction(value) or reduce_converted(value) or reduce_slotted(value)

    def _drop(self, instance: Instance) -> None:
        """Drop an object after a failure. Transient values can refer to its parts, so they go with
        it. They are costly to make, so an object that has any stays if it is unchanged."""
        is_costly = instance.is_stored and self._has_transients(instance)
        if is_costly:
            was_undone = self.states.undo_if_unchanged(instance)
            if was_undone:
                return
        instance.object = None
        instance.is_stored = False
        instance.collections.close()
        instance.collections = self.states.new_collections()

    def _has_transients(self, instance: Instance) -> bool:
        attributes = attributes_of(instance.object)
        return any(name in attributes for name in self.code.transients)

    def _has_left_tasks(self, instance: Instance, loop: asyncio.AbstractEventLoop) -> bool:
        """Transient values may have tasks of their own, such as the reader of a connection."""
        if self.code.transients:
            return bool(tasks_with(asyncio.all_tasks(loop), instance.object))
        return has_tasks(loop)

    def _complete(self, turn: Turn, instance: Instance, coroutine: Any) -> Any:
        """Run a coroutine in the actor's event loop, or in the shared one."""
        if DJANGO in sys.modules:
            async_connections.check()
        if self.code.hosting.shared_loop:
            shared = SharedTurn(_cancellable(turn, coroutine), instance)
            try:
                return shared.complete(self.package, self.alarm_soon)
            finally:
                if shared.has_left_tasks:
                    self.warn(f"{turn.method} {_TASK_WARNING}")
        loop = instance.loop or self._loops.take()
        instance.loop = loop
        kept = self._kept.pop(loop, None)
        if kept is not None:
            kept.detach()
        return loop.run_until_complete(_cancellable(turn, coroutine))

    def _leave_loop(self, instance: Instance, loop: asyncio.AbstractEventLoop) -> None:
        """Deal with an actor's event loop after a turn. Transient values may be bound to the loop,
        so it stays while they do."""
        if self._has_transients(instance) and not self._loops.closed:
            if loop in self._kept:
                return
            if len(self._kept) < MAX_KEPT_LOOPS:
                self._kept[loop] = weakref.finalize(instance, self._discard, loop)
                return
            for name in self.code.transients:
                vars(instance.object).pop(name, None)
        instance.loop = None
        if self.code.transients:  # connections of former values may still be registered in it
            end = self._kept.get(loop, partial(discard, loop))
            end()
        else:
            self._loops.release(loop)

    def _discard(self, loop: asyncio.AbstractEventLoop) -> None:
        self._kept.pop(loop, None)
        discard(loop)


def _nothing(*_: Any, **__: Any) -> None:
    pass


async def _cancellable(turn: Turn, coroutine: Any) -> Any:
    turn.task = asyncio.current_task()
    try:
        # If it was cancelled before it had a task, `interrupt` has found nothing to cancel.
        if turn.is_cancelled and turn.task is not None:
            turn.task.cancel()
        return await coroutine
    finally:
        turn.task = None
