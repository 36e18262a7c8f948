"""The island requests behind the blocking and async methods of `Run`.

Each request is implemented once, as a coroutine that delegates waiting to a `Waiter`. A request
reaches the store in one of two ways, depending on the caller:

- A program or step writes it to the log immediately and receives the store's response or error.
- A durable actor's method or workflow may fail or run again, so its signals and cancellations
  become messages that are sent when its turn commits. The same applies to a failure handler's
  retries and deletions. These requests have `is_committed` set, and their sender receives no error.

The store also needs to know when the caller is the run's parent, because a parent becomes
responsible for a child's failure once it has seen it. See `machines.actors.runs.dependencies` for
these rules.
"""

import pickle
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from sys import maxsize
from typing import Any, Concatenate, Final, cast

from paxos_ray.client import program_waits
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.response import Response
from paxos_ray.client.steps import is_in_step, task_origin, warn_of_repeat
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.context_base import calling_context, calling_step
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.large_values import RunName, placeholder
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.port import lazy_hosts, note_use
from paxos_ray.durable.calling.waiters import Waiter, reporting_to
from paxos_ray.durable.data.protocol import RESTART_STEP, ActorName
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments
from paxos_ray.durable.workflows.client.relatives import Family, read_family
from paxos_ray.durable.workflows.client.request_names import REQUEST_MARK
from paxos_ray.durable.workflows.moves import POLL_INTERVAL_S
from paxos_ray.durable.workflows.reports import (
    RunHistory,
    RunStatus,
    read_history,
    read_kept_keys,
    read_record,
    read_status,
)
from paxos_ray.handles.idempotency import IdempotencyKey, digest_level
from paxos_ray.handles.sending import Message, send_with_turn
from paxos_ray.machines.actors.calls import (
    AsyncStoreReader,
    Change,
    Store,
    change_of,
    query_of,
    recipient_of,
)
from paxos_ray.machines.actors.schema.answers import LoadedActor
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    END_RUN,
    ENDED,
    FAILED,
    QUEUED,
    RUNNING,
    SIGNAL_RUN,
    RunRecord,
    RunVersion,
    topic,
)
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.context import Context, current_context
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.checks import Duration, flag, text
from paxos_ray.machines.values.limits import within_name_limit
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import (
    InvalidArgument,
    PaxosError,
)
from paxos_ray.wire.large_values import Content

CHOICE_TIMEOUT_S: Final = 10.0
"""How long a retry waits to learn which code version a pinned run will use."""

_NOT_CHOSEN_YET: Final = 0
"""The version that a retry returns if the run's host has not yet tried the current code."""

_MISFIT: Final = "%r keeps version %d, because the current code does not fit it: %s"
# These bytes differ from the store's `NO_OPTIONS`, and handlers' journals contain their digest.
_NO_OPTIONS: Final = pickle.dumps(((), {}), 5)
_KEYS_PER_WRITE: Final = 1_000
_RESTART_DELAY_S: Final = 0.1

_STARTING_PHASES: Final = "starting", "waiting for resources", "waiting for a node"

_STARTING_S: Final = 5.0
"""How long a restart waits for the host to track a detached attempt that has no process yet.

The wait is limited because a host can postpone an attempt indefinitely, as on a full island.
"""


