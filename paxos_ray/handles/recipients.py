"""Rejects a message before it is sent if no deployed code could handle it.

A sender caches the methods of each recipient's class, so a valid message does not cost a read.
Before rejecting a message, the sender queries the island again, since the code may have changed. If
the island cannot describe the recipient, the message is sent.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.feature_level import MAX_LOOP_BLOCK_S
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.machines.classes.call_shapes import mismatch
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import InvalidArguments, UnknownMethod
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import InvalidArgument, PaxosError

READ_TIMEOUT_S: Final = 2.0
"""How long a sender waits to fetch a recipient's methods."""

UNCHECKED_S: Final = 10.0
"""How long to skip the check after the island failed to describe a recipient."""

GENERATOR_ADVICE: Final = "is a generator, so its body would never run: return a list instead"

_Call = tuple[str, int, tuple[str, ...]]  # the arguments of `Recipient.refusal`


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
    """Raise the error from `Recipient.refusal`, if any.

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
