"""Handles for a single durable actor and its methods: `accounts["ann"].deposit(100)`.

An `ActorHandle` is only a name. Each attribute access creates an `ActorMethod`, which can be used
in three ways:

- A *call* goes to the actor's host through this process's `ActorCaller` for the group. It first
  waits for capacity, so that a fast caller cannot fill its own memory with pending calls.
- A *message* goes into the log, and the group's store keeps it until a host has handled it. A
  message sent from a method is part of that method's commit.
- A *start* creates a workflow run, using `RunStarter`.

The base class `Method` drives calls and messages, and most private methods here are its hooks. The
options are declared in `calling.method_options`.

Handles and methods appear in stored state and in the pickles of deployed classes, so both classes
must stay in this module and their pickle format must not change.
"""

import asyncio
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, Self, Unpack, cast

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.home import is_same_island
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.read_batches import check_consistency
from paxos_ray.client.response import Response
from paxos_ray.client.steps import origin_of_task, repeater_for
from paxos_ray.client.tracing import API, trace
from paxos_ray.durable.calling import large_values
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.context_base import CallingContext, calling_step, current_parent
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.descriptions import (
    about,
    about_query,
    ask_recipient,
    note_about,
    note_kinds,
    read_about,
)
from paxos_ray.durable.calling.large_values import (
    ending_on_error,
    lend_arguments,
    placeholder,
    refusal,
)
from paxos_ray.durable.calling.method_options import NO_OPTIONS, ActorOptions, GivenOptions
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.port import lazy_hosts, note_use, read_from_worker
from paxos_ray.durable.calling.shares import Gate, Owner
from paxos_ray.durable.calling.waiters import Blocking, awaiting, finish
from paxos_ray.durable.data.protocol import MUST_EXIST, STOPPING, ActorName, Keyed
from paxos_ray.durable.data.trace_headers import with_current_header, with_header
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments
from paxos_ray.handles.call_options import with_keywords
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.method_object import MethodObject, MethodWithForms
from paxos_ray.handles.methods import Callee
from paxos_ray.handles.objects import ClassHandle, ObjectMethod
from paxos_ray.handles.sending import Message, Recipient
from paxos_ray.machines.actors.calls import ChangeMethod, Store, change_of, for_parent
from paxos_ray.machines.actors.schema import step_rows
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.classes.call_digest import large_call_digest
from paxos_ray.machines.classes.running_method import (
    in_replicated_method,
    in_workflow,
    refuse_nested_call,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    CircularCall,
    UnknownMethod,
    UnknownObject,
)
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.operations import KEYED, Operation, with_key
from paxos_ray.machines.user_code.by_value import Catalogue
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import InvalidArgument, PaxosError

if TYPE_CHECKING:
    from paxos_ray.durable.workflows.run import Run
    from paxos_ray.durable.workflows.starting import RunStarter

_SHORT_PICKLE_BYTES: Final = 4_096

_Slots = dict[str, Any]


class StartMethod(MethodObject):
    """A workflow's `start` method, with variants that do not wait for the log."""

    __slots__ = ()

    __self__: ActorMethod

    def __call__(self, /, *args: Any, **kwargs: Any) -> "Run[Any]":
        """Start a run and return its handle once it is in the log. See `ActorMethod.start`."""
        run: Run[Any] = self._plain(*args, **kwargs)
        return run

    def remote(self, /, *args: Any, **kwargs: Any) -> "Response[Run[Any]]":
        """Start a run without waiting, as in `job.work.options(run_id=…).start.remote(…)`.

        Runs on the same actor keep their order.

        Args:
            *args: Positional arguments for the workflow.
            **kwargs: Keyword arguments for the workflow.

        Returns:
            A response that resolves to the run's handle once the run is in the log.

        #### Errors

        Invalid arguments and options raise immediately. If the island rejects the start, for
        example with `IdempotencyConflict`, `TooManyMessages` or `IslandFull`, the response fails
        with that error. The error is logged as a warning if the response is dropped without being
        read. Other starts are not affected.

        #### Blocking

        Like any `remote`, this blocks while too many calls are pending, or raises `Overloaded` in
        an event loop. It also blocks while large arguments are being stored, and the first time
        this process reads the group's class.

        #### Inside actors and steps

        In a workflow or any other durable actor method, the start is sent as a message, and the
        response is done immediately. A step should wait for its responses before it returns.
        """
        starter = self.__self__._starter()  # noqa: SLF001 - same module
        return finish(starter.send(Blocking(starter.client), args, kwargs))

    async def submit(self, /, *args: Any, **kwargs: Any) -> "Response[Run[Any]]":
        """Async version of `start.remote`. Waits for capacity without blocking the event loop."""
        starter = self.__self__._starter()  # noqa: SLF001 - same module
        return await starter.send(awaiting(starter.client), args, kwargs)


