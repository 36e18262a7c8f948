"""`Run`, the handle of a run of a workflow, and `RunFollower`, which reads its output."""

from __future__ import annotations

import asyncio
import pickle
import time
from collections import deque
from collections.abc import Coroutine, Generator, Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, Generic, Self, TypeVar

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.home import AtHome
from paxos_ray.client.live_iterator import ANSWER_S, limit_of
from paxos_ray.client.program_end import result_of, result_of_async
from paxos_ray.client.response import Response
from paxos_ray.durable.caller import ActorCaller
from paxos_ray.durable.context_base import CallingContext
from paxos_ray.durable.large_values import RunName, content_of, expand, lend_arguments, placeholder
from paxos_ray.durable.pending_calls import Call
from paxos_ray.durable.protocol import RESTART_STEP, ActorName, decode_reply
from paxos_ray.durable.run_waiting import read_until, reply_of
from paxos_ray.durable.values import MESSAGE_BYTES, pack_arguments
from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.durable.workflows.reports import (
    RunHistory,
    RunOutput,
    RunStatus,
    RunStep,
    read_history,
    read_kept_keys,
    read_status,
    status_of,
)
from paxos_ray.handles.idempotency import IdempotencyKey, current_step
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.handles.sending import Message, send_with_turn
from paxos_ray.machines.actors.keys import ActorKey, encode_key
from paxos_ray.machines.actors.run_rows import (
    CANCEL_RUN,
    END_RUN,
    ENDED,
    RUNNING,
    SIGNAL_RUN,
    RunPage,
    RunRecord,
    topic,
)
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.classes.running_method import refuse_nested_call
from paxos_ray.machines.context import current_context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.pickling.changed_classes import unpack_result
from paxos_ray.machines.values.checks import Duration, flag, integer, text
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, TimedOut
from paxos_ray.wire.large_values import Content

R = TypeVar("R")
T = TypeVar("T")

MAX_ID_LENGTH: Final = 256

_KEYS_PER_WRITE: Final = 1_000
_RESTART_DELAY_S: Final = 0.1

_pickled_ids: ContextVar[set[str] | None] = ContextVar("paxos_ray pickled runs", default=None)


