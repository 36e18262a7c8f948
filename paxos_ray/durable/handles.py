"""The handle of one durable actor, and its methods: `accounts["ann"].deposit(100)`.

An `ActorHandle` is only a name. Each attribute of it is a new `ActorMethod`, which can be used in
three ways:

- A *call* goes to the actor's host, through this process's `ActorCaller` for the group. It first
  needs capacity, so that a fast caller cannot fill its own memory with unanswered calls.
- A *message* goes into the log, where the group's store keeps it until a host has handled it. If a
  method sends it, it leaves with that method's commit.
- A *start* creates a run of a workflow. `RunStarter` does that.

The base class `Method` drives calls and messages, and most private methods here are its hooks. The
options are declared in `calling.method_options`.

Handles and methods get into stored states and into the pickles of deployed classes. So both classes
stay in this module, and their pickles keep their form.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from math import inf
from typing import Any, Final, Self, TypeVar, Unpack, cast

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.reads.read_batches import check_consistency
from paxos_ray.client.response import Response
from paxos_ray.client.steps import origin_of_task, repeater_for
from paxos_ray.client.tracing import API, trace
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.context_base import CallingContext, calling_step, current_parent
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
from paxos_ray.durable.calling.lazy_hosts import lazy_hosts, note_use
from paxos_ray.durable.calling.method_options import NO_OPTIONS, ActorOptions, GivenOptions
from paxos_ray.durable.calling.occupying_run import describe_occupying_run
from paxos_ray.durable.calling.parked_calls import Gate
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.shares import Owner
from paxos_ray.durable.calling.waiters import Blocking, awaiting, finish
from paxos_ray.durable.calling.worker_reads import read_from_worker
from paxos_ray.durable.data.protocol import MUST_EXIST, STOPPING, ActorName, Keyed
from paxos_ray.durable.data.trace_headers import with_current_header, with_header
from paxos_ray.durable.data.values import MESSAGE_BYTES, pack_arguments, too_large
from paxos_ray.durable.workflows.run import Run
from paxos_ray.durable.workflows.starting import RunStarter
from paxos_ray.handles.call_options import with_keywords
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.method_object import MethodObject, MethodWithForms
from paxos_ray.handles.methods import Callee
from paxos_ray.handles.objects import ClassHandle, ObjectMethod
from paxos_ray.handles.recipients import Recipient
from paxos_ray.handles.sending import Message
from paxos_ray.machines.actors.calls import ChangeMethod, Store, change_of
from paxos_ray.machines.actors.schema import step_rows
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.starts import for_parent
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
from paxos_ray.machines.level import FIRST
from paxos_ray.machines.operations import KEYED, Operation, with_key
from paxos_ray.machines.pickling.by_value import Catalogue
from paxos_ray.machines.values.checks import Duration
from paxos_ray.wire.errors import InvalidArgument, PaxosError

T = TypeVar("T")

_SHORT_PICKLE_BYTES: Final = 4_096

_Slots = dict[str, Any]


class StartMethod(MethodObject):
    """The `start` of a workflow, with the forms that do not wait for the log."""

    __slots__ = ()

    __self__: ActorMethod

    def __call__(self, /, *args: Any, **kwargs: Any) -> Run[Any]:
        """Start a run, and return its handle when it is in the log: see `ActorMethod.start`."""
        run: Run[Any] = self._plain(*args, **kwargs)
        return run

    def remote(self, /, *args: Any, **kwargs: Any) -> Response[Run[Any]]:
        """Start a run without waiting, as in `job.work.options(run_id=…).start.remote(…)`. The
        response has the run's handle when the run is in the log.

        Wrong arguments and options raise at once. A refusal by the island, such as
        `IdempotencyConflict`, `TooManyMessages` or `IslandFull`, is the error of the response. It
        is logged as a warning if the response is dropped unread. Other starts are not affected.

        Like any `remote`, it blocks while too many calls are unanswered, or raises `Overloaded` in
        an event loop. It also blocks while large arguments are stored, and while this process
        first reads the group's class. The runs of one actor keep their order.

        In a workflow or another method of a durable actor, the start is a message, and the response
        is done at once. A step should wait for its responses before it returns."""
        starter = self.__self__._starter()  # noqa: SLF001 - of this module
        return finish(starter.send(Blocking(starter.client), args, kwargs))

    async def submit(self, /, *args: Any, **kwargs: Any) -> Response[Run[Any]]:
        """Async version of `start.remote`. It waits for capacity without blocking its loop."""
        starter = self.__self__._starter()  # noqa: SLF001 - of this module
        return await starter.send(awaiting(starter.client), args, kwargs)


def _with_remote(start: Callable[..., Run[Any]]) -> MethodWithForms[StartMethod]:
    return MethodWithForms(StartMethod, start)


class ActorMethod(ObjectMethod):
    """A method of a durable actor. It is called like one of a deployed object: a call waits for the
    result, `remote(…)` returns a response, and `send(…)` sends a message. Queries are always
    linearizable. For a workflow, each of these starts a run, and so does `start(…)`."""

    __slots__ = ("_actor", "_options")

    def __init__(self, client: Client, name: str, actor: str, method: str) -> None:
        super().__init__(client, name, method, {})  # `name`, the group's, becomes `_object`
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

    def _callee(self) -> Callee:
        return super()._callee()._replace(actor=self._actor)

    @with_keywords(ActorOptions)
    def options(self, **options: Unpack[ActorOptions]) -> Self:
        """See `Method.options`. The only `consistency` is `"linearizable"`, and `start` explains
        the options from `run_id` to `tags`.

        - `compare_by`: a string, such as the body of a request. Calls with one `idempotency_key`,
          and starts with one `run_id`, are compared by it instead of their arguments. So these may
          have a generated id or the current time.
        - `create`: for queries only. With False, the query raises `UnknownActor` instead of
          creating its actor."""
        consistency = options.pop("consistency", None)
        if consistency is not None and check_consistency(consistency) != "linearizable":
            raise InvalidArgument(
                f"durable actors have no consistency {consistency!r}: {self!r} is answered by its "
                "host, and is always linearizable"
            )
        changed = self._with_call_options(options)
        if options.get("create") is not None and not self._is_query:
            raise InvalidArgument(f"create is for queries, and {self!r} is none")
        changed._options = self._options.updated(options)  # noqa: SLF001 - of the same class
        return changed

    # -- starts ---------------------------------------------------------------------------------

    @_with_remote
    def start(self, /, *args: Any, **kwargs: Any) -> Run[Any]:
        """Start a run of this workflow, and return its handle when it is in the log. With
        `options(run_id=…)`, a run of this actor that has that id is returned instead. To start
        many runs, use `start.remote`, which does not wait.

        An id is free again when its run has expired or was deleted. If a program may repeat a start
        even later, add an `idempotency_key` and an `idempotency_ttl_ms`. For that time, a
        repetition starts nothing, and returns the handle even if the run is gone. Retention counts
        only the time during which the island runs. If downtime has kept the old run from expiring,
        the start returns it and logs a warning.

        With `options(if_open="join")`, the start returns the actor's open run of this method, if
        there is one: the run that occupies the actor, or else the newest queued one. That run keeps
        its id, arguments, parent, tenant, priority and tags. A run that is paused or being
        cancelled is open, and a failed one is not. The default, `"queue"`, adds a run behind it.

        A repeated join returns the same run as the first time, even after that run ended. This is
        automatic in a step. Elsewhere, pass an `idempotency_key` or a `run_id`. An id that joined a
        run is remembered while that run exists, for up to `keep_runs_s` after the join (at least a
        day, at most a week). Joining raises `InvalidArgument` in a method of a durable actor,
        including a workflow's, and `UpgradeNeeded` below feature level 20.

        With `options(in_parents_place=True)`, a workflow or its step starts a child that shares its
        place under `max_runs`: the child begins beyond that limit, unless the parent has ended by
        then. In another group, it shares the place of its nearest ancestor in that group, if there
        is one. The option raises `NoContext` where there is no parent.

        Limits admit a run and its steps by their `priority`, from -1,000 (first) to 1,000, and then
        take each `tenant` in turn. A child inherits both, unless it is given its own. The default
        is priority 0 without a tenant. Up to 16 `tags` help to find the run. A tenant, and a tag's
        name and value, are strings of up to 200 characters. A run that exists already keeps its
        own. These options raise `InvalidArgument`.

        In a method of a durable actor it is a message, so the run exists only after the commit.
        Raises `IdempotencyConflict` if the id was used with other arguments, `UnknownMethod` if the
        method is no workflow, and the errors of `send`."""
        return finish(self._starter().start(Blocking(self._client), args, kwargs))

    async def start_async(self, /, *args: Any, **kwargs: Any) -> Run[Any]:
        """Async version of `start`. If it is cancelled, the run may still start."""
        return await self._starter().start(awaiting(self._client), args, kwargs)

    def _unordered(self, tenant: str | None = None) -> Self:
        """A copy for the HTTP router, whose requests come from unrelated clients. Its calls and
        starts keep no order with the unanswered ones of this process. What it submits counts
        towards the share of this tenant, or else of its actor: see `Shares`."""
        changed = copy(self)
        owner = Owner(tenant, "" if tenant else self._actor)
        changed._options = self._options._replace(owner=owner)  # noqa: SLF001 - of the same class
        return changed

    def _starter(self) -> RunStarter:
        if self._delay_ms:
            raise InvalidArgument("start takes no delay_ms: let the workflow sleep")
        options = self._options
        is_repeatable = options.run_id is not None or options.joins
        if self._key is not None and (not is_repeatable or current_context.get() is not None):
            raise InvalidArgument(
                "start takes an idempotency_key only beside a run_id or if_open='join', and "
                "outside of methods and steps: pass the key as run_id"
            )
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

    # -- what kind of method it is --------------------------------------------------------------

    @property
    def _is_query(self) -> bool:
        """Whether the method is a query. The first use in a process may have to ask the island."""
        is_query_by_name = self._description_field("methods")
        # The host's own methods, such as `protocol.DELETE`, have names in angle brackets. They
        # count as queries here: they get no idempotency key in a step, and pass a `Gate`.
        is_built_in = self._method.startswith("<")
        return is_query_by_name.get(self._method, is_built_in) is True

    def _refuse_own_actor(self) -> None:
        """Raises `CircularCall` if a step that is a Ray task would wait for its own actor."""
        origin = origin_of_task()
        is_own = origin is not None and origin.actor == (self._object, self._actor)
        if origin is not None and is_own and not self._is_query:
            raise CircularCall(
                f"the step {origin.step} calls its own actor, which waits for the run. Return the "
                "value to the workflow, or send a message"
            )

    @property
    def _is_workflow(self) -> bool:
        """Whether the method is a workflow, as far as that is known without asking the island."""
        return self._method in ActorCaller.of(self._client, self._object).workflows

    @property
    def _reads(self) -> bool:
        """Whether the citizens answer the call. They never do: even a query goes to the host."""
        return False

    def _refuse_for_changes(self, option: str) -> InvalidArgument:
        return InvalidArgument(f"durable actors have no {option}: their host answers {self!r}")

    def _description_field(self, field: str) -> dict[str, Any]:
        """A field of the description of the group's class, which this process caches."""
        if in_replicated_method():  # it runs on every citizen, and so must not ask the island
            return {}
        fields: Mapping[str, Any] = about(self._client, self._object)
        value: dict[str, Any] = fields[field]
        return value

    def _needs_description(self) -> bool:
        """Whether this is a folder's client that has not read the group's class yet."""
        client = self._client
        return client.is_folder_client and ActorCaller.of(client, self._object).about is None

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

    # -- the operation of a call or a message ---------------------------------------------------

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        """The operation for these arguments, and the feature level that it needs."""
        if self._options is not NO_OPTIONS:
            self._options.check_not_for_start()
            if self._options.create is False:
                kwargs = {**kwargs, MUST_EXIST: True}
        if in_replicated_method():  # it can use neither the island nor Ray
            payload = pack_arguments(
                None, self._method, args, kwargs, self._known_classes, may_be_large=False
            )
            return (self._object, self._method, (payload,)), FIRST
        payload = pack_arguments(
            self._client, self._method, args, kwargs, self._known_classes, may_be_large=True
        )
        if len(payload) > MESSAGE_BYTES:  # only a run can keep large values
            if self._method not in (about(self._client, self._object).get("workflows") or ()):
                raise too_large(f"the arguments of {self._method} have", len(payload))
        # A pickle with an ObjectRef names one of Ray's modules, so most short ones need no further
        # check. In a long one, the search for these three letters is slower than that check itself.
        if len(payload) > _SHORT_PICKLE_BYTES or payload.find(b"ray") >= 0:
            self.references.warn_of_nested(self._method, payload, args, kwargs)
        return (self._object, self._method, (payload,)), FIRST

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
        return super()._with_key(own, operation, args, kwargs)

    # -- calls ----------------------------------------------------------------------------------

    def _send(self, operation: Operation, patience_s: float | None) -> Response[Any]:
        payload = _payload_of(operation)
        if (gate := self._gate()) is not None:
            gate.wait(0, patience_s)
        if len(payload) <= MESSAGE_BYTES:
            return self._add(operation, payload, self._admit(payload, patience_s))
        # Large arguments go to the citizens, which keep them until the call is answered.
        loan = lend_arguments(self._client, self._method, payload)
        payload = placeholder(loan.content, is_call=True)
        with ending_on_error(loan):
            response = self._add(operation, payload, self._admit(payload, patience_s))
        loan.end_with(response)
        return response

    async def _send_async(self, operation: Operation) -> Response[Any]:
        refuse_nested_call(self._client.island)
        payload = _payload_of(operation)
        if len(payload) > MESSAGE_BYTES:  # storing them blocks
            return await asyncio.to_thread(self._send, operation, self.patience_s)
        weight = CALL_BYTES + len(payload)
        if (owner := self._options.owner) is not None:
            shares = ActorCaller.of(self._client, self._object).shares
            # The weight counts towards the owner's share, and so not in the client's flow control.
            send = partial(self._add_with_capacity, operation, weight=0)
            key = None if self._is_query else self._actor
            return await shares.send(owner, key, weight, self.patience_s, send)
        if (gate := self._gate()) is not None:
            await gate.wait_async(0, self.patience_s)
        return await self._add_with_capacity(operation, weight)

    async def _add_with_capacity(self, operation: Operation, weight: int) -> Response[Any]:
        flow_control = self._client.flow_control
        has_entered = flow_control.enter(weight)
        if not has_entered:
            await flow_control.wait_async(weight, self.patience_s)
        return self._add(operation, _payload_of(operation), Response(weight))

    def _gate(self) -> Gate | None:
        """The gate at which this call must wait before it is sent; usually None. An actor has one
        while too many calls of this process wait behind its run: see `ParkedCalls`. Queries and the
        calls that stop work do not queue behind a run, so they pass."""
        caller: Any = self._client.callers.get(self._object)
        if caller is None or not caller.parked.gates or self._method in STOPPING:
            return None
        gate: Gate | None = caller.parked.gates.get(self._actor)
        return None if gate is None or self._is_query else gate

    def _admit(self, payload: bytes, patience_s: float | None) -> Response[Any]:
        """Wait for capacity. The response that is returned frees it when it is done."""
        refuse_nested_call(self._client.island)
        weight = CALL_BYTES + len(payload)
        flow_control = self._client.flow_control
        if self._method in STOPPING:  # the calls that it is to stop may take all capacity
            flow_control.force(weight)
        else:
            has_entered = flow_control.enter(weight)
            if not has_entered:
                flow_control.wait(weight, patience_s)
        return Response(weight)

    def _add(self, operation: Operation, payload: bytes, response: Response[Any]) -> Response[Any]:
        """Hand a call that has its capacity to the group's caller, which sends it to the host."""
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
        # An outage must not fail a step, so its calls are sent again if that cannot double them.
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
        actor = ActorName(self._object, self._actor)
        return finish(describe_occupying_run(Blocking(self._client), actor, timeout_s))

    def _note_nested(self, context: CallingContext, caller: ActorCaller, call: Call) -> None:
        """Tell the calling method or step that it waits for this call. The hosts need that to find
        actors that wait for each other, and an undo to wait for what its step has begun."""
        island = self._client.island
        if caller.concurrent is None:
            with suppress(PaxosError):  # the call gets that error, too
                note_kinds(caller, read_about(self._client, self._object))
        call.is_concurrent = self._method in (caller.concurrent or ()) and not call.keyed
        # The actor behind whose other work the call has to queue, if it does.
        target = None
        if not call.is_concurrent and self._method not in STOPPING:
            target = ActorName(self._object, self._actor)
        if (step := calling_step()) is not None:
            if context._is_of(island, target) and self._is_query:
                target = None  # a query does not wait for the step's own run
            if caller.about and caller.about["methods"].get(self._method):  # it is a query
                step._note_query(call.response)
            elif target is not None:
                step._note_callee(island, step_rows.Callee(*target), call.response)
        call.origin = context._note_call(island, target, call.response)

    # -- messages -------------------------------------------------------------------------------

    @property
    def _recipient_key(self) -> str:
        return self._object

    def _read_recipient(self, limit_s: float) -> Recipient | None:
        return finish(ask_recipient(Blocking(self._client), self._object, limit_s))

    def _message(self, operation: Operation, size: int) -> Message:
        """The message that a method sends, which leaves with that method's commit."""
        if lazy_hosts:
            note_use(self._client, self._object)
        delivery = self._for_store(Store.deliver, operation, size)
        return Message(self._client.island, self._object, delivery, 0, size)

    def _post(self, operation: Operation, size: int) -> Response[Any]:
        """Send a program's message. The group's caller keeps it in order with the calls."""
        post = self._for_store(Store.post, operation, size)
        response = self._admit(_payload_of(operation), self.patience_s)
        response.may_repeat = repeater_for(post)
        call = Call(self._actor, self._method, b"", response, operation=post)
        ActorCaller.of(self._client, self._object).add(call)
        return response

    def _for_store(
        self,
        method: ChangeMethod[[str, str, bytes, int, int], int],
        operation: Operation,
        size: int,
    ) -> Operation:
        """The change that has this `method` of the group's store keep a message for the actor."""
        payload = _payload_of(operation)
        if len(payload) > MESSAGE_BYTES and not in_replicated_method():
            subject = f"the arguments of {self._method}"
            raise refusal(subject, payload, "Use start instead of send, in a program or a step")
        # A replicated method adds no trace, since all citizens must make the same bytes.
        if API in sys.modules and not in_replicated_method():
            payload = with_current_header(payload)
        keyed = _key_of(operation)
        stored = change_of(
            self._object, method, self._actor, self._method, payload, self._delay_ms, size
        )
        stored = for_parent(current_parent(self._client.island), stored)
        if keyed is None:
            return stored
        return with_key(stored, keyed.key, keyed.ttl_ms, _digest_as_message(keyed.digest))


