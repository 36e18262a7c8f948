"""Validates and sends a request to start a run, from a program, method or step."""

import sys
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import uuid4

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.client.interfaces import ArgumentFailed
from paxos_ray.client.response import Response
from paxos_ray.client.steps import log_once, origin_of_task, task_origin, warn_of_repeat
from paxos_ray.client.tracing import API
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.context_base import (
    CallingContext,
    CallingStep,
    calling_step,
    current_parent,
    with_run_id,
)
from paxos_ray.durable.calling.descriptions import about, about_query, ask_recipient, note_about
from paxos_ray.durable.calling.large_values import (
    Loan,
    RunName,
    ending_on_error,
    placeholder,
)
from paxos_ray.durable.calling.method_options import GivenOptions
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.port import lazy_hosts, note_use
from paxos_ray.durable.calling.waiters import Arguments, Blocking, Waiter, finish
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.data.trace_headers import with_current_header
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments
from paxos_ray.durable.workflows.diagnostics.overdue_runs import CHECK_TIMEOUT_S, overdue_runs
from paxos_ray.durable.workflows.reports import read_status
from paxos_ray.durable.workflows.run import Run
from paxos_ray.handles.idempotency import (
    IdempotencyKey,
    StepKeys,
    current_step,
    digest_level,
    is_repeated_step,
)
from paxos_ray.handles.sending import (
    Message,
    check_message,
    check_message_async,
    send_with_turn,
    sending_context,
)
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.retention_rows import tag_of, with_holder
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import QUEUED
from paxos_ray.machines.classes.call_digest import call_digest
from paxos_ray.machines.classes.running_method import (
    in_workflow,
    refuse_nested_call,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    InvalidArguments,
    NoContext,
    UnknownRun,
    format_error,
)
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, forms_in, with_key
from paxos_ray.machines.values.limits import memory_of
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, ProcessForked, TimedOut

_START_BYTES: Final = 2_048  # weight of a pending start, excluding arguments and attributes
_STEP_KEY_TTL_MS: Final = 86_400_000  # applies only where the step cannot retain its key
_WARNING_INTERVAL_S: Final = 10.0
_UNREAD_WARNING: Final = (
    "the start of %r failed, and its response was not read: %s. Further errors of this type in "
    "its group are not logged for %g s"
)
_OWN_ID_WARNING: Final = (
    "a workflow or its step starts {} with the ID of its own run. That run already exists, so "
    "nothing starts. To start over with the same ID, call context().continue_as_new(…) in the "
    "workflow"
)


_next_warnings: dict[tuple[str, type], Deadline] = {}  # keyed by group and error type


class StartResponse(Response[Run[Any]]):
    """The response to a start request.

    A rejected run leaves no trace on the island, so the error is logged if the response is
    discarded before `is_read` is set.
    """

    __slots__ = ("_run", "is_new", "is_read", "overdue_check")

    def __init__(self, run: Run[Any], weight: int) -> None:
        super().__init__(weight)
        self._run = run
        self.is_read = False
        self.is_new = False
        """Whether this start creates the run, as far as is known. See `announced_reply`."""
        self.overdue_check: Response[None] | None = None

    def __del__(self) -> None:
        if self._error is None or self.is_read or isinstance(self._error, ProcessForked):
            return  # after a fork, the parent process has the real outcome
        kind = self._run.group, type(self._error)
        if kind not in _next_warnings or _next_warnings[kind].expired:
            _next_warnings[kind] = Deadline(_WARNING_INTERVAL_S)
            why = escaped(format_error(self._error))
            log.warning(_UNREAD_WARNING, self._run, why, _WARNING_INTERVAL_S)

    @property
    def error(self) -> Exception | None:
        """See `Response.error`."""
        error = self._error
        if error is not None:
            self.is_read = True
        return error

    def set_result(self, value: object) -> None:
        """Complete the response with the started run's handle. Called by the client.

        For a start that may join an open run, `value` is the ID of the run that the store chose.
        """
        if type(value) is str:
            self._run.id = value
        if self.is_new:
            self._run._created_at = real_time.monotonic()  # noqa: SLF001
        super().set_result(self._run)