class Run(Identified, Generic[R]):
    """The run `id` of the actor `key` in the group called `group`, whose result has the type `R`.
    `method.start(…)` and `Actors.run` return one. `await run` is the async form of `result()`.

    It can be passed to any process, and be kept in a state. Its methods raise `UnknownRun` if there
    is no such run. In a method of a durable actor, `signal` and `cancel` are messages: they leave
    with the commit, and have no effect where a program would get an error."""

    __slots__ = ("_actor", "_client", "group", "id", "key")

    def __init__(self, client: Client, group: str, key: ActorKey, id: str) -> None:
        self._client = client
        self._actor = encode_key(key)
        self.group = group
        self.key = key
        self.id = checked_id(id)

    def __repr__(self) -> str:
        return f"Run({self.id!r} of {self.group}[{self.key!r}])"

    def __reduce__(self) -> tuple[Any, ...]:
        note_pickled(self.id)
        return Run, (self._client, self.group, self.key, self.id)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Run) and self._identity == other._identity

    def __hash__(self) -> int:
        return hash(self._identity)

    def _identifiers(self) -> tuple[object, ...]:
        return self._actor, self.group, self.key, self.id

    def result(self, timeout_s: Duration | None = None) -> R:
        """Wait until the run has ended, also while the island is away, and return its result.
        Raises the method's exception, `RunCancelled`, and `TimedOut` after `timeout_s` seconds."""
        limit_s = limit_of(timeout_s)
        is_needed = False
        if current_step.get() is not None:
            answer_s = TIMEOUT_S if limit_s is None else max(limit_s, ANSWER_S)
            is_needed = not self.status(timeout_s=answer_s).has_ended
        reply = self._reply(is_needed)
        try:
            waited = wait([reply], limit_s)
            if not waited.done:
                self._check_ended(limit_s)
            return self._value(
                result_of(reply), None if limit_s is None else max(limit_s, ANSWER_S)
            )
        finally:
            reply.cancel()

    def __await__(self) -> Generator[Any, None, R]:
        return self._result_async().__await__()

    def status(self, *, timeout_s: Duration = TIMEOUT_S) -> RunStatus:
        """Its state, its latest output, and what it waits for or why it has failed."""
        return read_status(partial(self._read, timeout_s=timeout_s), self._actor, self.id)

    def steps(self) -> list[RunStep]:
        """Its steps, in the order in which they began, each with its attempts and its result."""
        return self.history().steps

    def history(self) -> RunHistory:
        """Its status and steps, and also its timers, signals and replays. It needs neither your
        classes nor a host."""
        return read_history(self._read, self._actor, self.id)

    def follow(self, after: int = 0, *, timeout_s: Duration | None = None) -> RunFollower:
        """Iterate over its output with `for` or `async for`, until the run has ended. It begins
        after the offset `after`, and raises `TimedOut` if nothing comes for `timeout_s` seconds."""
        return RunFollower(self._client, self, integer("after", after, 0), limit_of(timeout_s))

    def signal(self, name: str, value: Any = None, *, idempotency_key: str | None = None) -> None:
        """Give the method a value, which it gets from `context().receive(name)`. Returns when that
        is in the log. Of several signals with one `idempotency_key`, only the first is sent. Raises
        `WrongRunState` if the run has ended; `TooLarge`, `TooManyMessages`, `IslandFull`."""
        name = text("a signal's name", name)
        key = IdempotencyKey.checked(idempotency_key, None)
        packed_value = pack_arguments(self._client, "signal", (value,), {}, may_be_large=True)
        step = current_step.get()
        if key is None and step is not None:  # the step may run again
            key = step.key_for((self, (name, value), {}))
        if key is not None:  # a key counts only for this run
            key = key.within(topic(self._actor, f"{len(self.id)}:{self.id}"))
        if len(packed_value) <= MESSAGE_BYTES:
            self._notify(SIGNAL_RUN, pickle.dumps((name, packed_value), 5), key, name, value)
            return
        loan = lend_arguments(self._client, "signal", packed_value)
        try:
            payload = pickle.dumps((name, placeholder(loan.content, is_call=True)), 5)
            self._notify(SIGNAL_RUN, payload, key, name, value, content=loan.content)
        finally:
            loan.end()

    def cancel(self, *, force: bool = False) -> bool:
        """Raise `asyncio.CancelledError` in the method, once, and cancel the steps that it waits
        for. It may then take further steps, which begin when those have ended. With `force`, the
        run ends without its method, which is the only way for a paused one. Returns False if it has
        ended already, and does not wait for its end. Raises `WrongRunState`."""
        order = END_RUN if flag("force", force) else CANCEL_RUN
        return self._notify(order, payload=b"", key=None)

    def retry(self, *, from_step: str | None = None) -> None:
        """Let a failed or paused run go on, with the present code. Steps whose errors were the last
        that happened run again, and no others that have an outcome. Raises `WrongRunState`.

        An `asyncio.timeout` that has expired stays expired. The other timers of a failed run stand
        still until the retry, and its signals are kept. It first waits for the attempts that
        were cancelled, for up to their `grace_s`, and uses their late results.

        With the name or the id of a step as `from_step`, a failed run goes back to that step: it
        runs again, and so does all that the method did after its outcome. Steps that had completed
        get new `call_id`s, and messages are sent again. The method gets its signals again, and the
        runs that it has started stay as they are. Raises `InvalidArgument` unless exactly one step
        fits; `UpgradeNeeded`."""
        if from_step is None:
            self._write((self.group, "actors.retry_run", (self._actor, self.id)))
            return
        name = text("from_step", from_step)
        feature_level.require(self._client, Feature.JOURNALS_2)
        ids = [step.id for step in self.steps() if name in (step.name, step.id)]
        if len(ids) != 1:
            raise InvalidArgument(
                f"{self!r} has {len(ids):,} steps named {name!r}, so it was not retried. Pass the "
                "id of one, from run.steps() or `paxos-ray runs show --json`"
            )
        options = pickle.dumps(((), {"from_step": ids[0]}), 5)
        self._write((self.group, "actors.retry_run_with", (self._actor, self.id, options)))

    def restart_step(self, name: str, *, timeout_s: Duration = TIMEOUT_S) -> bool:
        """Cancel the running attempt at the step with this `name` or `id`, and begin a new one at
        once. Returns False if no such step is running. Raises `InvalidArgument` if several are;
        `TimedOut`, `UpgradeNeeded`.

        A restart does not use up any of the step's `attempts`, and the method does not notice it. A
        thread cannot be interrupted, so it may still finish its work beside the new attempt. A
        detached step begins again when its process has ended, at the latest after `grace_s`. This
        call has no idempotency key, so repeating it restarts the step again.

        It first reads the run's status. Like any read, that waits while this process has too many
        unanswered calls; then use another process, or `paxos-ray runs restart-step`."""
        name = text("a step's name", name)
        limit_s = limit_of(timeout_s)
        feature_level.require(self._client, Feature.RESTARTED_STEPS, limit_s)
        if self.status(timeout_s=timeout_s).state != RUNNING:
            return False
        deadline = Deadline(limit_s)
        count = self._restart(name, limit_s)
        while not count and self._runs_detached(name):  # a new host has yet to replay the run
            if deadline.expired:
                raise TimedOut(f"the step {name!r} was not restarted: no host has taken up its run")
            time.sleep(_RESTART_DELAY_S)
            count = self._restart(name, limit_s)
        if count > 1:
            raise InvalidArgument(
                f"{count:,} steps named {name!r} are running, so none was restarted. Pass the id "
                "of one, from run.steps() or `paxos-ray runs show`"
            )
        return count == 1

    def delete(self) -> None:
        """Delete a run that has ended, so that its id is free. It also frees the idempotency keys
        of each failed step that had only one attempt. Raises `WrongRunState`."""
        feature_level.require(self._client, Feature.WORKFLOWS)
        record = RunRecord._make(self._read("run", self._actor, self.id, False))
        keys = read_kept_keys(self._read, record)
        deleted = self._write((self.group, "actors.delete_run", (self._actor, self.id)))
        if deleted != (record.number, record.entries):
            return  # it may have been retried meanwhile, and that attempt may still need the keys
        for start in range(0, len(keys), _KEYS_PER_WRITE):  # only now, when there can be no retry
            self._write((self.group, "actors.free_keys", (keys[start : start + _KEYS_PER_WRITE],)))

    @property
    def _identity(self) -> tuple[str, ...]:
        return self._client.island, self.group, self._actor, self.id

    def _restart(self, name: str, limit_s: float | None) -> int:
        """See `StepQueue.restart`."""
        payload = pickle.dumps((self.id, name), 5)
        response = Response[int](CALL_BYTES)
        self._client.flow_control.force(CALL_BYTES)  # calls behind the run may take all capacity
        call = Call(self._actor, RESTART_STEP, payload, response)
        ActorCaller.of(self._client, self.group).add(call)
        return response.result(limit_s)

    def _runs_detached(self, name: str) -> bool:
        history = self.history()
        named = (step for step in history.steps if name in (step.name, step.id))
        has_process = any(step.attempts[-1].phase == "running" for step in named)
        return has_process and history.status.state == RUNNING

    async def _result_async(self) -> R:
        is_needed = False
        if current_step.get() is not None:  # all steps of its host share this loop
            query = self.group, "actors.run", (self._actor, self.id, False)
            response = await self._client.read_async(query)
            is_needed = not status_of(await response).has_ended
        reply = await result_of_async(self._reply(is_needed))
        if content_of(reply) is None:
            return self._value(reply)
        return await asyncio.to_thread(self._value, reply)

    def _reply(self, is_needed: bool) -> Future[bytes]:
        """Its actor `is_needed` if a step waits for this run, and that has not ended."""
        refuse_nested_call(self._client.island)
        wait_of_step = Response[None]()  # lets the hosts find a cycle that this wait is part of
        if is_needed:
            target = ActorName(self.group, self._actor)
            current_step.get().note_call(self._client.island, target, wait_of_step)
        reply = _submit(self, reply_of(self._client, self.group, self._actor, self.id))
        wait_of_step.when_done(reply.cancel)
        reply.add_done_callback(lambda _: wait_of_step.set_result(None))
        return reply

    def _value(self, reply: bytes, limit_s: float | None = None) -> R:
        reply = expand(self._client, reply, limit_s)
        with AtHome(self._client):
            value: R = value_of(decode_reply(reply))
        return value

    def _check_ended(self, limit_s: float | None) -> None:
        """Raises `TimedOut`, unless the run has ended and only its reply is still on the way."""
        detail = ""
        with suppress(TimedOut):
            status = self.status(timeout_s=ANSWER_S)
            if status.has_ended:
                return
            detail = f". It is {status.state}"
            if status.error:
                detail += f": {status.error}"
            elif status.waits_for:
                detail += f": it waits for {status.waits_for}"
        raise TimedOut(f"{self!r} has not ended within {limit_s:g} s{detail}")

    def _notify(
        self,
        order: str,
        payload: bytes,
        key: IdempotencyKey | None,
        *args: Any,
        content: Content | None = None,
    ) -> bool:
        def operation(is_committed: bool) -> Operation:
            arguments = self._actor, self.id, order, payload, is_committed
            plain: Operation = self.group, "actors.notify_run", arguments
            if content is not None:
                plain = RunName(self.group, self._actor, self.id).keeping(content, plain)
            return plain if key is None else key.attach(plain, ([], {}), args, {})

        message = Message(
            island=self._client.island,
            store=self.group,
            operation=operation(is_committed=True),
            delay_ms=0,
            size=len(payload),
            call=(self, (order, *args), {}),
        )
        is_sent = send_with_turn(self._client, message)
        if is_sent:
            return True
        return bool(self._write(operation(is_committed=False)))

    def _read(self, method: str, *arguments: Any, timeout_s: Duration = TIMEOUT_S) -> Any:
        limit_s = limit_of(timeout_s)
        query = self.group, f"actors.{method}", arguments
        return self._client.read(query, limit_s).result(limit_s)

    def _write(self, operation: Operation) -> Any:
        feature_level.require(self._client, Feature.WORKFLOWS)
        return self._client.write(operation).result(TIMEOUT_S)


