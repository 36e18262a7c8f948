"""Implements `method.send(…)`, which sends a call as a message from a program or a method."""

import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.handles.idempotency import current_step
from paxos_ray.machines.context import THREAD_ADVICE, Context, Reading, current_context
from paxos_ray.machines.errors import NoContext, TooManyMessages
from paxos_ray.machines.operations import Operation

Call = tuple[Any, tuple[Any, ...], dict[str, Any]]
"""A handle method and its arguments."""


class Message(NamedTuple):
    """A message sent by a method.

    `store` is the name of the recipient's actor group, or empty if the recipient is an object.
    `island` is the handle's island. For the other fields, see `IslandServices.send`.
    """

    island: IslandId
    store: str
    operation: Operation
    delay_ms: int
    size: int
    call: Call | None = None  # identifies the message during workflow replay


class Send:
    """Sends a call as a message.

    The message is stored in the log and applied exactly once, even if the sender dies, but the
    sender does not receive a result. If the method raises an exception, the message is retried. It
    becomes a dead letter after its last attempt.

    In a program, `send(…)` returns once the message is in the log. In a method of a durable actor
    or a replicated class, it returns immediately, and the message is sent if the method succeeds. A
    replicated class can send only within its own island, so passing it another island's handle
    raises `InvalidArguments`.

    Sending can also raise the same errors as `remote`.

    Raises:
        TooManyMessages: A limit on messages has been reached.
        InvalidArgument: The method is a query or a generator.
        UnknownMethod: The deployed code has no such method.
        InvalidArguments: The arguments do not match the deployed method.
        NoContext: The caller is a host thread that is not part of a turn.
    """

    __slots__ = ("_send",)

    def __init__(self, send: Callable[[tuple[Any, ...], dict[str, Any]], Response[Any]]) -> None:
        self._send = send

    def __call__(self, /, *args: Any, **kwargs: Any) -> None:
        """Send the message."""
        self._send(args, kwargs).result()

    def remote(self, /, *args: Any, **kwargs: Any) -> Response[None]:
        """Send the message without waiting. The response completes once it is in the log."""
        return self._send(args, kwargs)


def sending_context(client: Client) -> Any:
    """Return the context whose commit will send a message.

    Returns None if messages are sent immediately, as in a program or a step. Raises `NoContext`.
    """
    context = current_context.get()
    if type(context) is Reading:
        raise NoContext("a query cannot send messages")
    if context is None and client.is_in_host:
        raise outside_of_turn()
    return None if context is current_step.get() else context


def send_with_turn(client: Client, message: Message) -> bool:
    """Add a message to the current durable actor turn and return whether there is one."""
    context = sending_context(client)
    if context is None or type(context) is Context:
        return False
    context._add_message(message)
    return True


def send_from_replicated(context: Context, message: Message) -> None:
    """Add a message to a replicated object's call. The message stays on that object's island."""
    if context.orders is None:
        raise NoContext("only methods of deployed objects can send messages")
    if message.store in context.full:
        raise too_many_messages(message.store)
    context.orders.send(message.operation, message.delay_ms, message.size)


def outside_of_turn() -> NoContext:
    """Return the error for a message from a host that would not be part of a commit.

    The error is also logged, because thread pools swallow exceptions.
    """
    error = NoContext(
        "the message was not sent: this thread is not part of a turn, so the message would be "
        f"sent even if the method failed or ran again. {THREAD_ADVICE}"
    )
    logging.getLogger("paxos_ray").warning("%s", error)
    return error


def too_many_messages(store: str) -> TooManyMessages:
    """Return the error for sending to a full store. Its text can become replicated state."""
    whose = f"the actors {store!r}" if store else "the island's objects"
    return TooManyMessages(f"the message was not sent: {whose} have too many waiting")
