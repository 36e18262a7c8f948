"""Methods of replicated objects, with Ray-style calls: `counter.increment.remote(1)`.

`Method` contains the logic common to all calls, whether they block, return a response or are sent
as a message. It resolves ObjectRefs, turns the arguments into an operation, adds an idempotency key
and sends the operation. Subclasses implement these stages: `_operation`, `_with_key`, and then
`_send` for a call, `_post` for a message from a program, or `_message` for a message that is sent
with a method's commit.
"""

import asyncio
import sys
from contextlib import suppress
from copy import copy
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, NamedTuple, Self, Unpack

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.client.encodable import check_sizes
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.interfaces import ArgumentFailed, References
from paxos_ray.client.live_iterator import limit_of
from paxos_ray.client.outages import timed_out
from paxos_ray.client.read_batches import Consistency, check_consistency
from paxos_ray.client.response import Response
from paxos_ray.client.steps import (
    is_repeating,
    lenders,
    lent_variables,
    repeats,
    task_origin,
    warn_of_repeat,
)
from paxos_ray.handles.call_options import CallOptions, with_keywords
from paxos_ray.handles.grants import GrantCall, affects_grant
from paxos_ray.handles.idempotency import (
    IdempotencyKey,
    accepts_step_key,
    current_step,
    is_unsafe_to_repeat,
    method_keys,
    needs_session,
)
from paxos_ray.handles.identified import Identified
from paxos_ray.handles.sending import Message, Send, send_from_replicated, sending_context
from paxos_ray.handles.step_grants import is_followed, note_call
from paxos_ray.machines.actors.schema.turn_keys import DELETES, IS_OVERWRITE
from paxos_ray.machines.context import Context, current_context
from paxos_ray.machines.level import OLDEST_SERVED, Feature
from paxos_ray.machines.operations import REGISTRY, Operation, unqualified
from paxos_ray.machines.standard.base import declaration_of
from paxos_ray.machines.user_code.digests.structural_digest import result_size
from paxos_ray.machines.values.checks import Duration, milliseconds, seconds
from paxos_ray.machines.values.limits import MAX_NAME_LENGTH
from paxos_ray.system import real_time
from paxos_ray.wire.errors import InvalidArgument, IslandError, Overloaded, PaxosError

if TYPE_CHECKING:
    from paxos_ray.handles.local_answer import LocalAnswer


class Callee(NamedTuple):
    """The target of a method call.

    Attributes:
        name: The name of a step that runs this method. It is therefore stored in journals.
        actor: The encoded actor key, if the method belongs to a durable actor.
    """

    name: str
    actor: str = ""


