"""How `Run` waits for a run to end, and how `RunFollower` waits for output.

Both waits can last for days and must survive island outages, so they are coroutines from
`calling.run_waiting` that run in the process's shared event loop. The caller receives a future to
block on or await. This works for both threads and other event loops, and abandoning the wait only
cancels the future.

A wait inside a durable actor is also reported to the calling context. This lets hosts prioritize
the awaited run and detect runs that wait for each other.
"""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from sys import maxsize
from typing import Any, Final

from paxos_ray.client import blocking, program_waits
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.home import home
from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.program_end import result_of, result_of_async
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.context_base import CallingContext, calling_step
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.large_values import RunName, content_of, expand
from paxos_ray.durable.calling.run_waiting import describe_wait, output_of, reply_of
from paxos_ray.durable.calling.waiters import Blocking, Waiter, finish
from paxos_ray.durable.data.protocol import ActorName, decode_reply
from paxos_ray.durable.workflows.client.run_requests import RunRequests
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.erasure_rows import ERASED_NOTE
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    CANCELLED,
    ENDED,
    QUEUED,
    OutputPage,
    RunRecord,
)
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import UnknownRun
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import PaxosError, TimedOut

MIN_TIMEOUT_S: Final = 0.1
"""A shorter wait is probably polling, which must not pay for a lookup each time."""

MAX_LOOKUP_S: Final = 0.1
"""How long the lookup may delay the error."""


class EndWait:
    """One wait for a run to end. See `Run` for the methods' documentation."""

    __slots__ = ("_client", "_created_at", "_dependency", "_limit_s", "_run")

    def __init__(self, run: RunRequests, timeout_s: Duration | None, created_at: float) -> None:
        self._run = run
        self._client = run.client
        self._created_at = created_at  # see `announced_reply`
        self._limit_s = limit_of(timeout_s)
        self._dependency = Dependency.of_caller(run.client.island_id, Callee(*run.name), run.owner)

    def result(self) -> Any:
        """See `Run.result`."""
        return self._load(finish(self.reply(must_end=True)))

    async def result_async(self) -> Any:
        """See `Run.result_async`."""
        packed = await self.reply(must_end=True)
        if content_of(packed) is None:
            return self._load(packed)
        return await asyncio.to_thread(self._load, packed)  # fetching a large value blocks

    async def reply(self, must_end: bool) -> bytes:
        """Wait for the run's *reply*: its pickled result or error.

        After the timeout, raises `TimedOut` if the run `must_end`, and otherwise returns `b""`.
        """
        reply = await self._begin()
        is_blocking = isinstance(self._run.waiter, Blocking)
        try:
            if is_blocking:
                is_in_time = _finishes_within(reply, self._limit_s)
            else:
                is_in_time = self._limit_s is None or await _is_done_within(reply, self._limit_s)
            if not is_in_time:
                if not must_end:
                    return b""
                await self._check_ended()
            return result_of(reply) if is_blocking else await result_of_async(reply)
        finally:
            reply.cancel()

    async def _begin(self) -> Future[bytes]:
        client, name = self._client, self._run.name
        step = calling_step()
        # A step that waits for an open run depends on that run's actor, as if it had called it.
        # Hosts look for cycles among calls with pending responses, so this wait also gets a
        # response. When either the wait or the response ends, so does the other.
        as_call = Response[None]()
        is_open = False
        dependency = self._dependency
        if step is not None and dependency is not None:
            dependency.begin()
            status_s = TIMEOUT_S if self._limit_s is None else max(self._limit_s, ANSWER_S)
            is_open = await self._run.is_under_way(dependency, status_s)
        refuse_nested_call(client.island)
        if step is not None and is_open:
            step._note_call(client.island_id, self._run.actor, as_call)
        reply = submit_wait(client, name, reply_of(client, name, dependency, self._created_at))
        as_call.when_done(reply.cancel)
        reply.add_done_callback(lambda _: as_call.set_result(None))
        return reply

    def _load(self, reply: bytes) -> Any:
        """Return the result in a reply, or raise its error."""
        reply = expand(self._client, reply, _answer_s(self._limit_s))
        try:
            with home.set(self._client):
                value = value_of(decode_reply(reply))
        except Exception as error:
            if self._dependency is not None:
                self._dependency.note_error(Response.failed(error))
            raise
        if self._dependency is not None:
            self._dependency.end()
        return value

    async def _check_ended(self) -> None:
        """Raise `TimedOut` after a timeout, unless the run has ended and its reply is in flight.

        This lets even `result(0)` return the result of a finished run.
        """
        run = self._run
        detail = ""
        with suppress(TimedOut):
            status = await run.status(ANSWER_S)
            if status.has_ended:
                return
            detail = f". It is {status.state}"
            if status.error:
                detail += f": {status.error}"
            elif status.waits_for:
                detail += f": it waits for {status.waits_for}"
            elif status.state == QUEUED:
                detail += await describe_occupying_run(run.waiter, run.actor, self._limit_s or 0)
        raise timed_out(f"{run.handle!r} has not ended within {self._limit_s:g} s{detail}")


