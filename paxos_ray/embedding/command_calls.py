"""The calls that an island's owner serves on its socket, versioned by `PROTOCOL`.

A gateway's protocol is versioned by `lines.gateway_protocol.VERSION`. It serves `ATTACH`, `CALL`
and `GROUP_STAGE`, as a worker does. Since its island may have several citizens, the `host` of a
`Request` can also name a citizen. `wire.calls` says which calls it forwards.
"""

from enum import Enum
from typing import Any, NamedTuple

from paxos_ray.wire import calls
from paxos_ray.wire.calls import Call

MAKE_WAY = "make_way"
"""Asks an owner to stop if it is a reloader's parent process.

Returns None if the owner declines. Every protocol version supports this call.
"""

ADMIT = "admit"
"""A command's first call, which proves that it knows the secret. Returns a `Welcome`."""

ATTACH = "attach"
"""A client's first call, which proves that it knows the secret.

Returns a `ClientWelcome`.
"""

ATTACH_FORWARDED = "attach_forwarded"
"""A gateway's version of `ATTACH`, after which sessions outlive the connection.

Returns the fields of a `ClientWelcome`, and the worker's Python version.
"""

CALL = "call"
"""A call that carries a `Request` and returns the method's result and error."""

GROUP_STAGE = "group_stage"
"""Takes a group's pickled name and returns the value of its `Stage`."""

STAGE = "stage"
"""Keeps its argument for the connection's next `WRITE_STAGED`. Added in version 2."""

WRITE_STAGED = "write_staged"
"""Writes an entry whose body is this argument followed by the staged bytes."""


class Stage(Enum):
    """How far a worker has come with starting a group."""

    EXPECTED = b"expected"
    """The owner may be about to deploy the group, so a call could find it missing or outdated."""

    DORMANT = b"dormant"
    """The owner seems to have deployed its groups, but not this stored one, which has no hosts."""

    READY = b"ready"
    """Calls have no reason to wait for the worker's startup."""


class Welcome(NamedTuple):
    """The root of an island's cluster ID, and its citizen's ID."""

    root: str
    citizen_id: str


class ClientWelcome(NamedTuple):
    """The fields of `Welcome`, and what a client must know about earlier workers."""

    root: str
    citizen_id: str
    history: tuple[str, ...]
    """IDs of the recent workers that served clients from this folder, ending with this one."""
    follows_stop: bool
    """Whether the previous worker was stopped, as opposed to crashing."""


class Request(NamedTuple):
    """A call from `wire.calls` to the island, or to the host whose ID is `host`."""

    method: str
    arguments: tuple[Any, ...]
    host: str | None = None

    @classmethod
    def of(cls, call: Call[Any], host: str | None = None) -> Request:
        """Address a call."""
        return cls(*call, host)

    @property
    def call(self) -> Call[Any]:
        """The call without its address."""
        return Call(self.method, self.arguments)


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
