"""A call or a message to a durable actor, as its caller keeps it until it has finished."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import Keyed, Origin
from paxos_ray.machines.operations import Operation


@dataclass(slots=True, eq=False)
class Call:
    """A call, which goes to a host; or a message, which goes to the store."""

    key: str  # the encoded key of the actor
    method: str
    payload: bytes
    response: Response[Any]
    keyed: Keyed | None = None  # its idempotency key
    origin: Origin | None = None  # set if another actor's method makes it
    operation: Operation | None = None
    """The operation that posts a message. A call has none."""
    is_concurrent: bool = False
    """Whether it keeps no order with those of the other kind: no message waits for such a call, and
    such a message waits for no call. A call also becomes so once it has a placeholder."""
    is_kept: bool = False  # the store has a copy of the call: rule "kept calls"
    lost_hosts: int = 0  # how many hosts were lost while they had it
    on_finished: Callable[[], None] | None = None
    on_duplicate: Callable[[], None] | None = None
    """Called before the response is set, if the store has added no message for the `operation`."""