def next_output(
    client: Client, name: RunName, handle: object, offset: int, limit_s: float | None
) -> Future[OutputPage]:
    """Start waiting for a run's output after `offset`.

    The page is empty if the run ended with no more output. The future raises `TimedOut` after
    `limit_s` seconds.
    """
    refuse_nested_call(client.island)
    return submit_wait(client, name, _next_page(client, name, handle, offset, limit_s))


async def _next_page(
    client: Client, name: RunName, handle: object, offset: int, limit_s: float | None
) -> OutputPage:
    """Wait for the next page of output.

    The timeout takes effect only after the island's first response, so existing output is returned
    no matter how short the timeout is.
    """
    began = asyncio.get_running_loop().time()
    run: RunRecord | None = None

    def is_enough(page: OutputPage) -> bool:
        nonlocal run
        run = parser_of(RunRecord)(page.record)
        if run.state == CANCELLED and run.note == ERASED_NOTE:
            raise UnknownRun(f"{handle!r} is gone: {ERASED_NOTE}")
        limit.reschedule(None if limit_s is None else began + limit_s)
        return bool(page.rows) or run.state in ENDED

    try:
        async with asyncio.timeout(_answer_s(limit_s)) as limit:
            return await output_of(client, name, offset, is_enough)
    except TimeoutError:
        if not limit.expired():
            raise
    detail = "" if run is None else f". {describe_wait(run)}"
    raise timed_out(f"{handle!r} has emitted nothing for {limit_s:g} s; you can wait again{detail}")


def _answer_s(limit_s: float | None) -> float | None:
    """Return the time allowed for one island response, even under a short timeout."""
    return None if limit_s is None else max(limit_s, ANSWER_S)


def _finishes_within(future: Future[Any], limit_s: float | None) -> bool:
    """Block until a future finishes, and return whether it did so in time."""
    return blocking.wait(lambda slice_s: bool(wait([future], slice_s).done), limit_s)


async def _is_done_within(future: Future[Any], limit_s: float) -> bool:
    """Return whether a future finishes in time. Unlike `asyncio.wait_for`, never cancel it."""
    is_done = Response[None]()
    future.add_done_callback(lambda _: is_done.set_result(None))
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            await is_done
    return future.done()


def submit_wait[T](client: Client, name: RunName, waiting: Coroutine[Any, Any, T]) -> Future[T]:
    """Schedule a wait on the shared loop and report it to the calling context or program."""
    future = asyncio.run_coroutine_threadsafe(waiting, shared_loop())
    if program_waits.is_recording:
        program_waits.note_run(future, program_waits.Target(client.island_id, name.group, name.key))
    context = current_context.get()
    if isinstance(context, CallingContext):
        actor = ActorName(name.group, name.key)
        context._note_wait(client.island_id, actor, future)
    return future


async def describe_occupying_run(waiter: Waiter, actor: ActorName, timeout_s: float) -> str:
    """Name the run that occupies an actor, for the error of a wait that timed out behind it.

    The result is empty if no run occupies the actor or the island does not respond promptly.
    """
    if timeout_s < MIN_TIMEOUT_S:
        return ""
    wanted = RunFilter(tuple(sorted(BEGUN)), key=actor.key)
    query = query_of(actor.group, Store.find_runs, wanted.plain(), maxsize, 1, False)
    try:
        response = await waiter.read(query, 0)
        found = await waiter.result(response, MAX_LOOKUP_S)
    except PaxosError:
        return ""
    records, *_ = fields_of(parser_of(Found)(found).runs)
    if not records:
        return ""
    run = parser_of(RunRecord)(records[0])
    method = f"{actor.group}[{decode_key(run.key)!r}].{run.method}"
    return f". Its actor is busy with the run {run.id!r} of {method}. {describe_wait(run)}"