class Method[T](Identified):
    """A method of a replicated object.

    Calling it blocks until the result arrives, for up to `timeout_s` seconds. `remote(…)` returns a
    response immediately, and `await submit(…)` does the same in a coroutine. As in Ray actor calls,
    a `ray.ObjectRef` argument is replaced with its value.

    #### Backpressure

    When too many calls are pending (see `Limits.client_bytes`), `remote` blocks, or raises
    `Overloaded` if configured to with `options`. In a thread that runs an event loop, it always
    raises rather than blocking, so use `await method.submit(…)` there.

    #### Consistency

    For a query, `options(consistency=…)` determines which writes the result must reflect:

    - `"linearizable"` (the default): all writes acknowledged to any client before the call. The
      leader serves the query.
    - `"session"`: everything this process has seen in earlier responses from objects, for both
      reads and writes. Any citizen that has caught up that far can serve the query.
    - `"eventual"`: the result may be stale. Any citizen can serve the query without waiting, even
      if there is no majority.
    """

    __slots__ = ("_client", "_delay_ms", "_key", "_method", "_object", "consistency", "patience_s")

    def __init__(self, client: Client, object: str, method: str) -> None:
        self._client = client
        self._object = object
        self._method = str.__str__(method)  # `getattr` passes a StrEnum through unchanged
        self._key: IdempotencyKey | None = None
        self._delay_ms = 0
        self.patience_s: float | None = None
        """How long a call waits for capacity, in seconds. None means forever."""
        self.consistency: Consistency = "linearizable"

    def __repr__(self) -> str:
        return f"{self._method} of {self._object!r}"

    def _identifiers(self) -> tuple[object, ...]:
        return self._object, self._method

    def _referent(self) -> tuple[object, ...]:
        return Method, *self._identifiers()  # a handle with `of` has methods of another class

    def _given_options(self) -> tuple[object, ...]:
        key = self._key and (self._key.key, self._key.ttl_ms)
        return key, self._delay_ms, self.patience_s, self.consistency

    def _callee(self) -> Callee:
        return Callee(f"{self._object}.{unqualified(self._method)}")

    @property
    def _reads(self) -> bool:
        """Whether the method is a query."""
        return False

    @with_keywords(CallOptions)
    def options(self, **options: Unpack[CallOptions]) -> Self:
        """Return a copy of this method with additional options.

        Options set earlier are kept unless you override them.

        Keyword Args:
            overload (str): What to do when too many calls are pending. `"wait"` (the default) waits
                for up to `timeout_s` seconds, and `"raise"` raises `Overloaded` immediately.
            timeout_s (Duration): Maximum time to wait for capacity or for the value of an ObjectRef
                argument, in seconds. Overrides an earlier `overload="raise"`. Pass `math.inf` to
                remove the limit.
            consistency (Consistency): For queries only: `"linearizable"` (the default), `"session"`
                or `"eventual"`. See `Method`.
            idempotency_key (str): For calls that change the object. Among all calls to the object
                with this key, from any process, one is applied and the others return its result.
            idempotency_ttl_ms (Duration): How long the island remembers the key after applying the
                call, in milliseconds. Defaults to one hour. The maximum is one week.
            delay_ms (Duration): For `send` only. How long to delay delivery, in milliseconds of log
                time.

        Raises:
            InvalidArgument: An option is invalid.

        #### Errors with idempotency keys

        A call that raises an exception does not consume its key. Reusing a key with a different
        method or different arguments raises `IdempotencyConflict`. If there is no capacity for the
        key, the call raises `IslandFull` on a stored island and `TooManyKeys` otherwise. A call
        whose effect ends with the session, such as acquiring a lock, raises `InvalidArgument`.
        """
        return self._with_call_options(options)

    def _with_call_options(self, options: CallOptions) -> Self:
        changed = copy(self)
        if (delay_ms := options.get("delay_ms")) is not None:
            changed._delay_ms = milliseconds("delay_ms", delay_ms)  # noqa: SLF001 - same class
        overload = options.get("overload")
        timeout_s = options.get("timeout_s")
        patience_s = self.options_of("wait" if overload is None else overload, timeout_s)
        ends_raising = overload == "wait" and self.patience_s == 0
        if patience_s is not None or ends_raising:
            changed.patience_s = None if patience_s == inf else patience_s
        if (consistency := options.get("consistency")) is not None:
            changed.consistency = check_consistency(consistency)
            if not self._reads:
                raise self._query_only_error("consistency")
        key = options.get("idempotency_key")
        ttl_ms = options.get("idempotency_ttl_ms")
        return changed.keyed(IdempotencyKey.checked(key, ttl_ms, self._key))

    def _query_only_error(self, option: str) -> InvalidArgument:
        """Return the error for using a query-only option on a write."""
        rule = (
            "consistency is for queries"
            if option == "consistency"
            else f"only a query has a {option}"
        )
        return InvalidArgument(f"{rule}: {self!r} goes through the log")

    @property
    def send(self) -> Send:
        """Sends the call as a message: `jobs.offer.send(job)`. See `Send`."""
        context = current_context.get()
        if type(context) is Context and context.level < Feature.DURABLE_ACTORS:
            # An old log is being replayed, and this entry must fail as it did originally.
            raise AttributeError("send needs a newer paxos_ray than some citizens run")
        return Send(self._send_message)

    def keyed(self, key: IdempotencyKey | None) -> Self:
        """Return this method with the given idempotency key, if any.

        This is for use by handles. Applications should use `options`.
        """
        if key is None:
            return self
        if self._reads:
            raise InvalidArgument(f"idempotency_key is for changes: {self!r} is a query")
        changed = copy(self)
        changed._key = key  # noqa: SLF001 - same class
        return changed

    def local_copy(self, /, *args: Any, **kwargs: Any) -> LocalAnswer[T]:
        """Return this query's result as a `LocalAnswer` that is kept up to date.

        Reading it does not call the island. This method blocks until the first result arrives. In a
        coroutine, use `await asyncio.to_thread(stock.left.local_copy, "rope")`. Invalid arguments
        raise the same errors as in a normal call.

        Args:
            *args: Positional arguments for the query.
            **kwargs: Keyword arguments for the query. `timeout_s` limits the wait for the first
                result (default: 30 seconds), unless the query has a parameter with that name.

        Raises:
            InvalidArgument: The method is not a query.
            TimedOut: The first result did not arrive in time.
            NoQuorum: The island has no majority.
            IslandShutDown: The island was shut down.
        """
        # Imported lazily, along with the log reader: imports dominate a new worker's first call.
        from paxos_ray.handles.local_answer import FIRST_ANSWER_TIMEOUT_S, LocalAnswer

        if not self._reads:
            raise self._query_only_error("local copy")
        timeout_s = self._timeout_of(kwargs)
        limit_s = FIRST_ANSWER_TIMEOUT_S if timeout_s is None else limit_of(timeout_s)
        try:
            operation, _ = self._prepare(args, kwargs, limit_s)  # copies the arguments
        except ArgumentFailed as failed:
            raise failed.error from None
        first_query, next_query = (
            self.options(consistency=consistency) for consistency in ("linearizable", "session")
        )
        try:
            first_query._send(operation, limit_s).result(limit_s)  # noqa: SLF001 - same class
        except IslandError:
            raise
        except Exception:  # noqa: BLE001 - `LocalAnswer.value` raises it
            pass
        send_query = partial(next_query._send, operation, None)  # noqa: SLF001
        return LocalAnswer(self._client, self._object, send_query, limit_s)

    def _timeout_of(self, kwargs: dict[str, Any]) -> Duration | None:
        """Pop `timeout_s` from a call's arguments, returning None if it is missing."""
        timeout_s: Duration | None = kwargs.pop("timeout_s", None)
        return timeout_s

    @staticmethod
    def options_of(overload: str, timeout_s: Duration | None) -> float | None:
        """Return the `patience_s` value for these options. Raises `InvalidArgument`."""
        if overload not in ("wait", "raise"):
            raise InvalidArgument(f"overload must be 'wait' or 'raise', not {overload!r}")
        if timeout_s is not None:
            timeout_s = seconds("timeout_s", timeout_s)
            if overload == "raise":
                raise InvalidArgument("timeout_s cannot be combined with overload='raise'")
        return 0.0 if overload == "raise" else timeout_s

    @property
    def references(self) -> References:
        """Finds and resolves ObjectRefs among the arguments."""
        return self._client.link.references

    # -- sending calls ------------------------------------------------------------------------

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        """Validate the arguments and return the operation and the feature level it requires."""
        raise NotImplementedError

    def _with_key(
        self,
        key: IdempotencyKey,
        operation: Operation,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Operation:
        """Attach an idempotency key to the operation. Raises if the arguments are invalid."""
        return key.attach_to_standard(operation, self._client)

    def _key_for(
        self, operation: Operation, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> IdempotencyKey | None:
        """Return the call's idempotency key. A step may rerun, so its calls get automatic keys."""
        if self._key is not None or (step := current_step.get()) is None:
            return self._key
        is_keyed = not self._is_query and accepts_step_key(*operation[1:])
        if not is_keyed:
            return None
        is_optional = declaration_of(operation[1]).role.is_key_optional
        key: IdempotencyKey | None = step._key_for_call(
            self._client.island_id, (self, args, kwargs), is_optional
        )
        return key

    @property
    def _target(self) -> str:
        """The object or actor that this method belongs to."""
        return f"{self._callee().actor} {self._object}"

    def _method_key(self, operation: Operation, call: object) -> IdempotencyKey | None:
        """Return an automatic key if the caller is a method, which may run again."""
        _, method, arguments = operation
        if not accepts_step_key(method, arguments) or (keys := method_keys(self._client)) is None:
            return None
        try:
            if self._is_query:
                return None
        except PaxosError:  # if reading the class fails, so does the call
            return None
        role = declaration_of(method).role
        entry = arguments[0] if role.is_per_key and arguments and type(arguments[0]) is str else ""
        flags = IS_OVERWRITE if role.is_repeatable else 0
        flags |= DELETES if role.is_repeatable and role.is_cleanup else 0
        key: IdempotencyKey | None = keys.key_for(self._target, method, call, flags, entry)
        return key

    def _keyed_call(
        self, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[Operation, int, IdempotencyKey | None]:
        """Return a call's operation, the feature level that it requires, and its key, if any."""
        operation, level = self._operation(args, kwargs)
        key = self._key_for(operation, args, kwargs)
        if key is None and current_context.get() is not None:
            key = self._method_key(operation, (args, kwargs))
        elif key is self._key and key and (handled := sys.exception()):
            if (keys := method_keys(self._client)) is not None:
                keys.note_cleanup(self._target, handled)
        if key is not None:
            operation = self._with_key(key, operation, args, kwargs)
        elif repeats or task_origin.get():
            self._warn_of_repeat(operation)
        return operation, level, key

    def _send_with(
        self, key: IdempotencyKey | None, operation: Operation, patience_s: float | None
    ) -> Response[T]:
        """Send an operation, and report its response to its automatic key."""
        if key is None or key.on_sent is None:
            return self._send(operation, patience_s)
        response = None
        try:
            response = key.refusal or self._send(operation, patience_s)
        finally:
            key.on_sent(response)
        return response

    def _warn_of_repeat(self, operation: Operation) -> None:
        """Warn if a call without an idempotency key may be a duplicate."""
        _, method, arguments = operation
        is_doubled = accepts_step_key(method, arguments) and is_unsafe_to_repeat(method)
        if is_doubled and is_repeating(self._client):
            with suppress(PaxosError):  # if reading the class fails, so does the call
                if not self._is_query:
                    warn_of_repeat(self._client, self._callee().name)

    def _refuse_own_actor(self) -> None:
        """Raise `CircularCall` if a step's Ray task would wait forever for this method."""

    @property
    def _is_query(self) -> bool:
        return self._reads

    def _send(self, operation: Operation, patience_s: float | None) -> Response[T]:
        if self._reads:
            return self._client.read(operation, patience_s, self.consistency)
        call = GrantCall(self._client, operation) if affects_grant(self._method) else None
        try:
            response: Response[T] = self._client.write(operation, patience_s)
        except BaseException:  # it was rejected, or cancelled while it waited for capacity
            if call is not None:
                call.abandon()
            raise
        if call is not None:
            call.follow(response)
        if is_followed(self._method):
            note_call(self._client, operation, response)
        return response

    async def _send_async(self, operation: Operation) -> Response[T]:
        if self._reads:
            return await self._client.read_async(operation, self.patience_s, self.consistency)
        call = GrantCall(self._client, operation) if affects_grant(self._method) else None
        try:
            response: Response[T] = await self._client.write_async(operation, self.patience_s)
        except BaseException:  # it was rejected, or cancelled while it waited for capacity
            if call is not None:
                call.abandon()
            raise
        if call is not None:
            call.follow(response)
        if is_followed(self._method):
            note_call(self._client, operation, response)
        return response

    def _send_message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Response[Any]:
        if self._reads:
            raise InvalidArgument(f"a message has no result, and {self!r} is a query")
        if lenders and (variables := lent_variables(self._client)) is not None:
            return variables.run(Method._send_message, self, args, kwargs)
        context = sending_context(self._client)
        if type(context) is not Context:  # a replicated method cannot call the island or Ray
            self._check_message(args, kwargs)
            if self.references.among(args, kwargs):
                try:
                    args, kwargs = self.references.resolved(args, kwargs, self.patience_s or None)
                except ArgumentFailed as failed:
                    raise failed.error from None
        operation, _ = self._operation(args, kwargs)
        if needs_session(*operation[1:]):
            raise InvalidArgument(
                f"{self._method} of {self._object!r} cannot be sent: it needs the caller's "
                "session, and a message has none. Call it instead"
            )
        # The pickle of a replicated method's arguments may differ between citizens.
        size = result_size((args, kwargs)) if type(context) is Context else weigh(operation)
        if max(size, len(operation[0])) > MAX_NAME_LENGTH and type(context) is not Context:
            check_sizes(operation, size)
        if context is None and self._key is None and task_origin.get():
            self._warn_of_repeat(operation)
        if (key := self._key_for(operation, args, kwargs)) is not None:
            operation = self._with_key(key, operation, args, kwargs)
        if context is None:
            posted = None
            try:
                posted = (None if key is None else key.refusal) or self._post(operation, size)
            finally:
                if key is not None and key.on_sent is not None:
                    key.on_sent(posted)
            return posted
        message = self._message(operation, size)
        if type(context) is Context:
            send_from_replicated(context, message)
        else:
            context._add_message(message._replace(call=(self, args, kwargs)))
        response: Response[None] = Response()
        response.set_result(None)
        return response

    def _check_message(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        """Raise an error for problems with a message that `_operation` does not detect."""

    def _message(self, operation: Operation, size: int) -> Message:
        """Build the message that a method sends for this operation."""
        return Message(self._client.island_id, "", operation, self._delay_ms, size)

    def _post(self, operation: Operation, size: int) -> Response[Any]:
        """Send this operation as a message from a program."""
        post = REGISTRY, "messages.post", (*operation, self._delay_ms, size)
        return self._client.write(post, self.patience_s)

    def _refuse_delay(self) -> InvalidArgument:
        return InvalidArgument(f"delay_ms is for messages: use send instead of calling {self!r}")

    def _remote(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Response[T]:
        if lenders and (variables := lent_variables(self._client)) is not None:
            return variables.run(self._remote, args, kwargs)
        try:
            operation, key = self._prepare(args, kwargs, self.patience_s or None)
        except ArgumentFailed as failed:
            return Response.failed(failed.error)
        if key is None:
            return self._send(operation, self.patience_s)
        return self._send_with(key, operation, self.patience_s)

    def _prepare(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], limit_s: float | None
    ) -> tuple[Operation, IdempotencyKey | None]:
        """Build the operation to send for these arguments, and return it with its key.

        Waits up to `limit_s` seconds to resolve ObjectRefs. Raises `ArgumentFailed`, or an error
        for invalid arguments.
        """
        if self._delay_ms:
            raise self._refuse_delay()
        references = self.references
        if references.among(args, kwargs):
            args, kwargs = references.resolved(args, kwargs, limit_s)
        operation, level, key = self._keyed_call(args, kwargs)
        if level > OLDEST_SERVED:
            patience_s = self.patience_s if limit_s is None else limit_s
            feature_level.require(self._client, level, patience_s, is_brief=True)
        return operation, key

    async def _submit(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Response[T]:
        if lenders and (variables := lent_variables(self._client)) is not None:
            return await asyncio.create_task(self._submit(args, kwargs), context=variables)
        if self._delay_ms:
            raise self._refuse_delay()
        references = self.references
        if references.among(args, kwargs):
            try:
                limit_s = self.patience_s or None
                args, kwargs = await references.resolved_async(args, kwargs, limit_s)
            except ArgumentFailed as failed:
                return Response.failed(failed.error)
        operation, level, key = self._keyed_call(args, kwargs)
        if level > OLDEST_SERVED:
            await feature_level.require_async(self._client, level)
        if key is None or key.on_sent is None:
            return await self._send_async(operation)
        response = None
        try:
            response = key.refusal or await self._send_async(operation)
        finally:
            key.on_sent(response)
        return response

    def _wait(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], timeout_s: Duration | None = None
    ) -> T:
        """Make the call and return its result, waiting up to `timeout_s` seconds in total.

        Raises `TimedOut`, the call's own error, or any error that `remote` raises.
        """
        if lenders and (variables := lent_variables(self._client)) is not None:
            return variables.run(self._wait, args, kwargs, timeout_s)
        limit_s = limit_of(timeout_s)
        if limit_s is None:
            if task_origin.get():
                self._refuse_own_actor()
            return self._remote(args, kwargs).result()
        began = real_time.monotonic()
        try:
            operation, key = self._prepare(args, kwargs, limit_s)
        except ArgumentFailed as failed:
            raise failed.error from None
        left_s = max(0.0, limit_s - (real_time.monotonic() - began))
        patience_s = left_s if self.patience_s is None else min(left_s, self.patience_s)
        try:
            response = self._send_with(key, operation, patience_s)
        except Overloaded as error:
            if real_time.monotonic() - began < limit_s:  # the timeout was not the cause
                raise
            raise timed_out(f"the call was not made within {limit_s:g} s: {error}") from None
        return response.result_within(limit_s, real_time.monotonic() - began)
