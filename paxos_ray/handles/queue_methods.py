"""Queue handle methods that do more than forward their arguments.

Item IDs, tickets and request numbers all start at 1, and programs rely on that. Tickets and request
numbers therefore have their own types. IDs are plain integers because programs store them.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, Self, overload

from paxos_ray.client.encodable import check_sizes
from paxos_ray.client.flow_control import weigh
from paxos_ray.client.response import Response
from paxos_ray.handles.deliveries import Taken, block_of, reason_of
from paxos_ray.handles.idempotency import IdempotencyKey
from paxos_ray.handles.standard import (
    ChangeMethod,
    MachineMethod,
    QueryMethod,
    StandardCall,
    StandardObject,
)
from paxos_ray.handles.typed import Convert, DecodedResponse, UnreadableValue, convert_values
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, TooLarge
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.queue import KEPT_FROM
from paxos_ray.machines.standard.queue_items import TAKEN
from paxos_ray.released_names import serve_names
from paxos_ray.wire.errors import InvalidArgument


class Ticket(int):
    """A number that identifies a wait for an item, and later the item's delivery."""

    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return int, (int(self),)  # a ticket is useless to another session


class RequestNumber(Ticket):
    """A number that identifies a request for a result."""

    __slots__ = ()


class QueueMethod[**P, R](MachineMethod[P, R]):
    """A method that converts its arguments with `operation`, and its result with `decoder`."""

    @overload
    def __get__(self, handle: None, owner: type) -> Self: ...

    @overload
    def __get__(self, handle: StandardObject, owner: type) -> StandardCall[P, R]: ...

    def __get__(self, handle: StandardObject | None, owner: type) -> Self | StandardCall[P, R]:
        return self if handle is None else _QueueCall(handle, self)

    def operation(self, queue: StandardObject, args: tuple[Any, ...]) -> tuple[Operation, int]:
        """See `Method._operation`. An `id` argument must not be a ticket."""
        is_ticket = args and (isinstance(args[0], Ticket) or _is_request(args[0]))
        if is_ticket and "id" in self.__signature__.parameters:
            raise InvalidArguments(
                f"{self.name}: {args[0]} is a ticket, a delivery or the number of a request, not "
                "the id of an item. Pass what `put` returned, `job.id`, or the id in `outcome(…)`"
            )
        return _encode_operation(queue, self, args)

    def decoder(self, queue: StandardObject) -> Convert | None:
        """Return the function that converts the result, or None if no conversion is needed."""
        if queue._value_type is None or not self.has_values:  # noqa: SLF001 - part of the handle
            return None
        returns = self.__signature__.return_annotation
        return partial(convert_values, returns, convert=partial(_decode_value, queue))


class QueueChange[**P, R](QueueMethod[P, R], ChangeMethod[P, R]):
    """A `QueueMethod` that changes the queue."""


class QueueQuery[**P, R](QueueMethod[P, R], QueryMethod[P, R]):
    """A read-only `QueueMethod`."""


class DeliveryMethod[**P, R](QueueChange[P, R]):
    """A method that ends or renews a delivery.

    It also accepts the result of `take`, and notifies the `with queue.taking()` block that holds
    the item.
    """

    if TYPE_CHECKING:  # here, `P` has only the parameters after the delivery

        def __init__[M](self, function: Callable[Concatenate[M, Context, int, P], R]) -> None: ...

        def __get__(  # type: ignore[override]
            self, handle: StandardObject, owner: type
        ) -> StandardCall[Concatenate[int | Taken[Any], P], R]: ...

    def operation(self, queue: StandardObject, args: tuple[Any, ...]) -> tuple[Operation, int]:
        """See `QueueMethod.operation`."""
        if args and isinstance(args[0], Taken):
            args = args[0].delivery, *args[1:]
        block = block_of(queue.client, queue.name, args[0]) if args else None
        try:
            operation = super().operation(queue, args)
            if block is not None:  # a call that the client then refuses would not settle it
                check_sizes(operation[0], weigh(operation[0]))
        except (InvalidArguments, TooLarge) as error:
            if block is not None and self.name == "answer":
                block.refused_answer = reason_of(error)
            raise
        if block is not None and self.name != "renew":
            block.settled = True
        return operation


class TakeMethod[**P, R](QueueChange[P, R]):
    """A method that returns `(taken, ticket, item)`."""

    def decoder(self, queue: StandardObject) -> Convert:
        """See `QueueMethod.decoder`."""

        def decode(result: tuple[bool, int | None, Any]) -> tuple[Any, ...]:
            taken, number, item = result
            return taken, number and Ticket(number), item and _decode_item(queue, item)

        return decode


