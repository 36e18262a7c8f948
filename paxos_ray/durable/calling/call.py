"""The caller's record of an unfinished call or message to a durable actor."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.durable.data.pieces import Transfer
from paxos_ray.durable.data.protocol import Keyed, Origin
from paxos_ray.machines.operations import Operation


@dataclass(slots=True, eq=False)
class Call:
    """A call, which is sent to a host, or a message, which is sent to the store."""

    key: str  # the actor's encoded key
    method: str
    payload: bytes
    response: Response[Any]
    keyed: Keyed | None = None  # the idempotency key
    origin: Origin | None = None  # set if another actor's method makes the call
    operation: Operation | None = None
    """The operation that posts a message. None for a call."""
    is_concurrent: bool = False
    """Whether this is exempt from the ordering between calls and messages.

    Messages do not wait for a concurrent call, and a concurrent message does not wait for calls. A
    call also becomes concurrent once it has a placeholder.
    """
    is_kept: bool = False  # the store has a copy of the call: rule "kept calls"
    lost_hosts: int = 0  # how many hosts were lost while the call was pending on them
    on_finished: Callable[[], None] | None = None
    on_duplicate: Callable[[], None] | None = None
    """Called before the response is set if the store added no message for `operation`."""
    is_uploaded: bool = False  # a host has asked for the last piece of its large arguments
    download: Transfer | None = None  # its large reply
