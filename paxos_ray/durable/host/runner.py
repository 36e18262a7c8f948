"""Runs one turn of an actor, in the calling thread, and makes its outcome.

A method that fails must change nothing. So its instance is dropped, and the next turn loads the
last state again. Nothing that a user's code raises leaves this module.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.client.home import AtHome
from paxos_ray.durable.context import ActorContext
from paxos_ray.durable.host.actor_class import ActorClass
from paxos_ray.durable.host.slots import Actor, Outcome, Turn
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.protocol import NO_RESULT, encode_error, encode_failure
from paxos_ray.durable.values import MESSAGE_BYTES, pack_arguments, plain_pickle, too_large
from paxos_ray.machines.classes.results import failure_of, raised
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    MachineError,
    MigrationFailed,
    OperationFailed,
    QueryWrites,
    TooLarge,
    UnknownMethod,
    format_error,
)
from paxos_ray.machines.pickling.by_value import pack
from paxos_ray.machines.pickling.exceptions import reduction
from paxos_ray.machines.pickling.structural_digest import structural_digest

_SPARE_LOOPS = 16

_GLOBALS_NOTE = (
    "A durable actor only has the global variables that existed when its class was deployed. Its "
    "own group is paxos_ray.context().actors, and its island paxos_ray.context().island."
)


class _Instance:
    """An actor in memory: the `object` of the user's class, and its pickle after the last turn. One
    with transient attributes keeps its event `loop`, to which they may be bound."""

    __slots__ = ("loop", "object", "state", "transients")

    def __init__(self) -> None:
        self.object: Any = None
        self.state = b""
        self.transients: dict[str, Any] = {}  # those of an object that was dropped
        self.loop: asyncio.AbstractEventLoop | None = None

    def __del__(self) -> None:
        if self.loop is not None:
            self.loop.close()


class _UserError(Exception):
    """Wraps an exception of the user's code."""


