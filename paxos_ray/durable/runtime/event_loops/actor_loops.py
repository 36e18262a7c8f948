"""Provides event loops for `async` actor methods.

By default, a turn borrows a loop and runs it in the turn's own thread, so a blocking method does
not delay other actors. After the turn, leftover tasks are cancelled and the loop returns to the
pool. However, transient values such as connections are often bound to the loop that created them,
so an actor that has any *keeps* its loop between turns until it is evicted from memory.

A class with `shared_loop` instead runs all its coroutines in one process-wide loop. See
`process_loop`.
"""

import asyncio
import sys
import weakref
from functools import partial
from typing import Any, Final

from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.diagnostics.notices import Notices
from paxos_ray.durable.runtime.django_connections import (
    DJANGO,
    async_connections,
)
from paxos_ray.durable.runtime.event_loops.loops import Loops, discard, has_tasks, tasks_with
from paxos_ray.durable.runtime.event_loops.process_loop import SharedTurn
from paxos_ray.durable.runtime.state.storing import Instance
from paxos_ray.durable.runtime.transients import Transients
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflows.task_threads import adopt_tasks

MAX_KEPT_LOOPS: Final = 1_000
"""The maximum number of actors that keep an event loop between turns.

Each loop may use two file descriptors. Actors beyond this limit recreate their transient values in
every `async` turn.
"""

_TASK_WARNING: Final = (
    "returned before one of its asyncio tasks, which is now cancelled or left paused. Await the "
    "task, or do the work in a message or a timer"
)


class ActorLoops:
    """The event loops for one actor class, `code`, from the user's `package`. Thread-safe."""

    def __init__(
        self, code: ActorClass, transients: Transients, package: str, notices: Notices
    ) -> None:
        self._code = code
        self._transients = transients
        self._package = package
        self._notices = notices
        self._pool = Loops()
        self._kept: dict[asyncio.AbstractEventLoop, weakref.finalize[Any, Any]] = {}
        """The loops kept by idle actors, each with a finalizer that closes it with its actor."""

    def complete(self, turn: Turn, instance: Instance, coroutine: Any) -> Any:
        """Run a turn's coroutine to completion and return its result.

        If this sets `instance.loop`, the caller must later call `after_turn`.
        """
        if DJANGO in sys.modules:
            async_connections.check()
        if self._code.hosting.shared_loop:
            shared = SharedTurn(_cancellable(turn, coroutine), instance)
            try:
                return shared.complete(self._package, self._notices.alarm_soon)
            finally:
                if shared.has_left_tasks:
                    self._notices.warn(f"{turn.method} {_TASK_WARNING}")
        if instance.loop is not None:  # its last turn may have run in another thread
            adopt_tasks(asyncio.all_tasks(instance.loop))
        loop = instance.loop or self._pool.take()
        instance.loop = loop
        finalizer = self._kept.pop(loop, None)
        if finalizer is not None:  # `close` must not close a running loop
            finalizer.detach()
        return loop.run_until_complete(_cancellable(turn, coroutine))

    def after_turn(self, turn: Turn, instance: Instance, loop: asyncio.AbstractEventLoop) -> None:
        """Let the actor keep `loop` if it has transient values, or else reclaim the loop."""
        if instance.is_stored and self._has_left_tasks(instance, loop):
            self._notices.warn(f"{turn.method} {_TASK_WARNING}")
        if self._transients.has_others(instance.object) and not self._pool.closed:
            if loop in self._kept:
                return
            if len(self._kept) < MAX_KEPT_LOOPS:
                self._kept[loop] = weakref.finalize(instance, self._discard, loop)
                return
            # Discard the loop first, while the values still keep its tasks from being collected.
            discard(loop)
            instance.loop = None
            for name in self._transients.others:  # they must not outlive their loop
                vars(instance.object).pop(name, None)
            return
        instance.loop = None
        if self._transients.others:  # old values' connections may still be registered with the loop
            end = self._kept.get(loop, partial(discard, loop))
            end()
        else:
            self._pool.release(loop)

    def close(self) -> None:
        """Close the loops. A running turn's loop is closed when the turn ends."""
        self._pool.close()
        for end in self._kept.copy().values():
            end()

    def _has_left_tasks(self, instance: Instance, loop: asyncio.AbstractEventLoop) -> bool:
        """Return whether the method left a task behind.

        Transient values may have tasks of their own, such as a connection's reader. For a class
        with transient attributes, only tasks that reference the actor count.
        """
        if self._transients.others:
            return bool(tasks_with(asyncio.all_tasks(loop), instance.object))
        return has_tasks(loop)

    def _discard(self, loop: asyncio.AbstractEventLoop) -> None:
        self._kept.pop(loop, None)
        discard(loop)


async def _cancellable(turn: Turn, coroutine: Any) -> Any:
    """Await a coroutine in a task that `Runner.interrupt` can find."""
    turn.task = asyncio.current_task()
    try:
        # If the turn was cancelled before it had a task, `interrupt` found nothing to cancel.
        if turn.is_cancelled and turn.task is not None:
            turn.task.cancel()
        return await coroutine
    finally:
        turn.task = None