class RunRequests:
    """Sends store requests for one run. See `Run` for the methods' documentation.

    Args:
        name: The run's name.
        handle: Represents the run in errors and message digests.
        owner: The run whose code created or loaded the handle. It counts as the caller when there
            is no calling step, such as in a thread started by a step.
    """

    __slots__ = ("client", "handle", "name", "owner", "waiter")

    def __init__(
        self, waiter: Waiter, name: RunName, handle: object, owner: Parent | None = None
    ) -> None:
        self.waiter = waiter
        self.client = waiter.client
        self.name = name
        self.handle = handle
        self.owner = owner

    @property
    def _ask(self) -> AsyncStoreReader:
        return self.waiter.reader(self.name.group)

    # -- reads ----------------------------------------------------------------------------------

    async def status(self, timeout_s: Duration) -> RunStatus:
        """See `Run.status`. This can deliver an error to a parent (rule "delivered errors")."""
        if program_waits.is_stopping:
            island = self.client.island_id
            program_waits.note_poll(program_waits.Target(island, self.name.group, self.name.key))
        status = await self._read_status(timeout_s)
        reported = None
        # A handler may retry the run before the store is told, so read the status again.
        while status.changed != reported and await self._take_error(status):
            reported = status.changed
            status = await self._read_status(timeout_s)
        return status

    async def history(self) -> RunHistory:
        """See `Run.history`. Delivers errors in the same way as `status`."""
        read = partial(read_history, self._ask, self.name.key, self.name.id)
        history = await read()
        reported = None
        while history.status.changed != reported and await self._take_error(history.status):
            reported = history.status.changed
            history = await read()
        return history

    async def family(self, most: int = maxsize) -> Family:
        """See `read_family`."""
        return await read_family(self._ask, self.name.key, self.name.id, most)

    async def is_under_way(self, dependency: Dependency, timeout_s: Duration) -> bool:
        """Return whether a step that is about to wait for the run has anything to wait for.

        If the run is a failed child, this may retry it (rule "retried children").
        """
        status = await self._read_status(timeout_s)
        if status.state != FAILED:
            return not status.has_ended
        return await dependency.take_failure(self.waiter.call_until_answered)

    async def _read_status(self, timeout_s: Duration) -> RunStatus:
        ask = self.waiter.reader(self.name.group, timeout_s)
        return await read_status(ask, self.name.key, self.name.id)

    async def _take_error(self, status: RunStatus) -> bool:
        """Tell the store that the calling run is about to learn of this run's failure.

        Does nothing unless the status is a failure and the caller is another run's code. Returns
        whether the store was told.
        """
        if status.state != FAILED:
            return False
        dependency = Dependency.of_caller(self.client.island_id, Callee(*self.name), self.owner)
        if dependency is None:
            return False
        await dependency.take_failure_if_parent(self.waiter.call_until_answered)
        return True

    # -- signals and cancellations --------------------------------------------------------------

    async def signal(
        self,
        name: str,
        value: Any,
        idempotency_key: str | None,
        ttl_ms: Duration | None,
        compare_by: str | None,
    ) -> None:
        """See `Run.signal`."""
        name = within_name_limit("a signal's name", text("a signal's name", name))
        if name.startswith(REQUEST_MARK):  # the name may come from a URL
            raise InvalidArguments(f"the signal name {name!r} is reserved for requests: use ask")
        key = IdempotencyKey.checked(idempotency_key, ttl_ms)
        compared = value if compare_by is None else text("compare_by", compare_by)
        packed = await self.pack("signal", value)
        key = self._key_of_signal(key, name, value)

        async def send(packed: bytes, content: Content | None) -> None:
            payload = pickle.dumps((name, packed), 5)
            await self._notify(SIGNAL_RUN, payload, key, name, compared, content=content)

        await self.send_value("signal", packed, send)

    async def pack(self, method: str, value: Any, limit_s: float | None = None) -> bytes:
        """Pickle the value of a signal or a request, as the only argument of `method`."""
        caller = ActorCaller.of(self.client, self.name.group)
        if type(value) not in ATOMS:  # its pickle may name classes of the deployed application
            await caller.learn_source(self.waiter, limit_s)
        return pack_arguments(
            self.client, method, (value,), {}, caller.known_classes, may_be_large=True
        )

    async def send_value[T](
        self, method: str, packed: bytes, send: Callable[[bytes, Content | None], Awaitable[T]]
    ) -> T:
        """Call `send` with the result of `pack`, or with a placeholder and the large value.

        A large value is sent to the citizens outside the log, which holds only a reference.
        """
        if len(packed) <= MESSAGE_BYTES:
            return await send(packed, None)
        loan = await self.waiter.lend(method, packed)
        try:
            result = await send(placeholder(loan.content, is_call=True), loan.content)
        finally:
            loan.end()
        if (sharing := self.name.sharing(packed)) is not None:
            await self._write(sharing)
        return result

    def _key_of_signal(
        self, key: IdempotencyKey | None, name: str, value: Any
    ) -> IdempotencyKey | None:
        """Return a signal's idempotency key, scoped to this run.

        If no key is given, the calling step supplies one, because the step may run again.
        """
        if key is None:
            if (step := calling_step()) is not None:
                key = step._key_for_call(self.client.island_id, (self.handle, (name, value), {}))
            elif task_origin.get():  # a step's Ray task may also run again, but gets no keys
                warn_of_repeat(self.client, "signal")
        _, actor, id = self.name
        return None if key is None else key.within(topic(actor, f"{len(id)}:{id}"))

    async def cancel(self, force: bool, children: bool) -> bool:
        """See `Run.cancel`."""
        force = flag("force", force)
        order = END_RUN if force else CANCEL_RUN
        if not flag("children", children):
            return await self._notify(order, payload=b"", key=None)
        message = self._operation(Store.cancel_tree, force, is_committed=True)
        if self._send_with_turn(message, size=0, call=(order,)):
            return True
        return await self._write(self._operation(Store.cancel_tree, force, is_committed=False))

    async def _notify(
        self,
        order: str,
        payload: bytes,
        key: IdempotencyKey | None,
        *compared: Any,
        content: Content | None = None,
    ) -> bool:
        """Send a signal or a cancellation.

        Duplicates are recognized by the values in `compared`. If the payload is a placeholder, the
        run retains `content`.
        """

        def operation(is_committed: bool) -> Change[bool]:
            plain = self._operation(Store.notify_run, order, payload, is_committed)
            if content is not None:
                plain = self.name.keeping(content, plain)
            if key is None:
                return plain
            level = digest_level(self.client)
            return cast("Change[bool]", key.attach(plain, ([], {}), compared, {}, level))

        if self._send_with_turn(operation(is_committed=True), len(payload), (order, *compared)):
            return True
        with reporting_to(key):
            return await self._write(operation(is_committed=False))

    # -- retries and versions -------------------------------------------------------------------

    async def retry(
        self, from_step: str | None, new_keys: bool | None, keep_version: bool | None
    ) -> int | None:
        """See `Run.retry`."""
        version = await self.begin_retry(from_step, new_keys, keep_version)
        if version != _NOT_CHOSEN_YET:
            return version
        context = calling_context()
        if context is not None and context._is_of(self.client.island_id, self.actor):
            return None  # the run cannot resume until the caller releases its actor
        return await self._chosen_version()

    async def begin_retry(
        self, from_step: str | None, new_keys: bool | None, keep_version: bool | None
    ) -> int | None:
        """Retry the run without waiting to learn which version a pinned run will use.

        Returns the result of `ActorStore.retry_run`.
        """
        if keep_version is not None:
            keep_version = flag("keep_version", keep_version)
        if new_keys is not None:
            new_keys = flag("new_keys", new_keys)
        if from_step is None:
            if new_keys:
                raise InvalidArgument("new_keys needs a from_step: name the step to go back to")
            return await self._send_retry(None, keep_version)
        from paxos_ray.durable.workflows.client.going_back import plan_rewind

        step = text("from_step", from_step)
        history = await self.history()
        plan = await plan_rewind(self.waiter, self.name, self.handle, history, step, new_keys)
        version = await self._send_retry(plan.options, keep_version)
        plan.warn()
        return version

    async def _send_retry(self, options: bytes | None, keep_version: bool | None) -> int | None:
        """Send a retry. `options` tells the run's host which step to rewind to.

        Returns None immediately if the retry is sent as part of a failure handler's turn.
        """
        if self._is_in_handler():
            if keep_version is False:
                raise InvalidArgument(
                    "a handler's retry always keeps the version: remove keep_version"
                )
            sent = options or _NO_OPTIONS
            message = self._operation(
                Store.retry_run, options=sent, keeps_version=True, is_committed=True
            )
            if self._send_from_handler(message, sent):
                return None
        if keep_version is None:  # only a manual retry moves a pinned run by default
            keep_version = current_context.get() is not None or is_in_step()
        asking = self._asking_run()
        if asking is None and keep_version:
            asking = self._asking_timer()
        return await self._write(
            self._operation(
                Store.retry_run, options=options, keeps_version=keep_version, asking=asking
            )
        )

    async def pin(self) -> int:
        """See `Run.pin`."""
        return await self._write(self._operation(Store.pin_run))

    async def _chosen_version(self) -> int | None:
        """Wait until a pinned run's host has tried the current code.

        The run is retried regardless, so island errors are suppressed.
        """
        deadline = Deadline(CHOICE_TIMEOUT_S)
        query = query_of(self.name.group, Store.run_versions, [(self.name.key, self.name.id)])
        with suppress(PaxosError):
            while not deadline.expired:
                (found,) = await self.waiter.ask(query, CHOICE_TIMEOUT_S)
                if found is None:
                    break
                record, version = parser_of(RunRecord)(found[0]), parser_of(RunVersion)(found[1])
                if record.state in ENDED or not version.is_moving:
                    if version.misfit:
                        log.warning(_MISFIT, self.handle, version.version, escaped(version.misfit))
                    return version.version
                if record.state == QUEUED and await self._is_held_up(record):
                    break
                await self.waiter.sleep(POLL_INTERVAL_S)
        return None

    async def _is_held_up(self, queued: RunRecord) -> bool:
        """Return whether a run is waiting for a limit or another run, not just its host."""
        (actor,) = await self._ask(Store.fetch, [("state and failure", queued.key)])
        return bool(queued.note) or LoadedActor(*actor or ()).run not in ("", queued.id)

    # -- restarts of steps ----------------------------------------------------------------------

    async def restart_step(self, name: str, timeout_s: Duration) -> bool:
        """See `Run.restart_step`."""
        name = text("a step's name", name)
        limit_s = limit_of(timeout_s)
        status = await self.status(timeout_s)
        if status.state != RUNNING:
            return False
        deadline = Deadline(limit_s)
        count = await self._restart(name, limit_s)
        starting = Deadline(min(_STARTING_S, deadline.left_s()))
        # The store lists a detached attempt before its host tracks it, or has replayed its run.
        while not count and (phase := await self._detached_phase(name)):
            if phase != "running":
                if starting.expired:
                    break
            elif deadline.expired:
                raise timed_out(
                    f"the step {name!r} was not restarted: no host has loaded its run yet"
                )
            await self.waiter.sleep(_RESTART_DELAY_S)
            count = await self._restart(name, limit_s)
        if count > 1:
            raise InvalidArgument(
                f"{count:,} steps named {name!r} are running, so none was restarted. Pass the id "
                "of one, from run.steps() or `paxos-ray runs show`"
            )
        return count == 1

    async def _restart(self, name: str, limit_s: float | None) -> int:
        """Ask the run's host to restart a step. Returns the number of running matches.

        The host restarts the step only if exactly one has this name or ID; see `StepQueue.restart`.
        """
        group, actor, id = self.name
        response = Response[int](CALL_BYTES)
        self.client.flow_control.force(CALL_BYTES)  # calls behind the run may take all capacity
        call = Call(actor, RESTART_STEP, pickle.dumps((id, name), 5), response)
        ActorCaller.of(self.client, group).add(call)
        return await self.waiter.result(response, limit_s)

    async def _detached_phase(self, name: str) -> str | None:
        """Return the phase of a matching detached step that is running or starting, if any."""
        history = await self.history()
        if history.status.state != RUNNING:
            return None
        phases = {step.attempts[-1].phase for step in history.steps if name in (step.name, step.id)}
        return next((phase for phase in ("running", *_STARTING_PHASES) if phase in phases), None)

    # -- deletions ------------------------------------------------------------------------------

    async def delete(self, force: bool = False) -> None:
        """See `Run.delete`."""
        force = flag("force", force)
        if self._is_in_handler():
            if self._send_from_handler(self._operation(Store.delete_run, is_committed=True)):
                return
        group, actor, id = self.name
        # The journal lists the idempotency keys kept for a retry, and is deleted with the run.
        record = await read_record(self._ask, actor, id)
        keys = await read_kept_keys(self._ask, record)
        deletion = self._operation(Store.delete_run, force=force, asking=self._asking_run())
        if await self._write(deletion) != (record.number, record.entries):
            return  # the run may have been retried since, and may still need the keys
        for start in range(0, len(keys), _KEYS_PER_WRITE):  # safe now that no retry is possible
            await self._write(
                change_of(group, Store.free_keys, keys[start : start + _KEYS_PER_WRITE])
            )

    # -- the caller -----------------------------------------------------------------------------

    @property
    def actor(self) -> ActorName:
        """The run's actor."""
        return ActorName(self.name.group, self.name.key)

    def _asking_run(self) -> Plain[Parent] | None:
        """Return the calling step's run as a plain `Parent` tuple, or None outside a step."""
        step = calling_step()
        if step is None:
            return None
        parent = step._parent_on(self.client.island_id)
        return None if parent is None else plain_row(parent)

    def _asking_timer(self) -> Plain[Parent] | None:
        """Return a plain `Parent` with no ID if the caller is a timer of the run's actor.

        The store treats this caller as a failure handler, since a handler may have set the timer to
        retry later.
        """
        context = calling_context()
        if context is None or not context._is_timer_of(self.client.island_id, self.actor):
            return None
        return plain_row(Parent(*self.actor, id="", is_cleanup=False))

    def _is_in_handler(self) -> bool:
        """Return whether the caller is a failure handler of the run's actor."""
        context = calling_context()
        return context is not None and context._handles_failures_of(
            self.client.island_id, self.actor
        )

    # -- sending --------------------------------------------------------------------------------

    def _send_from_handler(self, change: Operation, *arguments: object) -> bool:
        """Add a handler's change to its turn.

        If the change took effect immediately, a handler that ran again would conflict with its own
        earlier work. Returns False inside one of the handler's steps, which has no turn and must
        write the change directly.
        """
        _, name = recipient_of(change)
        return self._send_with_turn(change, size=0, call=(name, *arguments))

    def _send_with_turn(self, operation: Operation, size: int, call: tuple[Any, ...]) -> bool:
        """See `send_with_turn`. Replay identifies the message by the arguments in `call`."""
        message = Message(
            island=self.client.island_id,
            store=self.name.group,
            operation=operation,
            delay_ms=0,
            size=size,
            call=(self.handle, call, {}),
        )
        return send_with_turn(self.client, message)

    def _operation[**P, T](
        self,
        method: Callable[Concatenate[Store, Context, str, str, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Change[T]:
        """Build the change that calls a store method for this run."""
        group, actor, id = self.name
        if lazy_hosts:  # an embedded island starts a group's hosts on first use
            note_use(self.client, group)
        return change_of(group, method, actor, id, *args, **kwargs)

    async def _write[T](self, operation: Change[T]) -> T:
        """Write a change. All except messages pass through here, so a subclass can guard them."""
        return await self.waiter.write(operation)
