"""What the methods of `Run` ask of the island, whether they block or are awaited."""

from __future__ import annotations

import logging
import pickle
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from sys import maxsize
from typing import Any, Concatenate, Final, ParamSpec, TypeVar, cast

from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.repeats import warn_of_repeat
from paxos_ray.client.response import Response
from paxos_ray.client.steps import is_in_step, task_origin
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.large_values import RunName, placeholder
from paxos_ray.durable.calling.lazy_hosts import lazy_hosts, note_use
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.data.protocol import RESTART_STEP
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments
from paxos_ray.durable.workflows.kept_calls import find_kept
from paxos_ray.durable.workflows.moves import POLL_INTERVAL_S
from paxos_ray.durable.workflows.relatives import Family, read_family
from paxos_ray.durable.workflows.reports import (
    RunHistory,
    RunStatus,
    read_history,
    read_kept_keys,
    read_status,
)
from paxos_ray.handles.idempotency import IdempotencyKey, current_step
from paxos_ray.handles.sending import Message, send_with_turn, sending_context
from paxos_ray.machines.actors.calls import Change, Store, change_of, query_of
from paxos_ray.machines.actors.schema.answers import LoadedActor
from paxos_ray.machines.actors.schema.family_rows import Parent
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
from paxos_ray.machines.errors import WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation, unqualified
from paxos_ray.machines.values.checks import Duration, flag, text
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import (
    InvalidArgument,
    OutcomeUnknown,
    PaxosError,
    TimedOut,
    UpgradeNeeded,
)
from paxos_ray.wire.large_values import Content

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger("paxos_ray")

CHOICE_TIMEOUT_S: Final = 10.0
"""How long a retry waits to learn which code a pinned run takes."""

_MISFIT: Final = "%r keeps version %d, because the current code does not fit it: %s"
_NO_OPTIONS: Final = pickle.dumps(((), {}), 5)  # the journals of handlers have its digest
_KEYS_PER_WRITE: Final = 1_000
_RESTART_DELAY_S: Final = 0.1
_CHILD_ADVICE: Final = (
    "Before the parent, retry each such child: with from_step and new_keys=True if its work was "
    "undone. Delete, by force, a child for which the parent will not wait again"
)


