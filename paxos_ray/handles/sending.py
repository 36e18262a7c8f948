"""`method.send(…)`: a call as a message, from a program or from a method."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.handles.idempotency import current_step
from paxos_ray.machines.context import THREAD_ADVICE, Context, Reading, current_context
from paxos_ray.machines.errors import NoContext, TooManyMessages
from paxos_ray.machines.operations import Operation

Call = tuple[Any, tuple[Any, ...], dict[str, Any]]
"""A method of a handle, and its arguments."""


class Message(NamedTuple):
    """A message that a method sends. `store` is the name of its actors, or empty if it is for an
    object; `island` is that of its handle. The rest is as for `IslandServices.send`."""

    island: str
    store: str
    operation: Operation
    delay_ms: int
    size: int
    call: Call | None = None  # by which the replay of a workflow knows it


class Send:
    """Sends a call as a message: it is stored in the log and applied exactly once, even if the
    sender dies, but the sender gets no result. A message whose method raises is tried again, and is
    dead after its last attempt.

    In a program, `send(…)` returns when the message is in the log. In a method of a durable actor
    or a replicated class it returns at once, and the message is sent if the method succeeds. A
    replicated class sends only within its own island, so passing it another island's handle logs a
    warning.

    Raises `TooManyMessages`; `InvalidArgument` for a query or a generator; `UnknownMethod` or
    `InvalidArguments` if the deployed code could not handle the message; `NoContext` in a host's
    thread that is not part of a turn; and the errors of `remote`."""

    __slots__ = ("_send",)

    def __init__(self, send: Callable[[tuple[Any, ...], dict[str, Any]], Response[Any]]) -> None:
        self._send = send

    def __call__(self, /, *args: Any, **kwargs: Any) -> None:
        """Send the message."""
        self._send(args, kwargs).result()

    def remote(self, /, *args: Any, **kwargs: Any) -> Response[None]:
        """Send the message without waiting. The response says when it is in the log."""
        return self._send(args, kwargs)


def sending_context(client: Client) -> Any:
    """The context with whose commit a message leaves; None if it leaves at once, as from a program
    or a step. Raises `NoContext`."""
    context = current_context.get()
    if type(context) is Reading:
        raise NoContext("a query cannot send messages")
    if context is None and client.is_in_host:
        raise outside_of_turn()
    return None if context is current_step.get() else context


def send_with_turn(client: Client, message: Message) -> bool:
    """Add a message to the turn of a durable actor, if one is running. Returns whether it is."""
    context = sending_context(client)
    if context is None or type(context) is Context:
        return False
    context._add_message(message)
    return True


def send_from_replicated(context: Context, message: Message) -> None:
    """Add a message to the call of a replicated object. It stays on that object's island."""
    if context.orders is None:
        raise NoContext("only methods of deployed objects can send messages")
    if message.store in context.full:
        raise too_many_messages(message.store)
    context.orders.send(message.operation, message.delay_ms, message.size)


def outside_of_turn() -> NoContext:
    """The error for a message from a host that would not be part of a commit. It is logged,
    too, since a pool of threads keeps errors to itself."""
    error = NoContext(
        "the message was not sent: this thread is not part of a turn, so the message would leave "
        f"even if the method failed or ran again. {THREAD_ADVICE}"
    )
    logging.getLogger("paxos_ray").warning("%s", error)
    return error


def too_many_messages(store: str) -> TooManyMessages:
    """The error for a method that sends to a full store. Its text can be part of the state."""
    whose = f"the actors {store!r}" if store else "the island's objects"
    return TooManyMessages(f"the message was not sent: {whose} have too many waiting")