def _with_remote(start: Callable[..., Run[Any]]) -> MethodWithForms[StartMethod]:
    return MethodWithForms(StartMethod, start)


class ActorMethod(ObjectMethod):
    """A method of a durable actor.

    Use it like a method of a deployed object: calling it waits for the result, `remote(…)` returns
    a response, and `send(…)` sends a message. Queries are always linearizable. For a workflow, each
    of these starts a run, as does `start(…)`.
    """

    __slots__ = ("_actor", "_options")

    def __init__(self, client: Client, name: str, actor: str, method: str) -> None:
        super().__init__(client, name, method, {})  # the group's `name` is stored as `_object`
        self._actor = actor  # the encoded key
        self._options = NO_OPTIONS

    def __getstate__(self) -> tuple[None, _Slots]:
        _, slots = cast("tuple[None, _Slots]", super().__getstate__())
        del slots["_actor"], slots["_options"]
        return None, {"_actor": self._actor, **self._options.as_slots(), **slots}

    def __setstate__(self, state: tuple[None, _Slots]) -> None:
        _, pickled = state
        slots = dict(pickled)
        self._options = GivenOptions.take_from(slots)
        for name, value in slots.items():
            setattr(self, name, value)

    def __repr__(self) -> str:
        return f"{self._method} of {self._object}[{decode_key(self._actor)!r}]"

    def _identifiers(self) -> tuple[object, ...]:
        return self._object, self._actor, self._method

    def _given_options(self) -> tuple[object, ...]:
        return *super()._given_options(), self._options

    def _callee(self) -> Callee:
        return super()._callee()._replace(actor=self._actor)

    @with_keywords(ActorOptions)
    def options(self, **options: Unpack[ActorOptions]) -> Self:
        """Return a copy of this method with different options.

        See `Method.options` for the common options, and `start` for the run options (`run_id`
        through `tags`).

        Keyword Args:
            consistency (str): Only `"linearizable"` is supported.
            compare_by (str): A string, such as a request body, to compare instead of the arguments
                when calls share an `idempotency_key` or starts share a `run_id`. The arguments may
                then contain a generated ID or the current time.
            create (bool): For queries only. If False, the query raises `UnknownActor` instead of
                creating its actor.
        """
        consistency = options.pop("consistency", None)
        if consistency is not None and check_consistency(consistency) != "linearizable":
            raise InvalidArgument(
                f"durable actors have no consistency {consistency!r}: {self!r} is answered by its "
                "host, and is always linearizable"
            )
        changed = self._with_call_options(options)
        if options.get("create") is not None and not self._is_query:
            raise InvalidArgument(f"create is for queries, and {self!r} is not a query")
        changed._options = self._options.updated(options)  # noqa: SLF001 - same class
        return changed

    # -- starts ---------------------------------------------------------------------------------

    @_with_remote
    def start(self, /, *args: Any, **kwargs: Any) -> "Run[Any]":
        """Start a run of this workflow and return its handle once it is in the log.

        To start many runs, use `start.remote`, which does not wait. In a durable actor method, the
        start is sent as a message, so the run exists only after the method commits. In addition to
        the errors below, this raises the same errors as `send`.

        Args:
            *args: Positional arguments for the workflow.
            **kwargs: Keyword arguments for the workflow.

        Returns:
            A handle for the new run, or for an existing run if `run_id` or `if_open` selects one.

        Raises:
            IdempotencyConflict: The run ID was already used with different arguments.
            UnknownMethod: The method is not a workflow.
            InvalidArgument: An option is invalid, or a durable actor method, including a workflow,
                tried to join a run.
            NoContext: `in_parents_place` was used without a parent.

        Example:
            ```python
            class Report:
                @paxos_ray.workflow
                async def total(self, amounts):
                    return await paxos_ray.step(sum, amounts)

            sales = island.actors("reports", Report)["sales"]
            run = sales.total.options(run_id="monday").start([1, 2, 3])
            print(run.result())  # 6
            ```

        #### Run IDs

        With `options(run_id=…)`, if this actor already has a run with that ID, the existing run is
        returned instead.

        An ID can be reused once its run has expired or been deleted. If a program might repeat a
        start even later than that, add an `idempotency_key` and an `idempotency_ttl_ms`. Within
        that time, a repeat starts nothing and returns the handle even if the run is gone. Retention
        counts only the time that the island is running. If downtime kept the old run from expiring,
        the start returns the old run and logs a warning.

        #### Joining an open run

        With `options(if_open="join")`, the start returns the actor's open run of this method, if
        there is one: the run that occupies the actor, or else the newest queued run. That run keeps
        its ID, arguments, parent, tenant, priority and tags. A paused run counts as open, but a
        failed run does not. The default, `"queue"`, queues a new run behind the open one.

        With `"join_queued"`, the start returns only a run that has not started and is last in the
        actor's queue, and otherwise queues a new one. The run therefore follows the messages, calls
        and starts that the caller sent earlier. Signals, and messages that are still delayed, do
        not count. A run that waits for `max_runs` has not started, but a retried run has.

        Neither option joins a run that was cancelled, directly or through
        an ancestor, even while it is still cleaning up. A run that catches its cancellation can be
        joined again once it continues as new.

        A repeated join returns the same run as the first time, even after that run has ended. This
        is automatic in a step. Elsewhere, pass an `idempotency_key` or a `run_id`. An ID that
        joined a run is remembered while that run exists, for up to `keep_runs_s` after the join (at
        least a day, at most a week).

        #### Child runs and `max_runs`

        With `options(in_parents_place=True)`, a workflow or one of its steps starts a child that
        shares the parent's place under `max_runs`. The child starts even if it exceeds that limit,
        unless the parent has ended by then. A child in another group shares the place of its
        nearest ancestor in that group, if there is one.

        #### Priority, tenant and tags

        Limits admit runs and their steps in order of `priority`, from -1,000 (first) to 1,000, and
        then round-robin by `tenant`. The default is priority 0 and no tenant. A child inherits both
        unless it is given its own. You can attach up to 16 `tags` to help find the run. Tenants,
        tag names and tag values are strings of up to 200 characters. These options do not change a
        run that already exists.
        """
        return finish(self._starter().start(Blocking(self._client), args, kwargs))

    async def start_async(self, /, *args: Any, **kwargs: Any) -> "Run[Any]":
        """Async version of `start`. If it is cancelled, the run may still start."""
        return await self._starter().start(awaiting(self._client), args, kwargs)

    def _unordered(self, tenant: str | None = None) -> Self:
        """Return a copy for the HTTP router, whose requests come from unrelated clients.

        The copy's calls and starts are not ordered relative to this process's pending ones. Its
        submissions count toward the tenant's share, or the actor's if there is no tenant. See
        `Shares`.
        """
        changed = copy(self)
        owner = Owner(tenant, "" if tenant else self._actor)
        changed._options = self._options._replace(owner=owner)  # noqa: SLF001 - same class
        return changed

    def _starter(self) -> RunStarter:
        if self._delay_ms:
            raise InvalidArgument("start takes no delay_ms: sleep in the workflow instead")
        options = self._options
        is_repeatable = options.run_id is not None or options.joins
        if self._key is not None and (not is_repeatable or current_context.get() is not None):
            raise InvalidArgument(
                "start takes an idempotency_key only with a run_id or if it may join a run, and "
                "only outside methods and steps: pass the key as run_id"
            )
        from paxos_ray.durable.workflows.starting import RunStarter

        return RunStarter(
            self._client,
            handle=self,
            group=self._object,
            key=self._actor,
            method=self._method,
            options=options,
            patience_s=self.patience_s,
            idempotency_key=self._key,
        )

    # -- method kind ----------------------------------------------------------------------------

    @property
    def _is_query(self) -> bool:
        """Whether the method is a query. The first use in a process may have to ask the island."""
        is_query_by_name = self._description_field("methods")
        # The host's built-in methods, such as `protocol.DELETE`, have names in angle brackets.
        # Treat them as queries, so that they get no idempotency key in a step and bypass a `Gate`.
        is_built_in = self._method.startswith("<")
        return is_query_by_name.get(self._method, is_built_in) is True

    def _refuse_own_actor(self) -> None:
        """Raise `CircularCall` if a step running as a Ray task would wait for its own actor."""
        origin = origin_of_task()
        is_own = origin is not None and origin.actor == (self._object, self._actor)
        if origin is not None and is_own and not self._is_query:
            raise CircularCall(
                f"the step {origin.step} calls its own actor, which waits for the run. Return the "
                "value to the workflow, or send a message"
            )

    @property
    def _is_workflow(self) -> bool:
        """Whether the method is known to be a workflow, without asking the island."""
        return self._method in ActorCaller.of(self._client, self._object).workflows

    @property
    def _reads(self) -> bool:
        """Whether citizens serve the call. Always false, since even queries go to the host."""
        return False

    def _query_only_error(self, option: str) -> InvalidArgument:
        return InvalidArgument(f"durable actors have no {option}: their host answers {self!r}")

    def _description_field(self, field: str) -> dict[str, Any]:
        """Return a field of the group's class description, which this process caches."""
        if in_replicated_method():  # runs on every citizen, so it must not query the island
            return {}
        fields: Mapping[str, Any] = about(self._client, self._object)
        value: dict[str, Any] = fields[field]
        return value

    def _needs_description(self) -> bool:
        """Return whether this is an embedded island's client that has yet to read the class."""
        client = self._client
        return client.is_remote and ActorCaller.of(client, self._object).about is None

    def _timeout_of(self, kwargs: dict[str, Any]) -> Duration | None:
        if "timeout_s" not in kwargs:
            return None
        if self._needs_description():
            with suppress(InvalidArgument):  # the argument may be the method's own
                limit_s = limit_of(kwargs["timeout_s"])
                description = read_from_worker(self._client, about_query(self._object), limit_s)
                note_about(self._client, self._object, description)
        return super()._timeout_of(kwargs)

    async def submit(self, /, *args: Any, **kwargs: Any) -> Response[Any]:
        """Async version of `remote`: waits for capacity, then returns the response."""
        if self._needs_description():
            description = await awaiting(self._client).ask(about_query(self._object), inf)
            note_about(self._client, self._object, description)
        return await self._submit(args, kwargs)

    # -- building the operation for a call or message -------------------------------------------

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        """Return the operation for these arguments and the feature level it requires."""
        if self._options is not NO_OPTIONS:
            self._options.check_not_for_start()
            if self._options.create is False:
                kwargs = {**kwargs, MUST_EXIST: True}
        if in_replicated_method():  # neither the island nor Ray is available here
            payload = pack_arguments(
                None, self._method, args, kwargs, self._known_classes, may_be_large=False
            )
            return (self._object, self._method, (payload,)), FIRST
        payload = pack_arguments(
            self._client,
            self._method,
            args,
            kwargs,
            self._known_classes,
            may_be_large=True,
            max_bytes=large_values.LARGE_BYTES,
        )
        level = FIRST
        if len(payload) > MESSAGE_BYTES and not self._starts_run():
            large_values.check_size(f"the arguments of {self._method}", len(payload))
            level = Feature.LARGE_CALLS
        # A pickle that contains a reference names a Ray module, so most short pickles can skip the
        # full check. For a long pickle, searching for "ray" is slower than the check itself.
        if len(payload) > _SHORT_PICKLE_BYTES or payload.find(b"ray") >= 0:
            self.references.check_shareable(self._method, payload)
        return (self._object, self._method, (payload,)), level

    def _starts_run(self) -> bool:
        """Return whether the method is a workflow, asking the island if necessary."""
        return self._method in (about(self._client, self._object).get("workflows") or ())

    def _known_classes(self) -> Catalogue | None:
        if in_replicated_method():
            return None
        return ActorCaller.of(self._client, self._object).known_classes()

    def _with_key(
        self,
        key: IdempotencyKey,
        operation: Operation,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Operation:
        own = key.within(f"{len(self._actor)}:{self._actor}")  # each actor has its own keys
        if (compare_by := self._options.compare_by) is not None:
            return own.attach(operation, ([], {}), (compare_by,), {})
        size = len(_payload_of(operation))
        # Earlier releases stored keys for a run's large arguments, so those keep their digest.
        if size <= MESSAGE_BYTES or in_replicated_method() or self._starts_run():
            return super()._with_key(own, operation, args, kwargs)
        parameters = self._description_field("signatures").get(self._method, ([], {}))
        # Equal arguments can have pickles of different sizes, so a retry may not count as large.
        digest_of = partial(large_call_digest, has_all_forms=size <= 2 * MESSAGE_BYTES)
        return own.attach(operation, parameters, args, kwargs, Feature.LARGE_CALLS, digest_of)

    # -- calls ----------------------------------------------------------------------------------

    def _send(self, operation: Operation, patience_s: float | None) -> Response[Any]:
        payload = _payload_of(operation)
        if (gate := self._gate()) is not None:
            gate.wait(0, patience_s)
        if len(payload) <= MESSAGE_BYTES:
            return self._add(operation, payload, self._admit(payload, patience_s))
        if not self._starts_run():
            large_calls = ActorCaller.of(self._client, self._object).large_calls
            with large_calls.reserve(len(payload), patience_s) as reservation:
                response = self._add(operation, payload, self._admit(b"", patience_s))
            return reservation.until_answered(response)
        # A run's large arguments go to the citizens, which keep them until the call is answered.
        loan = lend_arguments(self._client, self._method, payload)
        payload = placeholder(loan.content, is_call=True)
        with ending_on_error(loan):
            response = self._add(operation, payload, self._admit(payload, patience_s))
        loan.end_with(response)
        return response

    async def _send_async(self, operation: Operation) -> Response[Any]:
        refuse_nested_call(self._client.island)
        payload = _payload_of(operation)
        is_large = len(payload) > MESSAGE_BYTES
        if is_large and self._starts_run():  # storing its arguments blocks
            return await asyncio.to_thread(self._send, operation, self.patience_s)
        weight = CALL_BYTES + len(payload)
        if (owner := self._options.owner) is not None:
            shares = ActorCaller.of(self._client, self._object).shares
            # Charge the weight to the owner's share instead of the client's flow control.
            send = partial(self._add_with_capacity, operation, weight=0)
            key = None if self._is_query else self._actor
            return await shares.send(owner, key, weight, self.patience_s, send)
        if (gate := self._gate()) is not None:
            await gate.wait_async(0, self.patience_s)
        if not is_large:
            return await self._add_with_capacity(operation, weight)
        large_calls = ActorCaller.of(self._client, self._object).large_calls
        with await large_calls.reserve_async(len(payload), self.patience_s) as reservation:
            response = await self._add_with_capacity(operation, CALL_BYTES)
        return reservation.until_answered(response)

    async def _add_with_capacity(self, operation: Operation, weight: int) -> Response[Any]:
        flow_control = self._client.flow_control
        has_entered = flow_control.enter(weight)
        if not has_entered:
            await flow_control.wait_async(weight, self.patience_s)
        return self._add(operation, _payload_of(operation), Response(weight))

    def _gate(self) -> Gate | None:
        """Return the gate that this call must wait at before it is sent, usually None.

        An actor has a gate while too many of this process's calls are queued behind its run (see
        `ParkedCalls`). Queries and calls that stop work do not queue behind a run, so they bypass
        the gate.
        """
        caller: Any = self._client.callers.get(self._object)
        if caller is None or not caller.parked.gates or self._method in STOPPING:
            return None
        gate: Gate | None = caller.parked.gates.get(self._actor)
        return None if gate is None or self._is_query else gate

    def _admit(self, payload: bytes, patience_s: float | None) -> Response[Any]:
        """Wait for capacity and return a response that releases it on completion."""
        refuse_nested_call(self._client.island)
        weight = CALL_BYTES + len(payload)
        flow_control = self._client.flow_control
        if self._method in STOPPING:  # the calls to be stopped may be using all the capacity
            flow_control.force(weight)
        else:
            has_entered = flow_control.enter(weight)
            if not has_entered:
                flow_control.wait(weight, patience_s)
        return Response(weight)

    def _add(self, operation: Operation, payload: bytes, response: Response[Any]) -> Response[Any]:
        """Pass an admitted call to the group's caller, which sends it to the host."""
        call = Call(self._actor, self._method, payload, response, _key_of(operation))
        response.explain_timeout = self._explain_timeout
        caller = ActorCaller.of(self._client, self._object)
        context = current_context.get()
        if isinstance(context, CallingContext):
            self._note_nested(context, caller, call)
        elif caller.concurrent:
            call.is_concurrent = self._method in caller.concurrent and not call.keyed
        if self._options.owner is not None:  # see `_unordered`
            call.is_concurrent = True
        # An outage must not fail a step, so resend its calls if that cannot duplicate them.
        if (step := calling_step()) is not None and (call.keyed or self._is_query):
            response.may_repeat = step._may_repeat
            response.step = step
        if (span := trace(self._client.island, operation, response)) is not None:
            call.payload = with_header(payload, span.get_span_context())
        caller.add(call)
        return response

    def _explain_timeout(self, timeout_s: float) -> str:
        description = ActorCaller.of(self._client, self._object).about
        is_query = description is not None and description["methods"].get(self._method)
        if is_query:  # queries do not wait for runs
            return ""
        from paxos_ray.durable.workflows.client.run_waits import describe_occupying_run

        actor = ActorName(self._object, self._actor)
        return finish(describe_occupying_run(Blocking(self._client), actor, timeout_s))

    def _note_nested(self, context: CallingContext, caller: ActorCaller, call: Call) -> None:
        """Record that the calling method or step is waiting for this call.

        Hosts use this to detect deadlocks between actors, and an undo uses it to wait for the work
        that its step started.
        """
        island = self._client.island_id
        if caller.concurrent is None:
            with suppress(PaxosError):  # the call itself will report the same error
                note_kinds(caller, read_about(self._client, self._object))
        call.is_concurrent = self._method in (caller.concurrent or ()) and not call.keyed
        # The actor whose queue the call has to wait in, if any.
        target = None
        if not call.is_concurrent and self._method not in STOPPING:
            target = ActorName(self._object, self._actor)
        if (step := calling_step()) is not None:
            if context._is_of(island, target) and self._is_query:
                target = None  # a query does not wait for the step's own run
            if caller.about and caller.about["methods"].get(self._method):  # it is a query
                step._note_query(call.response)
            elif target is not None:
                Dependency(island, step_rows.Callee(*target), step).begin(call.response)
                if caller.about and self._method in (caller.about.get("workflows") or ()):
                    step._note_start(island)
        call.origin = context._note_call(island, target, call.response)

    # -- messages -------------------------------------------------------------------------------

    @property
    def _recipient_key(self) -> str:
        return self._object

    def _read_recipient(self, limit_s: float) -> Recipient | None:
        return finish(ask_recipient(Blocking(self._client), self._object, limit_s))

    def _message(self, operation: Operation, size: int) -> Message:
        """Build a message that is sent as part of the calling method's commit."""
        if lazy_hosts:
            note_use(self._client, self._object)
        delivery = self._for_store(Store.deliver, operation, size)
        return Message(self._client.island_id, self._object, delivery, 0, size)

    def _post(self, operation: Operation, size: int) -> Response[Any]:
        """Send a program's message. The group's caller keeps it in order with the calls."""
        post = self._for_store(Store.post, operation, size)
        response = self._admit(_payload_of(operation), self.patience_s)
        response.may_repeat = repeater_for(post)
        call = Call(self._actor, self._method, b"", response, operation=post)
        caller = ActorCaller.of(self._client, self._object)
        if (step := calling_step()) is not None and caller.about:
            if self._method in (caller.about.get("workflows") or ()):
                step._note_start(self._client.island_id)
        caller.add(call)
        return response

    def _for_store(
        self,
        method: ChangeMethod[[str, str, bytes, int, int], int],
        operation: Operation,
        size: int,
    ) -> Operation:
        """Build the change that calls the store's `method` to queue a message for the actor."""
        payload = _payload_of(operation)
        if len(payload) > MESSAGE_BYTES and not in_replicated_method():
            subject = f"the arguments of {self._method}"
            if self._starts_run():
                raise refusal(subject, payload, "Use start instead of send, in a program or a step")
            raise refusal(subject, payload, "Call the method instead of sending it a message")
        # A replicated method adds no trace header, since all citizens must produce the same bytes.
        if API in sys.modules and not in_replicated_method():
            payload = with_current_header(payload)
        keyed = _key_of(operation)
        stored = change_of(
            self._object, method, self._actor, self._method, payload, self._delay_ms, size
        )
        stored = for_parent(current_parent(self._client.island_id), stored)
        if keyed is None:
            return stored
        return with_key(stored, keyed.key, keyed.ttl_ms, _digest_as_message(keyed.digest))


def _digest_as_message(call_digest: bytes) -> bytes:
    """Return the digest used to compare messages that share an idempotency key.

    It must differ from the digest of a call with the same arguments. Otherwise, such a call would
    count as a repeat of the message and return the message's receipt as if it were the method's
    result. With a different digest, the call raises `IdempotencyConflict`. Any difference would
    work, but islands have already stored the reversed bytes with their keys, so this cannot change.
    """
    return call_digest[::-1]


def _payload_of(operation: Operation) -> bytes:
    """Return a call's pickled arguments, which follow any idempotency key (see `with_key`)."""
    _, _, arguments = operation
    payload: bytes = arguments[-1]
    return payload


def _key_of(operation: Operation) -> Keyed | None:
    """Return the idempotency key that `with_key` added to an operation, if any."""
    _, method, arguments = operation
    return Keyed._make(arguments[: len(Keyed._fields)]) if method == KEYED else None


class ActorHandle[T](ClassHandle[T]):
    """A handle for one durable actor of class `T`, which does not have to exist yet.

    The handle exposes the actor's methods. Each method has `remote`, `send` and `options`, and a
    workflow also has `start`. You can pass a handle to tasks and other actors, or store it in actor
    state. Handles for the same actor compare equal, and so do their methods with the same options.

    Example:
        ```python
        class Account:
            balance = 0

            def deposit(self, amount):
                self.balance += amount
                return self.balance

        ann = island.actors("accounts", Account)["ann"]
        print(ann.deposit(100))  # 100
        ann.deposit.send(20)  # a message has no result
        response = ann.deposit.remote(3)  # does not wait for the result
        print(response.result())  # 123
        ```

    #### Ordering

    Calls, messages and starts from one program to one actor keep their order, even across threads
    and even if a call timed out. A message or start never runs without the calls that preceded it,
    even if their program has exited.

    #### Errors

    A call raises `OperationFailed` if its method calls `sys.exit` or `ray.actor.exit_actor`. An
    exception larger than 4 MiB also arrives as `OperationFailed`, with the original message. After
    `OutcomeUnknown`, the call is applied at most once, possibly after later calls.

    On a full island, a call that would grow its actor's state raises `IslandFull`, and a message
    that would do so waits.

    #### Message validation

    `send` raises `UnknownMethod` or `InvalidArguments` if the deployed code could not handle the
    message. The sender cannot check this while hosts are switching to new code, before the group is
    deployed, if the method's decorator accepts arbitrary arguments, or if the sender is a
    replicated class. In those cases, an invalid message becomes a dead letter. A generator method
    cannot be the target of a call, message or timer.

    #### Slow callers

    A host buffers up to 16 MiB of replies that a caller has not collected. Beyond that, the
    caller's calls wait, and after 10 seconds of silence, its queries raise `TurnCancelled`. The
    island stores each reply until the caller confirms it.
    """

    __slots__ = ("_client", "_key", "_name")

    def __init__(self, client: Client, name: str, key: str) -> None:
        self._client = client
        self._name = name
        self._key = key

    def __getattr__(self, name: str) -> ActorMethod:
        if name.startswith("_"):
            raise AttributeError(name)
        return self._method(name)

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *about(self._client, self._name)["methods"]})

    def __repr__(self) -> str:
        actor = f"{self._name}[{decode_key(self._key)!r}]"
        return f"ActorHandle({actor} of island {self._client.island!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return ActorHandle, (self._client, self._name, self._key)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, ActorHandle):
            return NotImplemented
        same = (self._name, self._key) == (other._name, other._key)
        return same and is_same_island(self._client, other._client)

    def __hash__(self) -> int:
        return hash((self._name, self._key))

    def _identifiers(self) -> tuple[object, ...]:
        return self._name, self._key

    def _read_class_name(self) -> str:
        try:
            return about(self._client, self._name)["class"]
        except UnknownObject:  # a message may be sent before its group is deployed
            return ""

    def _method(self, name: str) -> ActorMethod:
        """Return the named method.

        Raises `UnknownMethod` only if this process has already read the group's class, so a lookup
        usually needs no remote call. Replayed code never checks, because every replay must produce
        the same result.
        """
        client = self._client
        is_replayed = in_replicated_method() or in_workflow()
        caller: Any = None if is_replayed else client.callers.get(self._name)
        cached = None if caller is None else caller.about
        if cached is not None and name not in cached["methods"]:
            known = about(client, self._name, fresh=True)  # the actors may have new code
            if name not in known["methods"]:
                methods = ", ".join(known["methods"])
                raise UnknownMethod(
                    f"{known['class']} has no public method {name!r}, but {methods}"
                )
        return ActorMethod(client, self._name, self._key, name)