class RunStarter(NamedTuple):
    """Starts runs of one workflow method on one actor.

    `key` is the encoded actor key. `handle` represents the method in errors and digests. The fields
    after `method` are the options of `ActorMethod.start`.
    """

    client: Client
    handle: object
    group: str
    key: str
    method: str
    options: GivenOptions
    patience_s: float | None
    idempotency_key: IdempotencyKey | None

    async def start(self, waiter: Waiter, args: Fields, kwargs: dict[str, Any]) -> Run[Any]:
        """Start a run and wait until the start is in the log or part of the current turn."""
        response = await self.send(waiter, args, kwargs)
        response.is_read = True
        run = await waiter.result(response, limit_s=None)
        if self.options.joins and calling_step() is not None:
            await self._warn_of_own_id(waiter, run.id)
        if response.overdue_check is not None:  # a script could exit before the warning
            with suppress(TimedOut):
                await waiter.result(response.overdue_check, CHECK_TIMEOUT_S)
        return run

    async def send(self, waiter: Waiter, args: Fields, kwargs: dict[str, Any]) -> StartResponse:
        """Start a run without waiting for the store's response."""
        client = self.client
        if self.options.in_parents_place:
            self._check_parent()
        if self.options.joins:
            self._check_join()
        payload, digest = await self._pack(waiter, *await self._checked(waiter, args, kwargs))
        key = self.idempotency_key
        if self.options.joins and (step := calling_step()) is not None:
            key = self._key_for_join(step, args, kwargs)
            id = self.options.run_id or tag_of(key.key)
            holder = step._holder_on(client.island_id)
        else:
            id, holder = self._id_and_holder(args, kwargs)
        if self.options.run_id is not None:
            await self._warn_of_own_id(waiter, id)
        if client.on_send is not None:
            client.on_send((self.group, self.key, id))
        loan = sharing = None
        if len(payload) > MESSAGE_BYTES:
            loan = await waiter.lend(self.method, payload)
            with ending_on_error(loan):  # only now is the client sure to know the feature level
                sharing = RunName(self.group, self.key, id).sharing(payload)
            payload = placeholder(loan.content, is_call=True)
        size = len(payload)  # must be the same in a replay, with or without tracing
        if API in sys.modules:
            payload = with_current_header(payload)
        is_committed = isinstance(sending_context(client), CallingContext)
        parent = current_parent(client.island_id)
        if parent is None and (step := calling_step()) is not None:
            step._note_start(client.island_id)
        start = change_of(
            self.group,
            Store.start_run,
            self.key,
            id,
            self.method,
            payload,
            b"" if self.options.run_id is None else digest,
            is_committed,
            holder=holder,
            parent=None if parent is None else plain_row(parent),
            in_parents_place=self.options.in_parents_place,
            attributes=self.options.attributes,
            large_value=None if loan is None else (loan.content.id, loan.content.reference),
            joins=self.options.joins,
            only_queued=self.options.only_queued,
        )
        run: Run[Any] = Run(client, self.group, decode_key(self.key), id)
        attribute_bytes = memory_of(self.options.attributes) if self.options.attributes else 0
        response = StartResponse(run, _START_BYTES + len(payload) + attribute_bytes)
        if is_committed:
            message = Message(
                island=client.island_id,
                store=self.group,
                operation=start,
                delay_ms=0,
                size=size,
                call=with_run_id((self.handle, args, kwargs), id),
            )
            send_with_turn(client, message)
            if lazy_hosts:
                note_use(client, self.group)
            if self.options.run_id is not None:
                self._sample_overdue(id)
            response.set_result(run)
            return response
        response.is_new = current_context.get() is None and key is None and not self.options.joins
        posted = None
        try:
            await self._post(waiter, self._with_key(start, key, digest), response, loan)
            posted = response
        finally:
            if key is not None and key.on_sent is not None:
                key.on_sent(posted)
            elif (starter := current_step.get()) is not None:
                starter._note_sent_start(id, posted)  # noqa: SLF001 - see `StepCalls`
        if sharing is not None:  # a run must exist before it can retain values
            try:
                await waiter.result(response, limit_s=None)
            except Exception:
                if response.error is None:  # only the wait failed
                    raise
                response.is_read = False
            else:
                if run.id == id:  # a joined run does not get these arguments
                    await waiter.write(sharing)
        return response

    def _check_join(self) -> None:
        if isinstance(sending_context(self.client), CallingContext):
            option = "if_open='join_queued'" if self.options.only_queued else "if_open='join'"
            raise InvalidArgument(
                f"{self.handle!r} cannot use {option} here: a start in a method is sent with the "
                "method's commit, so it cannot wait to learn its run. Start it from a step, as in "
                f"`await step(method.options({option}).start, …)`"
            )

    def _key_for_join(
        self, step: CallingStep, args: Fields, kwargs: dict[str, Any]
    ) -> IdempotencyKey:
        """Return a key that gives every attempt of a step the same run.

        A step's starts are idempotent even if it has turned off idempotency keys for its calls.
        """
        call = with_run_id((self.handle, args, kwargs), self.options.run_id or "")
        if (key := step._key_for_call(self.client.island_id, call)) is not None:
            return key
        holder = step._step_holder_on(self.client.island_id)
        return IdempotencyKey(
            with_holder(step._id_for_run(call, self.group), holder), _STEP_KEY_TTL_MS
        )

    async def _warn_of_own_id(self, waiter: Waiter, id: str) -> None:
        """Warn if the caller is part of the run that it is trying to start."""
        actor = ActorName(self.group, self.key)
        text = _OWN_ID_WARNING.format(self.method)
        if isinstance(context := current_context.get(), CallingContext):
            context._warn_of_own_start(self.client.island_id, actor, id, text)
        elif (origin := origin_of_task()) is not None and origin.actor == actor:
            # A Ray task knows only its actor, whose other runs are queued or have ended.
            with suppress(UnknownRun):
                status = await read_status(waiter.reader(self.group), self.key, id)
                if status.state != QUEUED and not status.has_ended:
                    log_once(text)

    def _with_key(self, start: Operation, key: IdempotencyKey | None, digest: bytes) -> Operation:
        """Attach the idempotency key, if any, to a start.

        Two starts count as the same call if their `run_id` and argument digest match.
        """
        if key is None:
            return start
        prefix = f"{len(self.key)}:{self.key}"  # as for calls
        method = "start"
        if self.options.joins:  # its stored result has another type, so it needs its own keys
            prefix += "\0 join "
            _, method, _ = start
        own = key.within(prefix)
        if isinstance(own.compared, StepKeys):
            return own.attach(start, ([], {}), (), {})
        forms = forms_in(digest) or [b""]
        if self.client.level < Feature.PORTABLE_DIGESTS:
            forms = forms[-1:]
        id = self.options.run_id
        compared = b"".join(call_digest(method, ([], {}), (id, form), {}) for form in forms)
        return with_key(start, own.key, own.ttl_ms, compared)

    async def _post(
        self, waiter: Waiter, start: Operation, response: StartResponse, loan: Loan | None
    ) -> None:
        """Send a start that is not part of a turn, as soon as the client has capacity."""
        client = self.client
        with ending_on_error(loan):
            refuse_nested_call(client.island)
            has_entered = client.flow_control.enter(response.weight)
            if not has_entered:
                await waiter.wait_for_capacity(response.weight, self.patience_s)
        if loan is not None:
            loan.end_with(response)
        if (step := current_step.get()) is not None:  # the run ID acts as the idempotency key
            response.may_repeat = step._may_repeat
        call = Call(self.key, self.method, b"", response, operation=start)
        call.is_concurrent = self.options.is_unordered
        if self.options.run_id is not None:
            call.on_duplicate = partial(self._on_duplicate, self.options.run_id, response)
        self._caller.add(call)

    def _on_duplicate(self, id: str, response: StartResponse) -> None:
        response.is_new = False
        self._check_overdue(id, response)

    def _check_overdue(self, id: str, response: StartResponse) -> None:
        run = RunName(self.group, self.key, id)
        response.overdue_check = overdue_runs(self.client, self.group).check(self.client, run)

    def _sample_overdue(self, id: str) -> None:
        if not getattr(current_context.get(), "is_replaying", False):
            run = RunName(self.group, self.key, id)
            overdue_runs(self.client, self.group).sample(self.client, run, self.method)

    @property
    def _caller(self) -> ActorCaller:
        return ActorCaller.of(self.client, self.group)

    def _check_parent(self) -> None:
        if current_parent(self.client.island_id) is None:
            raise NoContext(
                f"{self.handle!r} has no parent here, so it was not started: use "
                "in_parents_place in a workflow or a step on the same island, and pass the run "
                "to threads and Ray tasks"
            )

    async def _checked(self, waiter: Waiter, args: Fields, kwargs: dict[str, Any]) -> Arguments:
        """Resolve ObjectRefs in the arguments. Raise if they do not match the method."""
        client = self.client
        if not in_workflow():  # a replay might get different responses
            refuse_nested_call(client.island)
            read = partial(ask_recipient, waiter, self.group)
            call = self.method, args, kwargs, self.patience_s
            if isinstance(waiter, Blocking):
                check_message(client, self.group, lambda limit_s: finish(read(limit_s)), *call)
            else:
                await check_message_async(client, self.group, read, *call)
        if not client.link.references.among(args, kwargs):
            return args, kwargs
        try:
            return await waiter.resolve((args, kwargs), self.patience_s or None)
        except ArgumentFailed as failed:
            raise failed.error from None

    async def _pack(
        self, waiter: Waiter, args: Fields, kwargs: dict[str, Any]
    ) -> tuple[bytes, bytes]:
        """Return the pickled arguments, and their digest if an ID or key was specified."""
        client = self.client
        caller = self._caller
        if not isinstance(waiter, Blocking):
            await caller.learn_source(waiter)
        payload = pack_arguments(
            client, self.method, args, kwargs, caller.known_classes, may_be_large=True
        )
        if self.options.run_id is None and self.idempotency_key is None:
            return payload, b""
        if self.options.compare_by is not None:
            return payload, call_digest(self.method, ([], {}), (self.options.compare_by,), {})
        if caller.about is None and not in_workflow():
            note_about(client, self.group, await waiter.ask(about_query(self.group)))
        parameters = about(client, self.group)["signatures"].get(self.method, ([], {}))
        try:
            with home.set(client):
                level, is_repeat = digest_level(client), is_repeated_step()
                return payload, call_digest(self.method, parameters, args, kwargs, level, is_repeat)
        except Exception as error:
            why = f"the arguments of {self.method} cannot be compared with those of an earlier run"
            raise InvalidArguments(f"{why}: {format_error(error)}") from error

    def _id_and_holder(self, args: Fields, kwargs: dict[str, Any]) -> tuple[str, str]:
        """Return the new run's ID and holder.

        A method or step may run again, so it must choose the same ID each time.
        """
        client = self.client
        context = current_context.get()
        if not isinstance(context, CallingContext):
            if self.options.run_id is None and self.idempotency_key is None and task_origin.get():
                warn_of_repeat(client, f"{self.group}.{self.method}", option="run_id")
            return self.options.run_id or uuid4().hex, ""
        holder = context._holder_on(client.island_id)
        if self.options.run_id is not None:
            return self.options.run_id, holder
        holder = context._step_holder_on(client.island_id) or holder
        return context._id_for_run((self.handle, args, kwargs), self.group), holder