class RunRequests:
    """The requests to the store for the run with this `name`. Its `handle` stands for it in errors,
    and in the digests of messages. The `owner` is the run whose code has made or loaded that
    handle. The methods are described in `Run`."""

    __slots__ = ("_ask", "_client", "_handle", "_name", "_owner", "_waiter")

    def __init__(
        self, waiter: Waiter, name: RunName, handle: object, owner: Parent | None = None
    ) -> None:
        self._waiter = waiter
        self._client = waiter.client
        self._name = name
        self._handle = handle
        self._owner = owner
        self._ask = waiter.reader(name.group)

    async def status(self, timeout_s: Duration) -> RunStatus:
        """See `Run.status`. A parent can learn of an error so, too: rule "delivered errors"."""
        status = await self._read_status(timeout_s)
        reported = None
        while status.changed != reported and await self._take_error(status):
            reported = status.changed
            status = await self._read_status(timeout_s)
        return status

    async def _take_error(self, status: RunStatus) -> bool:
        """Tell the store if a step is about to learn of a failure. Returns whether it has."""
        if status.state != FAILED or self._client.level < Feature.DEPENDENT_RUNS:
            return False
        asking = self._asking or self._owner
        while asking is not None:
            with suppress(OutcomeUnknown):
                await self._write(self._operation(Store.take_error, tuple(asking)))
                return True
        return False

    @property
    def _asking(self) -> Fields | None:
        """The plain `Parent` for the run whose step is calling, if the store can take that."""
        step = current_step.get()
        if step is None or self._client.level < Feature.DEPENDENT_RUNS:
            return None
        parent = step._parent_on(self._client.island)
        return None if parent is None else tuple(parent)

    @property
    def _own_timer(self) -> Fields | None:
        """The plain `Parent` that stands for a timer of the run's actor, if one is calling."""
        group, actor, _ = self._name
        is_timer_of = getattr(current_context.get(), "_is_timer_of", None)
        if is_timer_of is None or not is_timer_of(self._client.island, (group, actor)):
            return None
        return tuple(Parent(group, actor, id="", is_cleanup=False))

    async def _read_status(self, timeout_s: Duration) -> RunStatus:
        ask = self._waiter.reader(self._name.group, timeout_s)
        return await read_status(ask, self._name.key, self._name.id)

    async def is_under_way(self, timeout_s: Duration) -> bool:
        """For a step that is about to wait for the run: rule "retried children"."""
        current_step.get()._note_callee(self._client.island, Callee(*self._name))  # noqa: SLF001
        status = await self._read_status(timeout_s)
        if status.state != FAILED:
            return not status.has_ended
        children = current_step.get()._failed_children_on(self._client.island)
        while children is not None:
            with suppress(OutcomeUnknown):
                return bool(await self._write(children.retrying(self._name)))
        return False

    def note_error(self, error: Exception) -> None:
        """A step gets this error in place of the run's result."""
        children = current_step.get()._failed_children_on(self._client.island)
        if children is not None:
            children.note(self._name, Response.failed(error))

    async def history(self) -> RunHistory:
        """See `Run.history`. It delivers an error as `status` does."""
        read = partial(read_history, self._ask, self._name.key, self._name.id)
        history = await read()
        reported = None
        while history.status.changed != reported and await self._take_error(history.status):
            reported = history.status.changed
            history = await read()
        return history

    async def family(self, most: int = maxsize) -> Family:
        """See `read_family`."""
        await self._waiter.require(Feature.FAMILIES)
        return await read_family(self._ask, self._name.key, self._name.id, most)

    async def signal(
        self,
        name: str,
        value: Any,
        idempotency_key: str | None,
        ttl_ms: Duration | None,
        compare_by: str | None,
    ) -> None:
        """See `Run.signal`."""
        name = text("a signal's name", name)
        key = IdempotencyKey.checked(idempotency_key, ttl_ms)
        compared = value if compare_by is None else text("compare_by", compare_by)
        if key is not None and sending_context(self._client) is None:
            await self._waiter.require(Feature.WORKFLOWS)  # its digest depends on the level
        caller = ActorCaller.of(self._client, self._name.group)
        if type(value) not in ATOMS:
            await caller.learn_source(self._waiter)
        packed_value = pack_arguments(
            self._client, "signal", (value,), {}, caller.known_classes, may_be_large=True
        )
        step = current_step.get()
        if key is None and step is not None:  # the step may run again
            key = step._key_for_call((self._handle, (name, value), {}))
        elif key is None and task_origin.get():
            warn_of_repeat(self._client, "signal")
        if key is not None:  # a key counts only for this run
            _, actor, id = self._name
            key = key.within(topic(actor, f"{len(id)}:{id}"))
        if len(packed_value) <= MESSAGE_BYTES:
            await self._notify(
                SIGNAL_RUN, pickle.dumps((name, packed_value), 5), key, name, compared
            )
            return
        loan = await self._waiter.lend("signal", packed_value)
        try:
            payload = pickle.dumps((name, placeholder(loan.content, is_call=True)), 5)
            await self._notify(SIGNAL_RUN, payload, key, name, compared, content=loan.content)
        finally:
            loan.end()
        if (sharing := self._name.sharing(self._client, packed_value)) is not None:
            await self._write(sharing)

    async def cancel(self, force: bool, children: bool) -> bool:
        """See `Run.cancel`."""
        force = flag("force", force)
        order = END_RUN if force else CANCEL_RUN
        if not flag("children", children):
            return await self._notify(order, payload=b"", key=None)
        if sending_context(self._client) is None:
            await self._waiter.require(Feature.FAMILIES)
        elif self._client.level < Feature.FAMILIES:  # a method cannot wait for the island's answer
            raise UpgradeNeeded("cancelling children needs a newer paxos_ray: renew the island")
        message = self._operation(Store.cancel_tree, force, True)
        if self._send_with_turn(message, size=0, call=(order,)):
            return True
        return await self._write(self._operation(Store.cancel_tree, force, False))

    async def retry(
        self, from_step: str | None, new_keys: bool | None, keep_version: bool | None
    ) -> int | None:
        """See `Run.retry`."""
        version = await self._retry(from_step, new_keys, keep_version)
        if version != 0:
            return version
        return None if self._is_in_own_actor() else await self._chosen_version()

    def _is_in_own_actor(self) -> bool:
        """Whether the caller is a method of the run's actor, for which the run has to wait."""
        is_of = getattr(current_context.get(), "_is_of", None)
        return is_of is not None and is_of(self._client.island, self._name[:2])

    def _is_in_handler(self) -> bool:
        """Whether the caller is a failure handler of the run's actor."""
        handles = getattr(current_context.get(), "_handles_failures_of", None)
        return handles is not None and handles(self._client.island, self._name[:2])

    def _send_from_handler(self, change: Change[None]) -> bool:
        """In a failure handler of the run's actor, add a change to the turn, and return True. If it
        took effect at once, a handler that runs again would find its own work in the way."""
        if not self._is_in_handler():
            return False
        _, method, (_actor, _id, *arguments) = change
        return self._send_with_turn(change, size=0, call=(unqualified(method), *arguments))

    async def pin(self) -> int:
        """See `Run.pin`."""
        return await self._write(self._operation(Store.pin_run))

    async def _chosen_version(self) -> int | None:
        """Wait until the host of a pinned run has tried the current code. The run is retried in any
        case, so this raises no error of the island."""
        deadline = Deadline(CHOICE_TIMEOUT_S)
        query = query_of(self._name.group, Store.run_versions, [(self._name.key, self._name.id)])
        with suppress(PaxosError):
            while not deadline.expired:
                (found,) = await self._waiter.ask(query, CHOICE_TIMEOUT_S)
                if found is None:
                    break
                record, version = RunRecord._make(found[0]), RunVersion._make(found[1])
                if record.state in ENDED or not version.is_moving:
                    if version.misfit:
                        log.warning(_MISFIT, self._handle, version.version, escaped(version.misfit))
                    return version.version
                if record.state == QUEUED and await self._is_held_up(record):
                    break
                await self._waiter.sleep(POLL_INTERVAL_S)
        return None

    async def _is_held_up(self, queued: RunRecord) -> bool:
        """Whether a run waits for more than its host."""
        (actor,) = await self._ask(Store.fetch, [("state", queued.key)])
        return bool(queued.note) or LoadedActor(*actor or ()).run not in ("", queued.id)

    async def _send_retry(self, options: bytes | None, keep_version: bool | None) -> int | None:
        if keep_version is False and self._is_in_handler():
            raise InvalidArgument("a handler's retry always keeps the version: remove keep_version")
        if self._send_from_handler(self._operation(Store.retry_if_failed, options or _NO_OPTIONS)):
            return None
        if keep_version is None:
            is_automatic = current_context.get() is not None or is_in_step()
            keep_version = is_automatic and await self._waiter.has_level(Feature.DEPENDENT_RUNS)
        if keep_version or self._asking is not None:
            await self._waiter.require(Feature.DEPENDENT_RUNS)  # `_asking` depends on the level
            operation = self._operation(
                Store.retry_for, options, not keep_version, self._asking or self._own_timer
            )
        elif options is None:
            operation = self._operation(Store.retry_run)
        else:
            operation = self._operation(Store.retry_run_with, options)
        return await self._write(operation)

    async def _retry(
        self, from_step: str | None, new_keys: bool | None, keep_version: bool | None
    ) -> int | None:
        if keep_version is not None:
            keep_version = flag("keep_version", keep_version)
        has_new_keys = new_keys is not None and flag("new_keys", new_keys)
        if from_step is None:
            if has_new_keys:
                raise InvalidArgument("new_keys needs a from_step: name the step to go back to")
            return await self._send_retry(None, keep_version)
        name = text("from_step", from_step)
        await self._waiter.require(Feature.NEW_KEYS if has_new_keys else Feature.JOURNALS_2)
        history = await self.history()
        ids = [step.id for step in history.steps if name in (step.name, step.id)]
        if len(ids) != 1:
            raise InvalidArgument(
                f"{self._handle!r} has {len(ids):,} steps named {name!r}, so it was not retried. "
                "Pass the id of one, from run.steps() or `paxos-ray runs show --json`"
            )
        kept = await find_kept(self._waiter, self._name, ids[0])
        if has_new_keys and kept.children:
            raise WrongRunState(
                f"{self._handle!r} was not retried, because new keys would not repeat the work of "
                f"its failed children: {escaped(kept.children)}. {_CHILD_ADVICE}"
            )
        # A host of release 0.12 or earlier reads only `from_step`, and would keep the keys.
        option = "new_keys_from" if has_new_keys else "from_step"
        options = pickle.dumps(((), {option: ids[0]}), 5)
        version = await self._send_retry(options, keep_version)
        if new_keys is None and kept.calls:
            log.warning(
                "%r is being retried, but these calls count as made, and will not be made again: "
                "%s. If the method has undone them, the run goes on without their effects. Pass "
                "new_keys=True (--new-keys) to have a retry make such calls again, or "
                "new_keys=False (--same-keys) to keep them without this warning",
                self._handle,
                escaped(kept.calls),
            )
        if new_keys is None and kept.children:
            log.warning(
                "%r is being retried, but the work of its failed children counts as done: %s. If "
                "the method has undone it, the run goes on without it. %s",
                self._handle,
                escaped(kept.children),
                _CHILD_ADVICE,
            )
        if kept.undos and kept.before_undos:
            log.warning(
                "%r goes back past the undo %s, but keeps %s. If any of that was undone, the run "
                "goes on without it. To have it done again, a retry must go back before it",
                self._handle,
                escaped(kept.undos),
                escaped(kept.before_undos),
            )
        return version

    async def restart_step(self, name: str, timeout_s: Duration) -> bool:
        """See `Run.restart_step`."""
        name = text("a step's name", name)
        limit_s = limit_of(timeout_s)
        await self._waiter.require(Feature.RESTARTED_STEPS, limit_s)
        status = await self.status(timeout_s)
        if status.state != RUNNING:
            return False
        deadline = Deadline(limit_s)
        count = await self._restart(name, limit_s)
        while not count and await self._runs_detached(name):  # a new host has yet to replay the run
            if deadline.expired:
                raise TimedOut(f"the step {name!r} was not restarted: no host has taken up its run")
            await self._waiter.sleep(_RESTART_DELAY_S)
            count = await self._restart(name, limit_s)
        if count > 1:
            raise InvalidArgument(
                f"{count:,} steps named {name!r} are running, so none was restarted. Pass the id "
                "of one, from run.steps() or `paxos-ray runs show`"
            )
        return count == 1

    async def delete(self, force: bool = False) -> None:
        """See `Run.delete`."""
        force = flag("force", force)
        if self._send_from_handler(self._operation(Store.delete_if_ended)):
            return
        group, actor, id = self._name
        await self._waiter.require(Feature.WORKFLOWS)
        record = RunRecord._make(await self._ask(Store.run, actor, id, False))
        keys = await read_kept_keys(self._ask, record)
        operation = self._operation(Store.delete_run)
        if (force or self._asking) and await self._waiter.has_level(Feature.DEPENDENT_RUNS):
            operation = self._operation(Store.delete_for, force, self._asking)
        deleted = await self._write(operation)
        if deleted != (record.number, record.entries):
            return  # it may have been retried meanwhile, and that attempt may still need the keys
        for start in range(0, len(keys), _KEYS_PER_WRITE):  # only now, when there can be no retry
            await self._write(
                change_of(group, Store.free_keys, keys[start : start + _KEYS_PER_WRITE])
            )

    async def _restart(self, name: str, limit_s: float | None) -> int:
        """See `StepQueue.restart`."""
        group, actor, id = self._name
        response = Response[int](CALL_BYTES)
        self._client.flow_control.force(CALL_BYTES)  # calls behind the run may take all capacity
        call = Call(actor, RESTART_STEP, pickle.dumps((id, name), 5), response)
        ActorCaller.of(self._client, group).add(call)
        return await self._waiter.result(response, limit_s)

    async def _runs_detached(self, name: str) -> bool:
        history = await self.history()
        named = (step for step in history.steps if name in (step.name, step.id))
        has_process = any(step.attempts[-1].phase == "running" for step in named)
        return has_process and history.status.state == RUNNING

    async def _notify(
        self,
        order: str,
        payload: bytes,
        key: IdempotencyKey | None,
        *args: Any,
        content: Content | None = None,
    ) -> bool:
        level = self._client.level

        def operation(is_committed: bool) -> Change[bool]:
            plain = self._operation(Store.notify_run, order, payload, is_committed)
            if content is not None:
                plain = self._name.keeping(content, plain)
            if key is None:
                return plain
            return cast("Change[bool]", key.attach(plain, ([], {}), args, {}, level))

        if self._send_with_turn(operation(is_committed=True), len(payload), (order, *args)):
            return True
        return await self._write(operation(is_committed=False))

    def _send_with_turn(self, operation: Operation, size: int, call: tuple[Any, ...]) -> bool:
        """See `send_with_turn`. A replay knows the message by the arguments in `call`."""
        message = Message(
            island=self._client.island,
            store=self._name.group,
            operation=operation,
            delay_ms=0,
            size=size,
            call=(self._handle, call, {}),
        )
        return send_with_turn(self._client, message)

    def _operation(
        self,
        method: Callable[Concatenate[Store, Context, str, str, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Change[T]:
        group, actor, id = self._name
        if lazy_hosts:
            note_use(self._client, group)
        return change_of(group, method, actor, id, *args, **kwargs)

    async def _write(self, operation: Change[T]) -> T:
        return await self._waiter.write(operation)
