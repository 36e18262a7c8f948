"""An island's settings and the names of its Ray actors."""

import math
import os
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.machines.values.checks import Duration, flag, integer, native, number, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.wire.fields import pickle_by_fields
from paxos_ray.wire.labels import Selector
from paxos_ray.wire.urls import redacted_repr

COORDINATOR = "coordinator"
DEPUTY = "deputy"
SECOND_DEPUTY = "deputy/2"
DEPUTIES = DEPUTY, SECOND_DEPUTY
"""The deputies' names, in the order in which clients try them."""

RELAYS = COORDINATOR, *DEPUTIES
CITIZEN = "citizen/"
HOST = "host/"
STARTER = "starter/"
STEP = "step/"
RECOVERY = "recovery"
DEFAULT_CPUS = 0.1
"""The default `num_cpus` for an island on a multi-node cluster.

A node must have at least this many CPUs, which keeps the island off a head node with none. The CPUs
are not reserved, however: on a full cluster, a queued task would take a dead process's CPUs, and
the replacement would have to wait.
"""

PULSE_BYTES = 3 << 20
"""The size limit for new entries in a pulse. Reaching `STRETCH_BYTES` would delay failover."""

SWEEP_INTERVAL_S = 1.0
"""How often the coordinator and its deputy do their periodic work."""

DEPUTY_IDLE_TIMEOUT_S = 5.0
"""The deputy stops relaying this long after the last client call."""

INFORM_INTERVAL_S = 5.0
"""How often a deputy is sent the list of citizens even without changes, in case it restarted."""

_NAMESPACE = "paxos_ray/"


def absence_bytes(limits: Limits) -> int:
    """Return how much log to retain for a restarting or slow voter, below the alarm level."""
    return max(1, int(0.8 * limits.alarm * limits.log_bytes))


def namespace(island: str) -> str:
    """Return an island's Ray namespace. Each island has its own."""
    return _NAMESPACE + island


def island_of(namespace: str) -> str | None:
    """Return the name of the island that owns a Ray namespace, or None."""
    return namespace.removeprefix(_NAMESPACE) if namespace.startswith(_NAMESPACE) else None


AUDIT_S = 30.0
"""The default interval between comparisons of the citizens' states, in seconds.

The interval grows if the comparisons take up too much of the citizens' time.
"""


SESSION_MS = 60_000
"""The default time after which an unused client session expires, in ms of log time.

Idle clients send keep-alives to prevent that.
"""

SESSION_LEAST_MS = 1_000
"""The smallest allowed `session_ms`: a running client needs time to send its keep-alives."""

KEEP_S = 7 * 86_400.0
"""The default retention period of an archive."""

LaunchHistory = tuple[tuple[str, tuple[int, int]], ...]
"""The ID and final position of each earlier launch, oldest first."""

_MINIMUMS = {
    "parliament_size": 1,
    "parliament_floor": 1,
    "ping_ms": 1,
    "timeout_ms": 1,
    "session_ms": SESSION_LEAST_MS,
}


