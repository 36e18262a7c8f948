"""How a gateway's protocol differs from a worker's, versioned by `lines.gateway_protocol.VERSION`.

A gateway serves `ATTACH`, `CALL` and `GROUP_STAGE`, as a worker does. See `command_calls`. Since
its island may have several citizens, the `host` of a `Request` can also name a citizen.
`wire.calls` says which calls it forwards.
"""

from __future__ import annotations

from typing import Any, NamedTuple


class GatewayWelcome(NamedTuple):
    """A gateway's response to `ATTACH`. It is sent as a dict, so later releases can add fields."""

    root: str
    has_secret: bool
    """Whether the secret is also the island's, rather than only the gateway's."""
    python: str
    """The Python version that runs the island's actors, such as `3.12`."""
    history: tuple[str, ...] = ()
    """See `ClientWelcome`, also for the next field."""
    follows_stop: bool = False
    worker_pid: int = 0
    worker_command: str = ""

    @classmethod
    def parse(cls, fields: dict[str, Any]) -> GatewayWelcome:
        """Read a welcome, ignoring the fields of later releases."""
        return cls(**{name: fields[name] for name in cls._fields if name in fields})
