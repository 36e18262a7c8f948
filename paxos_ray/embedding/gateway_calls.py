"""The calls that a gateway serves, versioned by `lines.gateway_protocol.VERSION`.

A gateway serves `ATTACH`, `CALL` and `GROUP_STAGE`, as a worker does. See `command_calls`. Since
its island may have several citizens, the `host` of a `Request` can also name a citizen.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

RELAY_METHODS: Final = frozenset({"open", "write", "read"})

COORDINATOR_QUERIES: Final = frozenset({"progress", "survey", "holders"})

CITIZEN_METHODS: Final = frozenset({"look", "watch", "extract", "has_value", "read_piece"})
"""The methods whose `Request.host` is the ID of a citizen."""

KEEP_PIECE: Final = "keep_piece"
"""Takes the arguments of `ValueStores.keep`, and returns each citizen's result and error by ID."""

LISTS: Final = frozenset({"roster", "citizens", "voters"})
"""Methods without arguments that return the result of the same method of `Link` or `ValueStores`.

A roster is sent as a plain tuple.
"""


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