class Runner:
    """Runs the actors called `name`, in any number of threads. `full` returns `Host.full`.
    `on_failed_migration` gets the digest and the error of a migration. Raises `InvalidClass`."""

    def __init__(
        self,
        client: Client,
        name: str,
        deployment: Mapping[str, Any],
        full: Callable[[], Mapping[str, int]],
        on_failed_migration: Callable[[str, str], None],
    ) -> None:
        self._class = ActorClass(client, deployment)
        self._client, self._on_failed_migration = client, on_failed_migration
        self._state_bytes: int = deployment["state_bytes"]
        self._loops: list[asyncio.AbstractEventLoop] = []
        self.name, self.id, self.full = name, deployment["id"], full
        self.island = HostIsland(client)
        self.functions: Mapping[str, Callable[..., Any]] = self._class.functions
        self.running: dict[Actor, ActorContext] = {}
        """The contexts of the turns that run now."""

    def pack_arguments(self, method: str, args: tuple[Any, ...]) -> bytes:
        """See `ActorGroup.pack_arguments`."""
        return pack_arguments(self._client, method, args, {})

    def run(self, turn: Turn) -> Outcome:
        """Run a turn."""
        actor = turn.actor
        instance = actor.instance = actor.instance or _Instance()
        context = self.running[actor] = ActorContext(self, turn)
        token = current_context.set(context)
        try:
            return self._run(turn, instance, context)
        except _UserError as wrapper:
            reply = raised(_for_user(wrapper.args[0]))
            self._drop(instance)
            return Outcome(encode_failure(reply), failure_of(reply))
        except BaseException as error:  # noqa: BLE001 - the turn must end in any case
            self._drop(instance)
            known = (
                error if isinstance(error, MachineError) else OperationFailed(format_error(error))
            )
            return Outcome(encode_error(known), format_error(known))
        finally:
            context.closed = "the method has returned"
            current_context.reset(token)
            del self.running[actor]
            if instance.loop is not None and not self._class.transients:
                self._release_loop(instance)

    def close(self) -> None:
        """Close the spare event loops."""
        while self._loops:
            self._loops.pop().close()

    def _run(self, turn: Turn, instance: _Instance, context: ActorContext) -> Outcome:
        code, method = self._class, turn.method
        function = code.functions.get(method)
        if function is None:
            public = ", ".join(name for name in code.functions if name[0] != "_")
            raise UnknownMethod(f"{code.name} has no public method {method!r}, but {public}")
        args, kwargs = code.arguments(turn.payload)
        is_new = instance.object is None and self._load(turn.actor, instance)
        if is_query := method in code.queries:
            context.closed = f"{method} is a query"
            if is_new:
                instance.state = code.pack(instance.object)
        try:
            result = function(instance.object, *args, **kwargs)
            if inspect.iscoroutine(result):
                result = self._complete(instance, result)
        except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
            raise _UserError(error) from None
        reply = NO_RESULT if result is None or turn.stream is None else self._pack_result(result)
        if context.deletes:
            turn.actor.instance = None
            return Outcome(reply, None, b"", 0, (), context.messages)
        state = code.pack(instance.object)
        is_changed = state != instance.state
        if is_changed and is_query:
            self._check_unchanged(method, instance.state, state, is_new, turn.actor)
        instance.state = state
        if is_query and not is_new:
            return Outcome(reply, is_query=True)
        if len(state) > self._state_bytes and len(state) > len(turn.actor.state or b""):
            raise TooLarge(
                f"the call was undone: the state of this {code.name} would have {len(state):,} "
                f"bytes, and the limit is {self._state_bytes:,} (see state_bytes of island.actors)"
            )
        new_state = state if is_new or is_changed else None
        timers = tuple(context.timers.values())
        return Outcome(reply, None, new_state, code.generation, timers, context.messages)

    def _load(self, actor: Actor, instance: _Instance) -> bool:
        """Create or load the object. Returns whether it has a state that is not stored yet."""
        code, migrations = self._class, []
        if actor.state:
            migrations = code.migrations(actor.version)
            migrate = partial(self._migrate, instance, migrations) if migrations else None
            try:
                instance.object = code.load(actor.state, actor.version, migrate)
            except MigrationFailed:
                raise
            except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
                if migrations:
                    self._on_failed_migration(migrations[-1][2], format_error(error))
                raise MigrationFailed(
                    f"this {code.name} cannot be loaded: {format_error(error)}. Its state is kept: "
                    "deploy code that can load it, or delete the actor"
                ) from None
            instance.state = actor.state
        else:
            try:
                instance.object = code.create(partial(self._complete, instance))
            except BaseException as error:  # noqa: BLE001 - the caller gets it, whatever it is
                raise _UserError(error) from None
        for name, value in instance.transients.items():
            vars(instance.object).setdefault(name, value)
        instance.transients = {}
        return not actor.state or bool(migrations)

    def _migrate(self, instance: _Instance, migrations: list[tuple[Any, ...]], actor: Any) -> Any:
        for _, name, digest, python, packed in migrations:
            try:
                result = self._class.load_migration(python, packed)(actor)
                if inspect.iscoroutine(result):
                    result = self._complete(instance, result)
                if result is not None and type(result) is not type(actor):
                    raise TypeError(f"it must return None or a {self._class.name}")
            except BaseException as error:  # noqa: BLE001 - a user's code may raise anything
                self._on_failed_migration(digest, f"{name} raised {format_error(error)}")
                raise MigrationFailed(
                    f"{name} raised {format_error(error)}. The state of this {self._class.name} is "
                    "kept: deploy a corrected function of that name"
                ) from None
            actor = actor if result is None else result
        return actor

    def _check_unchanged(
        self, method: str, before: bytes, after: bytes, is_new: bool, actor: Actor
    ) -> None:
        """Raises `QueryWrites` unless two different pickles have equal states."""
        code = self._class
        old = code.load(before, code.generation if is_new else actor.version)
        with AtHome(self._client):
            if structural_digest(old) == structural_digest(code.load(after, code.generation)):
                return
        raise QueryWrites(
            f"{code.name}.{method} is marked as a query and changes the actor; that was undone"
        )

    def _pack_result(self, result: Any) -> bytes:
        try:
            reply = plain_pickle(result)
            if reply is None:
                with AtHome(self._client):
                    reply = pack(result, reduce=reduction)
        except BaseException as error:  # noqa: BLE001 - pickling can raise anything
            why = f"the call was undone: its result cannot be pickled: {format_error(error)}"
            raise OperationFailed(why) from None
        if len(reply) > MESSAGE_BYTES:
            raise too_large("the call was undone: its result has", len(reply))
        return reply

    def _drop(self, instance: _Instance) -> None:
        """Drop an object that may have changed. Its transient attributes go to the next one."""
        attributes = getattr(instance.object, "__dict__", {})
        kept = {name: attributes[name] for name in self._class.transients if name in attributes}
        instance.object, instance.transients = None, instance.transients | kept

    def _complete(self, instance: _Instance, coroutine: Any) -> Any:
        """Run a coroutine in an event loop of its own, so that it delays no other if it blocks."""
        if instance.loop is None:
            try:
                instance.loop = self._loops.pop()
            except IndexError:
                instance.loop = asyncio.new_event_loop()
        return instance.loop.run_until_complete(coroutine)

    def _release_loop(self, instance: _Instance) -> None:
        """End the tasks that a method has left behind, and keep its loop for other turns."""
        loop, instance.loop = instance.loop, None
        assert loop is not None
        for task in (tasks := asyncio.all_tasks(loop)):
            task.cancel()
        if tasks:
            loop.run_until_complete(asyncio.wait(tasks, timeout=1.0))
        if len(self._loops) < _SPARE_LOOPS and not asyncio.all_tasks(loop):
            self._loops.append(loop)
        else:
            loop.close()


def _for_user(error: BaseException) -> BaseException:
    """The error of a method, without the frames that lead to it."""
    trace = error.__traceback__
    while trace is not None and str(trace.tb_frame.f_globals.get("__name__")).startswith(
        ("paxos_ray.durable.host.", "asyncio.")
    ):
        trace = trace.tb_next
    if type(error) is NameError:
        error.add_note(_GLOBALS_NOTE)
    return error.with_traceback(trace)
