"""How a gateway's protocol differs from a worker's, versioned by `lines.gateway_protocol.VERSION`.

A gateway serves `ATTACH`, `CALL` and `GROUP_STAGE`, as a worker does. See `command_calls`. Since
its island may have several citizens, the `host` of a `Request` can also name a citizen.
`wire.calls` says which calls it forwards.
"""

from typing import Any, NamedTuple

from paxos_ray.embedding.command_calls import Request
from paxos_ray.wire import calls

STAGE = "stage"
"""Keeps its argument for the connection's next `WRITE_STAGED`. Added in version 2."""

WRITE_STAGED = "write_staged"
"""Writes an entry whose body is this argument followed by the staged bytes."""


def lane_of(request: Request) -> tuple[str, str | None] | None:
    """Return the lane in which a request and its response keep their order. See
    `lines.gateway_protocol`.

    A write has none. It is sent immediately, and its response waits for no other.
    """
    return None if request.method == calls.write.name else (request.method, request.host)


class GatewayWelcome(NamedTuple):
    """A gateway's response to `ATTACH`. It is sent as a dict, so later releases can add fields."""

    root: str
    has_secret: bool
    """Whether the secret is also the island's, rather than only the gateway's."""
    python: str
    """The Python version that runs the island's actors, such as `3.14`."""
    history: tuple[str, ...] = ()
    """See `ClientWelcome`, also for the next field."""
    follows_stop: bool = False
    worker_pid: int = 0
    worker_command: str = ""
    ray_session: str = ""
    """The unique name of the running Ray cluster, for an island on Ray. Added in 0.18."""

    @classmethod
    def parse(cls, fields: dict[str, Any]) -> GatewayWelcome:
        """Read a welcome, ignoring the fields of later releases."""
        return cls(**{name: fields[name] for name in cls._fields if name in fields})