@dataclass(frozen=True, slots=True)
class Limits:
    """Memory limits for an island's processes.

    All limits except `alarm` are positive integers, in bytes unless stated otherwise.

    Attributes:
        client_bytes: The maximum size of one client process's pending calls. At the limit, new
            calls wait or raise `Overloaded`. Calls that are queued behind runs are counted
            separately, up to four times this limit per group. Once those calls exceed the limit,
            further writes to their actors wait or raise. Defaults to 32 MiB.
        coordinator_bytes: The maximum size of the pending calls at the coordinator. At the limit,
            the coordinator rejects new calls, and clients retry them. Defaults to 64 MiB.
        queue_bytes: The maximum size of the proposals that the leader has not committed yet. At the
            limit, the leader stops accepting proposals. Defaults to 16 MiB.
        log_bytes: The maximum size of the log entries that some citizen has not received yet. At
            the limit, the leader stops accepting proposals. Defaults to 64 MiB.
        stream_bytes: The size of the recent log entries that each citizen retains for `Island.log`.
            The oldest are dropped first. Defaults to 16 MiB.
        event_bytes: The size of the recent events that each citizen retains for watches. The oldest
            are dropped first. If a single entry publishes more than this, none of its events are
            retained, and watches raise `EventsGone`. Defaults to 4 MiB.
        alarm: The fraction of its limit at which a queue or log triggers an alarm in
            `Island.status`. Must be greater than 0 and at most 1. Defaults to 0.5.
        answer_bytes: The maximum size of a result from a query such as `Map.range`. A larger result
            raises `TooLarge`, so query smaller parts instead. Does not apply to single values in
            standard objects. Defaults to 32 MiB.
        transaction_calls: The maximum number of comparisons in a map transaction, and of calls in
            each of its branches. A larger transaction raises `TooLarge` in the caller. Defaults to
            10,000.
        cache_bytes: On a stored island, the size of each citizen's cache of rows from its state
            file. Changed rows are written to that file when they reach a quarter of this size.
            Defaults to 64 MiB.

    Raises:
        InvalidArgument: A limit has the wrong type or is out of range.

    #### Oversized calls and entries

    A single call or log entry of any size is allowed to exceed the first five limits.

    #### Citizens that are catching up

    A citizen that is still installing a snapshot does not slow the island down, because it retains
    the new entries itself. While it is copying a state file, it does not need them at all. It is
    replaced after five failed attempts, not counting attempts after which the file copy resumes.

    #### Fixed limits

    - A client sends up to 1 MiB per message and keeps up to 8 messages in flight, or 64 smaller
      ones on a slow network.
    - A pulse carries about 256 KiB of small calls or up to 3 MiB of large ones, plus 1 MiB for
      citizens that are behind. Alternatively, it carries a single larger entry.
    - A hung citizen is sent one request per second.
    """

    client_bytes: int = 32 << 20
    coordinator_bytes: int = 64 << 20
    queue_bytes: int = 16 << 20
    log_bytes: int = 64 << 20
    stream_bytes: int = 16 << 20
    event_bytes: int = 4 << 20
    alarm: float = 0.5
    answer_bytes: int = 32 << 20
    transaction_calls: int = 10_000
    cache_bytes: int = 64 << 20

    def __post_init__(self) -> None:
        for name in self.__slots__:
            if name != "alarm":
                object.__setattr__(self, name, integer(name, getattr(self, name), least=1))
        alarm = number("alarm", self.alarm)
        if not 0 < alarm <= 1:
            raise InvalidArgument(f"alarm must be above 0 and at most 1, not {alarm!r}")
        object.__setattr__(self, "alarm", alarm)