def _digest_as_message(call_digest: bytes) -> bytes:
    """The digest by which repetitions of a message with an idempotency key are compared.

    It must differ from that of a call with the same arguments. Otherwise such a call would count as
    a repetition of the message, and return the message's receipt as if it were the method's result.
    With another digest, it raises `IdempotencyConflict`. Any difference would do, but islands have
    stored the reversed bytes with their keys, so this one has to stay."""
    return call_digest[::-1]


def _payload_of(operation: Operation) -> bytes:
    """The pickled arguments of a call. An idempotency key comes before them: see `with_key`."""
    _, _, arguments = operation
    payload: bytes = arguments[-1]
    return payload


def _key_of(operation: Operation) -> Keyed | None:
    """The idempotency key that `with_key` has put into an operation, if any."""
    _, method, arguments = operation
    return Keyed._make(arguments[: len(Keyed._fields)]) if method == KEYED else None


class ActorHandle(ClassHandle[T]):
    """A handle of a durable actor, an instance of `T`, which need not exist yet. Its methods are
    those of the actor. Each has `remote`, `send` and `options`, and a workflow also `start`.

    It can be passed to tasks and other actors, and be kept in an actor's state. Handles of the same
    actor are equal.

    A call raises `OperationFailed` if its method calls `sys.exit` or `ray.actor.exit_actor`. An
    exception of more than 4 MiB also arrives as `OperationFailed`, with its text. After
    `OutcomeUnknown`, the call is applied once or not at all, possibly after later calls.

    The calls, messages and starts from one program to one actor keep their order, also across
    threads, and also if a call has timed out. A message or a start never runs without the calls
    before it, even if their program has ended.

    On a full island, a call that would enlarge its actor raises `IslandFull`, and such a message
    waits. If a method runs again after an error or a crash, and changes something by a call without
    an idempotency key, its host logs a warning.

    `send` raises `UnknownMethod` or `InvalidArguments` if the deployed code could not handle the
    message. The sender cannot check this while hosts get new code, before the group is deployed, if
    the method's decorator takes any arguments, or if the sender is a replicated class. Such a
    message ends up dead. A generator is refused as a call, a message or a timer.

    A host holds 16 MiB of replies that a caller has not taken. Beyond that, the caller's calls
    wait, and after 10 s of silence its queries raise `TurnCancelled`. The island stores each reply
    until the caller confirms it."""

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
        return same and self._client.island == other._client.island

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
        """Raises `UnknownMethod` only if this process has read the group's class before, so that
        getting a method usually asks nobody. Code that is replayed never checks, because each
        replay must come to the same result."""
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