class TicketsQuery[**P, R](QueueQuery[P, R]):
    """A query whose result rows start with a ticket."""

    def decoder(self, queue: StandardObject) -> Convert:
        """See `QueueMethod.decoder`."""
        return lambda rows: [(Ticket(number), *rest) for number, *rest in rows]


class StateQuery[**P, R](QueueQuery[P, R]):
    """`Queue.state`."""

    def decoder(self, queue: StandardObject) -> Convert:
        """See `QueueMethod.decoder`."""
        return lambda state: (TAKEN, _decode_item(queue, state[1])) if state[0] == TAKEN else state


class CancelMethod[**P, R](QueueChange[P, R]):
    """`Queue.cancel`. For a plain integer, the island first checks that it is not an item ID."""

    def __set_name__(self, owner: type[StandardObject], name: str) -> None:
        super().__set_name__(owner, name)
        self._checking_cancel: MachineMethod[Any, Any] = vars(owner)["_cancel_unless_id"]

    def operation(self, queue: StandardObject, args: tuple[Any, ...]) -> tuple[Operation, int]:
        """See `QueueMethod.operation`."""
        operation = super().operation(queue, args)
        if _is_request(args[0]):
            raise InvalidArguments(
                f"cancel: {args[0]} is the number of a request. To delete its item, pass the id in "
                "`outcome(…)` to `remove`; to give up its result, call collect(…, give_up=True)"
            )
        if isinstance(args[0], Ticket):
            return operation
        return _encode_operation(queue, self._checking_cancel, args)


class RequestMethod[**P, R](QueueChange[P, R]):
    """`Queue.request`. Without `keep_ms`, the request belongs to the caller's session."""

    def __set_name__(self, owner: type[StandardObject], name: str) -> None:
        super().__set_name__(owner, name)
        self.name = name
        self._unkept: MachineMethod[Any, Any] = vars(owner)["_request_unkept"]

    def operation(self, queue: StandardObject, args: tuple[Any, ...]) -> tuple[Operation, int]:
        """See `QueueMethod.operation`."""
        if len(args) < 4 or (len(args) == 4 and args[3] is None):
            return _encode_operation(queue, self._unkept, args[:3])
        return super().operation(queue, args)

    def decoder(self, queue: StandardObject) -> Convert:
        """See `QueueMethod.decoder`."""
        return RequestNumber


class _QueueCall[**P, R](StandardCall[P, R]):
    """A `QueueMethod` bound to a handle."""

    __slots__ = ("_queue", "_queue_method")

    def __init__(self, queue: StandardObject, method: QueueMethod[P, R]) -> None:
        super().__init__(queue.client, queue.name, method)
        self._queue, self._queue_method = queue, method

    def _operation(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Operation, int]:
        return self._queue_method.operation(
            self._queue, self._machine_method.in_order(args, kwargs)
        )

    def _with_key(self, key: IdempotencyKey, operation: Operation, *arguments: Any) -> Operation:
        if operation[1] == "queue.request":
            raise InvalidArgument(
                "a request without keep_ms belongs to this process's session, so a retry in "
                "another process would not get the result: pass keep_ms, too"
            )
        return super()._with_key(key, operation, *arguments)

    def _send(self, *arguments: Any) -> Response[R]:
        return self._decoded(super()._send(*arguments))

    async def _send_async(self, *arguments: Any) -> Response[R]:
        return self._decoded(await super()._send_async(*arguments))

    def _decoded(self, response: Response[R]) -> Response[R]:
        decode = self._queue_method.decoder(self._queue)
        return response if decode is None else DecodedResponse(response, decode)


def _encode_operation(
    queue: StandardObject, method: MachineMethod[Any, Any], args: tuple[Any, ...]
) -> tuple[Operation, int]:
    """Build the operation for a call to `method`, with its values encoded."""
    value_type = queue._value_type  # noqa: SLF001 - this module is part of the handle
    if value_type is not None and method.has_values:
        _, args, _ = method.encode(value_type, args)
    return StandardCall(queue.client, queue.name, method)._operation(args, {})  # noqa: SLF001


def _is_request(number: object) -> bool:
    return isinstance(number, RequestNumber) or (type(number) is int and number > KEPT_FROM)


def _decode_item(queue: StandardObject, item: tuple[Any, ...]) -> tuple[Any, ...]:
    id, stored, *rest = item
    return id, _decode_value(queue, stored), *rest


def _decode_value(queue: StandardObject, stored: Any) -> Any:
    """Decode a stored value, or return the error if the value is invalid.

    Raising the error would hide the ID and the delivery, which the caller needs to deal with the
    item.
    """
    try:
        return queue._decode(stored)  # noqa: SLF001 - this module is part of the handle
    except UnreadableValue as error:
        return error


serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
