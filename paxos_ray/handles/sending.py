"""Implements `method.send(…)`, which sends a call as a message from a program or a method."""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.home import IslandId
from paxos_ray.client.response import Response
from paxos_ray.handles.idempotency import current_step
from paxos_ray.machines.classes.call_shapes import mismatch
from paxos_ray.machines.context import THREAD_ADVICE, Context, Reading, current_context
from paxos_ray.machines.errors import InvalidArguments, NoContext, TooManyMessages, UnknownMethod
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, PaxosError

Call = tuple[Any, tuple[Any, ...], dict[str, Any]]
"""A handle method and its arguments."""

READ_TIMEOUT_S: Final = 2.0
"""How long a sender waits to fetch a recipient's methods."""

UNCHECKED_S: Final = 10.0
"""How long to skip the check after the island failed to describe a recipient."""

GENERATOR_ADVICE: Final = "is a generator, so its body would never run: return a list instead"

_Call = tuple[str, int, tuple[str, ...]]  # the arguments of `Recipient.refusal`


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


class Recipient(NamedTuple):
    """A class name and each public method's plain `CallShape`, or None if it is unknown."""

    class_name: str
    methods: Mapping[str, Fields | None]

    def refusal(self, method: str, count: int, keywords: tuple[str, ...]) -> PaxosError | None:
        """Return the error for a message, if any. `count` is its number of positional arguments."""
        if method not in self.methods:
            listed = ", ".join(name for name in self.methods if not name.startswith("<"))
            return UnknownMethod(f"{self.class_name} has no public method {method!r}, but {listed}")
        if (shape := self.methods[method]) is None:
            return None
        parameters, is_generator = shape
        if is_generator:
            return InvalidArgument(f"{self.class_name}.{method} {GENERATOR_ADVICE}")
        why = mismatch(parameters, count, keywords)
        return InvalidArguments(f"a message for {self.class_name}.{method}: {why}") if why else None


def check_message(
    client: Client,
    key: str,
    read: Callable[[float], Recipient | None],
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    patience_s: float | None,
) -> None:
    """Reject a message if no deployed code could handle it. See `Recipient.refusal`.

    A sender caches the methods of each recipient's class, so a valid message does not cost a read.
    Before rejecting a message, the sender queries the island again, since the code may have
    changed. If the island cannot describe the recipient, the message is sent.

    The client caches the recipient under `key`. `read` fetches it from the island, given a timeout
    in seconds.
    """
    call = method, len(args), tuple(kwargs)
    if _can_skip_lookup(client, key, call):
        return
    if in_event_loop() and current_context.get() is None:  # a turn has its loop to itself
        patience_s = 0.0
    try:
        recipient = read(_limit_s(patience_s))
    except PaxosError:  # the recipient is not deployed yet, or the island is unavailable
        recipient = None
    _cache_and_check(client, key, recipient, call)


async def check_message_async(
    client: Client,
    key: str,
    read: Callable[[float], Awaitable[Recipient | None]],
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    patience_s: float | None,
) -> None:
    """Async version of `check_message`."""
    call = method, len(args), tuple(kwargs)
    if _can_skip_lookup(client, key, call):
        return
    try:
        recipient = await read(_limit_s(patience_s))
    except PaxosError:
        recipient = None
    _cache_and_check(client, key, recipient, call)


def _limit_s(patience_s: float | None) -> float:
    limit_s = READ_TIMEOUT_S if patience_s is None else min(patience_s, READ_TIMEOUT_S)
    return max(limit_s, MAX_LOOP_BLOCK_S)


def _can_skip_lookup(client: Client, key: str, call: _Call) -> bool:
    """Return whether a message can be sent without querying the island."""
    known = client.recipients.get(key)
    if isinstance(known, Recipient):
        return known.refusal(*call) is None
    return isinstance(known, Deadline) and not known.expired


def _cache_and_check(client: Client, key: str, recipient: Recipient | None, call: _Call) -> None:
    """Cache the island's response, and raise an error if the message is invalid."""
    client.recipients[key] = recipient or Deadline(UNCHECKED_S)
    if recipient and (error := recipient.refusal(*call)):
        raise error