@dataclass(frozen=True, slots=True)
class Settings:
    """An island's settings, which are fixed at launch and shared by all its citizens.

    Attributes:
        parliament_size: The maximum number of voters. Must be odd.
        parliament_floor: The parliament never shrinks below this number of voters. Must be odd.
        ping_ms: The interval between the leader's pulses.
        timeout_ms: How long a citizen waits for the leader before starting an election. Must be at
            least four times `ping_ms`. The timeout grows while entries are large or processes are
            slow. The default is longer than Ray takes to restart a coordinator, so a restart does
            not trigger an election. A citizen is suspected sooner if Ray reports it dead or it is
            silent while others respond.
        num_cpus: The number of CPUs that a citizen's node must have. See `reserved_cpus`.
        record: The absolute path of the directory where each citizen records its inputs on its
            node. None disables recording.
        limits: The memory limits for all processes.
        audit_s: The number of seconds between comparisons of the citizens' states, which happen
            only after writes. 0 disables them.
        session_ms: The time after which an unused client session expires, in ms of log time.
        lines: Whether processes may call each other over direct connections. If not, all calls go
            through Ray.
        ports: The first and last port for direct connections. None allows any free port.
        storage: The absolute path of the directory where each citizen keeps a file on its node. The
            island restarts from these files after its processes exit. None disables storage.
        storage_sync: Whether each write is synced to disk before it is acknowledged. If not, the
            write survives the loss of all processes, but possibly not of the machines.
        archive: The path or URL of the directory that a citizen archives the log and state to. None
            disables archiving.
        keep_s: How long each point in time stays in the archive, in seconds.
        island: The island's name, which is written to the archive.
        launch: The ID of this launch of a stored island. Later launches have greater IDs.
        python: The Python version that a stored island was launched with, such as `3.14`.
        archive_folder: The number and cluster ID of the archive directory that a stored island
            continues. With None, an island with a new cluster ID gets a new directory.
        is_num_cpus_given: Whether the user set `num_cpus` explicitly.
        label_selector: The labels of the nodes that the island's processes may run on.
        encrypt_to: The age public keys that the archive and backups are encrypted to.
        naming_key: A random key that hides the digests of large values in an encrypted archive.
        history: A stored island's earlier launches, which reveal whether its files are outdated.
        kept_level: The feature level that the island stays at, or 0. Unlike the other settings, it
            can change after launch. See `citizen.kept_level`.
        paused_archive: The redacted location of an archive that a stored island had before it was
            started with `archive=False`.
    """

    parliament_size: int = 5
    parliament_floor: int = 3
    ping_ms: int = 250
    timeout_ms: int = 2_500
    num_cpus: float = 0.0
    record: str | None = None
    limits: Limits = Limits()
    audit_s: float = AUDIT_S
    session_ms: int = SESSION_MS
    lines: bool = True
    ports: tuple[int, int] | None = None
    storage: str | None = None
    storage_sync: bool = True
    archive: str | None = None
    keep_s: float = KEEP_S
    island: str = ""
    launch: str = ""
    python: str = ""
    archive_folder: tuple[int, str] | None = None
    is_num_cpus_given: bool = False
    label_selector: Selector = ()
    encrypt_to: tuple[str, ...] = ()
    naming_key: str = field(default="", repr=False)
    history: LaunchHistory = field(default=(), repr=False)
    kept_level: int = 0
    paused_archive: str | None = None

    __repr__ = redacted_repr

    def __post_init__(self) -> None:
        for name, least in _MINIMUMS.items():
            object.__setattr__(self, name, integer(name, getattr(self, name), least))
        for name in ("num_cpus", "audit_s", "keep_s"):
            value = number(name, getattr(self, name))
            if not 0 <= value < math.inf:
                raise InvalidArgument(f"{name} must be finite and non-negative, not {value}")
            object.__setattr__(self, name, value)
        for name in ("parliament_size", "parliament_floor"):
            seats = getattr(self, name)
            if seats % 2 == 0:
                raise InvalidArgument(f"{name} must be an odd number, not {seats}")
        if self.parliament_floor > self.parliament_size:
            raise InvalidArgument("parliament_floor must not exceed parliament_size")
        if self.timeout_ms < 4 * self.ping_ms:
            raise InvalidArgument("timeout_ms must be at least four times ping_ms")
        if not isinstance(self.limits, Limits):
            raise InvalidArgument(f"limits must be a Limits, not {self.limits!r}")
        object.__setattr__(self, "lines", flag("lines", self.lines))
        if self.ports is not None:
            object.__setattr__(self, "ports", _checked_ports(self.ports))
        for name in ("record", "storage"):
            path = getattr(self, name)
            if path is not None and not os.path.isabs(path):
                raise InvalidArgument(f"{name} must be an absolute path, not {path!r}")
        object.__setattr__(self, "storage_sync", flag("storage_sync", self.storage_sync))

    @property
    def reserved_cpus(self) -> float:
        """The number of CPUs that each citizen reserves, which is zero by default.

        See `DEFAULT_CPUS`. Earlier releases did not record whether `num_cpus` was set explicitly,
        so any other value is treated as explicit.
        """
        is_default = self.num_cpus == DEFAULT_CPUS and not self.is_num_cpus_given
        return 0.0 if is_default else self.num_cpus

    @property
    def relay_cpus(self) -> float:
        """The CPUs that a relay's or host's node must have, and that a detached step reserves.

        Their own options can override this value.
        """
        return min(self.num_cpus, DEFAULT_CPUS)

    def seats(self, citizens: int) -> int:
        """Return the number of voters that an island with this many citizens grows to."""
        return min(self.parliament_size, citizens - 1 + citizens % 2) if citizens > 1 else 1