class RunFollower:
    """An iterator over the `RunOutput` of a run: see `Run.follow`. It can go on after `TimedOut`,
    and after a wait was cancelled."""

    def __init__(self, client: Client, run: Run[Any], after: int, limit_s: float | None) -> None:
        self._client = client
        self._run = run
        self._limit_s = limit_s
        self._rows: deque[bytes] = deque()
        self.offset = after
        """That of the last output that it has returned."""

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> RunOutput:
        if not self._rows:
            refuse_nested_call(self._client.island)
            self._rows += result_of(_submit(self._run, self._next_rows()))
        if not self._rows:
            raise StopIteration
        return self._take()

    async def __anext__(self) -> RunOutput:
        if not self._rows:
            refuse_nested_call(self._client.island)
            self._rows += await result_of_async(_submit(self._run, self._next_rows()))
        if not self._rows:
            raise StopAsyncIteration
        return self._take()

    async def _next_rows(self) -> list[bytes]:
        """The time limit begins with the first answer, so output that exists is always returned."""
        key = encode_key(self._run.key)
        id = self._run.id
        loop = asyncio.get_running_loop()
        limit_s = self._limit_s
        began = loop.time()

        def is_enough(fields: Any) -> bool:
            page = RunPage._make(fields)
            limit.reschedule(None if limit_s is None else began + limit_s)
            return bool(page.rows) or page.state in ENDED

        query = (self._run.group, "actors.run_page", (key, id, True, self.offset))
        name = topic(key, id)
        first_limit_s = None if limit_s is None else max(limit_s, ANSWER_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(first_limit_s) as limit:
                answer = await read_until(
                    self._client, query, key=name, topic=name, is_enough=is_enough
                )
                return RunPage._make(answer).rows
        raise TimedOut(f"{self._run!r} has emitted nothing for {limit_s:g} s; you can wait again")

    def _take(self) -> RunOutput:
        row = OutputRow._make(pickle.loads(self._rows.popleft()))
        value = None
        self.offset += 1
        if row.payload:
            with AtHome(self._client):
                (value,), _ = unpack_result(row.payload)
        return RunOutput(self.offset, value, row.step or None, is_reset=not row.payload)


def note_pickled(id: str) -> None:
    """See `noting_runs`."""
    if (ids := _pickled_ids.get()) is not None:
        ids.add(id)


@contextmanager
def noting_runs(ids: set[str]) -> Iterator[None]:
    """Within this, `ids` gets those of the runs whose handles are pickled, and the digest of each
    `Stored`."""
    token = _pickled_ids.set(ids)
    try:
        yield
    finally:
        _pickled_ids.reset(token)


def checked_id(id: object) -> str:
    """The id of a run. Raises `InvalidArgument`."""
    checked = text("a run's id", id)
    if len(checked) > MAX_ID_LENGTH:
        raise InvalidArgument(
            f"a run's id has {len(checked):,} characters, and may have {MAX_ID_LENGTH}"
        )
    return checked


def _submit(run: Run[Any], work: Coroutine[Any, Any, T]) -> Future[T]:
    """Begin a wait for a run."""
    future = asyncio.run_coroutine_threadsafe(work, shared_loop())
    context = current_context.get()
    if isinstance(context, CallingContext):
        island, group, actor, _ = run._identity  # noqa: SLF001 - of this module
        context._note_wait(island, ActorName(group, actor), future)  # noqa: SLF001 - not for users
    return future
