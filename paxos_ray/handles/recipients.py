"""Refuses a message that no deployed code could handle, before it is sent.

A sender remembers the methods of each recipient's class, so a correct message costs no read. A
message is only refused after the island was asked again, since the code may have changed. If the
island cannot tell, the message is sent.
"""

from __future__ import annotations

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
"""How long a sender waits for the methods of a recipient."""

UNCHECKED_S: Final = 10.0
"""If the island could not tell them, it is not asked again for this time."""

GENERATOR_ADVICE: Final = "is a generator, so its body would never run: return a list instead"

_Call = tuple[str, int, tuple[str, ...]]  # the arguments of `Recipient.refusal`


class Recipient(NamedTuple):
    """A class, and the plain `CallShape` of each public method; None if that is not known."""

    class_name: str
    methods: Mapping[str, Fields | None]

    def refusal(self, method: str, count: int, keywords: tuple[str, ...]) -> PaxosError | None:
        """The error for a message with `count` positional arguments and these keywords, if any."""
        if method not in self.methods:
            listed = ", ".join(self.methods)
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
    """Raises the `Recipient.refusal`, if there is one. The client remembers the recipient under
    `key`. `read` asks the island for it, within a number of seconds."""
    call = method, len(args), tuple(kwargs)
    if _passes(client, key, call):
        return
    if in_event_loop() and current_context.get() is None:  # the loop of a turn serves nobody else
        patience_s = 0.0
    try:
        recipient = read(_limit_s(patience_s))
    except PaxosError:  # it is not deployed yet, or the island is away
        recipient = None
    _check_with(client, key, recipient, call)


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
    if _passes(client, key, call):
        return
    try:
        recipient = await read(_limit_s(patience_s))
    except PaxosError:
        recipient = None
    _check_with(client, key, recipient, call)


def _limit_s(patience_s: float | None) -> float:
    limit_s = READ_TIMEOUT_S if patience_s is None else min(patience_s, READ_TIMEOUT_S)
    return max(limit_s, MAX_LOOP_BLOCK_S)


def _passes(client: Client, key: str, call: _Call) -> bool:
    """Whether a message can be sent without asking the island."""
    known = client.recipients.get(key)
    if isinstance(known, Recipient):
        return known.refusal(*call) is None
    return isinstance(known, Deadline) and not known.expired


def _check_with(client: Client, key: str, recipient: Recipient | None, call: _Call) -> None:
    """Remember the island's answer, and raise its refusal."""
    client.recipients[key] = recipient or Deadline(UNCHECKED_S)
    if recipient and (error := recipient.refusal(*call)):
        raise error