def _checked_ports(ports: object) -> tuple[int, int]:
    """Validate a port range and return its first and last port, or raise `InvalidArgument`."""
    if isinstance(ports, list | tuple) and len(ports) == 2:
        first, last = native(ports[0]), native(ports[1])
        if type(first) is type(last) is int and 1 <= first <= last <= 65_535:
            return first, last
    raise InvalidArgument(
        f"ports must be the first and last port of a range, such as (20000, 20100), not {ports!r}"
    )


@dataclass(frozen=True, slots=True)
class Autoscale:
    """A policy that scales the number of citizens with the read load.

    The island grows when the average read rate per citizen over the last `window_s` exceeds
    `reads_per_citizen`. It takes one step per `window_s`, and each step at most doubles its size.
    It shrinks when fewer citizens would each have served at most 70% of that rate for `calm_s`.
    Only non-voting citizens are removed. The rate is checked every two seconds, or four times per
    window if the window is short.

    The policy survives a coordinator restart and a recovery. Calling `Island.scale` turns it off.

    Args:
        minimum: The minimum number of citizens.
        maximum: The maximum number of citizens.
        reads_per_citizen: The number of reads per second per citizen above which the island grows.
        window_s: The period to average the read rate over, in seconds or as a `timedelta`. Defaults
            to 10 seconds.
        calm_s: How long the load must stay low before the island shrinks, in seconds or as a
            `timedelta`. Must be at least `window_s`. Defaults to 60 seconds.

    Raises:
        InvalidArgument: An argument has the wrong type or is not positive and finite, `minimum` is
            greater than `maximum`, or `calm_s` is less than `window_s`.
    """

    minimum: int
    maximum: int
    reads_per_citizen: float
    window_s: float = 10.0
    calm_s: float = 60.0

    if TYPE_CHECKING:  # the fields are always seconds, but the arguments may be timedeltas

        def __init__(
            self,
            minimum: int,
            maximum: int,
            reads_per_citizen: float,
            window_s: Duration = 10.0,
            calm_s: Duration = 60.0,
        ) -> None: ...

    def __post_init__(self) -> None:
        for name in ("minimum", "maximum"):
            object.__setattr__(self, name, integer(name, getattr(self, name), least=1))
        if self.minimum > self.maximum:
            raise InvalidArgument(f"minimum {self.minimum} must not exceed maximum {self.maximum}")
        for name in ("reads_per_citizen", "window_s", "calm_s"):
            value = (seconds if name.endswith("_s") else number)(name, getattr(self, name))
            if not 0 < value < math.inf:
                raise InvalidArgument(f"{name} must be a finite number above 0, not {value!r}")
            object.__setattr__(self, name, value)
        if self.calm_s < self.window_s:
            raise InvalidArgument("calm_s must be at least window_s")

    def bounded(self, citizens: int, parliament: int = 1) -> int:
        """Clamp a number of citizens to the range from `minimum` to `maximum`.

        Args:
            citizens: The number to clamp.
            parliament: The number of voters, which the result is never less than. Defaults to 1.
        """
        return max(self.minimum, parliament, min(self.maximum, citizens))

    def __str__(self) -> str:
        reads = f"{self.reads_per_citizen:g} reads a second each"
        return f"{self.minimum} to {self.maximum} citizens, of {reads}"


@dataclass(frozen=True, slots=True, order=True)
class TargetSize:
    """The requested number of citizens. The target with the higher `version` wins.

    `autoscale` is the policy for adjusting the number automatically. If the island shrinks, the
    citizens in `leaving` are removed first.
    """

    version: int
    citizens: int
    autoscale: Autoscale | None = field(default=None, compare=False)
    leaving: tuple[str, ...] = field(default=(), compare=False)

    def __post_init__(self) -> None:
        # Citizens unpickle this object and may not have NumPy installed.
        object.__setattr__(self, "citizens", native(self.citizens))
        object.__setattr__(self, "leaving", tuple(native(id) for id in self.leaving))

    def next(
        self, citizens: int, autoscale: Autoscale | None = None, leaving: tuple[str, ...] = ()
    ) -> TargetSize:
        """Return a target that supersedes this one."""
        return TargetSize(self.version + 1, citizens, autoscale, leaving)


pickle_by_fields(__name__)
keep_names(__name__)
