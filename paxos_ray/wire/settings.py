"""The settings of an island, and the names of its Ray actors."""

from __future__ import annotations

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
CITIZEN = "citizen/"
HOST = "host/"
STARTER = "starter/"
STEP = "step/"
RECOVERY = "recovery"
DEFAULT_CPUS = 0.1
"""The `num_cpus` of an island on a cluster of several nodes, if its launch names none. A node must
have as many, which keeps the island off a head without CPUs. But they are not reserved: on a full
cluster, a queued task would take those of a dead process, and its successor would wait."""

PULSE_BYTES = 3 << 20
"""The most bytes of new entries in a pulse. A message of `STRETCH_BYTES` would delay failover."""

SWEEP_INTERVAL_S = 1.0
"""How often the coordinator and its deputy do their periodic work."""

DEPUTY_IDLE_TIMEOUT_S = 5.0
"""The deputy stops relaying this long after the last call of a client."""

_NAMESPACE = "paxos_ray/"


def absence_bytes(limits: Limits) -> int:
    """How much of the log is kept for a voter that restarts or is slow. It raises no alarm yet."""
    return max(1, int(0.8 * limits.alarm * limits.log_bytes))


def namespace(island: str) -> str:
    """The Ray namespace of the island with this name. Each island has its own."""
    return _NAMESPACE + island


def island_of(namespace: str) -> str | None:
    """The name of the island that has this Ray namespace; None if it is not an island's."""
    return namespace.removeprefix(_NAMESPACE) if namespace.startswith(_NAMESPACE) else None


AUDIT_S = 30.0
"""Default interval between comparisons of the citizens' states, in seconds. It grows if comparing
takes too much of their time."""


SESSION_MS = 60_000
"""Default time after which an unused client session expires, in ms of log time. Idle clients send
keep-alives before that."""

SESSION_LEAST_MS = 1_000
"""The smallest allowed `session_ms`: a running client needs time to send its keep-alives."""

KEEP_S = 7 * 86_400.0
"""The default retention period of an archive."""

LaunchHistory = tuple[tuple[str, tuple[int, int]], ...]
"""The ids of earlier launches, oldest first, each with the position at which it ended."""

_MINIMUMS = {
    "parliament_size": 1,
    "parliament_floor": 1,
    "ping_ms": 1,
    "timeout_ms": 1,
    "session_ms": SESSION_LEAST_MS,
}


@dataclass(frozen=True, slots=True)
class Limits:
    """Memory limits of the processes of an island, in bytes unless stated otherwise. All but
    `alarm` are integers above 0.

    - `client_bytes`: unanswered calls of one client process. At the limit, further calls wait or
      raise `Overloaded`. Calls that wait behind runs are counted apart, up to four times this limit
      for each group. Once they exceed the limit, further changes of their actors wait or raise.
    - `coordinator_bytes`: unanswered calls at the coordinator. At the limit it rejects further
      ones, and the clients retry them.
    - `queue_bytes`: proposals that the leader has not committed yet.
    - `log_bytes`: log entries that some citizen has not received yet. At this limit or at
      `queue_bytes`, the leader accepts no proposals.
    - `stream_bytes`: the latest log entries that each citizen keeps for `Island.log`. The oldest
      are dropped first.
    - `event_bytes`: the latest events that each citizen keeps for watches. The oldest are dropped
      first. If a single entry publishes more than this, none of its events are kept, and watches
      raise `EventsGone`.
    - `alarm`: `Island.status` has an alarm for each queue or log that has reached this fraction of
      its limit; above 0, at most 1.
    - `answer_bytes`: the answer to a query such as `Map.range`. A larger one raises `TooLarge`;
      query smaller parts instead. Single values in standard objects are not limited.
    - `transaction_calls`: the number of compares in a map transaction, and of calls in each of its
      branches. A larger transaction raises `TooLarge` in the caller.
    - `cache_bytes`: the rows that a citizen of a stored island has read from its state file. It
      writes changed rows to that file when they reach a quarter of this.

    A single call or log entry, whatever its size, may exceed the first five limits.

    A citizen that is still installing a snapshot does not slow the island down, because it keeps
    the new entries itself. While it copies a state file, it needs none of them. It is replaced
    after five failed attempts, not counting those after which the copy of the file goes on.

    Some limits are fixed. A client sends up to 1 MiB in one message, and has up to 8 unanswered
    messages, or 64 smaller ones on a slow network. A pulse carries about 256 KiB of small calls or
    up to 3 MiB of large ones, plus 1 MiB for citizens that are behind, or one larger entry. A
    citizen that hangs is sent one request a second."""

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
    """The settings of an island. They are the same for all its citizens and fixed when it is
    launched.

    - `parliament_size`: the largest number of citizens that vote; odd.
    - `parliament_floor`: the parliament never shrinks below this number of citizens; odd.
    - `ping_ms`: the interval between the leader's pulses.
    - `timeout_ms`: how long a citizen waits for the leader before it runs for election; at least
      four times `ping_ms`. It grows while entries are large or processes slow.
      The default is longer than Ray takes to restart a coordinator, so that a
      restart causes no election. Citizens that Ray reports dead, or that are silent while others
      answer, are suspected sooner.
    - `num_cpus`: the CPUs that the node of a citizen must have. See `reserved_cpus`.
    - `record`: an absolute path. Each citizen records its inputs in this directory of its node.
      None: no recording.
    - `limits`: the memory limits of all processes.
    - `audit_s`: seconds between comparisons of the citizens' states, which happen only after
      writes. 0: never.
    - `session_ms`: an unused client session expires after this time, in ms of log time.
    - `lines`: whether processes may call each other over direct connections; otherwise all calls go
      through Ray.
    - `ports`: the first and last port for such connections. None: any free port.
    - `storage`: an absolute path. Each citizen keeps a file in this directory of its node, from
      which the island restarts after its processes have ended. None: the island is not stored.
    - `storage_sync`: whether each write is on the disk before it is acknowledged. Otherwise it
      survives the end of all processes, but perhaps not of the machines.
    - `archive`: the path or the URL of a folder, to which a citizen writes the log and the state.
      None: there is no archive.
    - `keep_s`: for how many seconds each moment stays in the archive.
    - `island`: the name of the island, which is written to the archive.
    - `launch`: the id of this launch of a stored island. Later launches have greater ids.
    - `python`: the version of Python, such as `3.12`, with which a stored island was launched.
    - `archive_folder`: the number of the archive's folder that a stored island continues, and its
      cluster id. None: an island with a new cluster id has a new folder.
    - `is_num_cpus_given`: whether the user has chosen `num_cpus`.
    - `label_selector`: the labels of the nodes on which the island's processes may run.
    - `encrypt_to`: the age public keys to which the archive and backups are encrypted.
    - `naming_key`: a random key that hides the digests of large values in an encrypted archive.
    - `history`: the earlier launches of a stored island, which show whether its files are outdated.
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

    __repr__ = redacted_repr

    def __post_init__(self) -> None:
        for name, least in _MINIMUMS.items():
            object.__setattr__(self, name, integer(name, getattr(self, name), least))
        for name in ("num_cpus", "audit_s", "keep_s"):
            value = number(name, getattr(self, name))
            if not 0 <= value < math.inf:
                raise InvalidArgument(f"{name} must be finite and not negative, not {value}")
            object.__setattr__(self, name, value)
        for name in ("parliament_size", "parliament_floor"):
            seats = getattr(self, name)
            if seats % 2 == 0:
                raise InvalidArgument(f"{name} must be an odd number, not {seats}")
        if self.parliament_floor > self.parliament_size:
            raise InvalidArgument("parliament_floor must not be above parliament_size")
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
        """The CPUs that each citizen reserves: none by default, see `DEFAULT_CPUS`. Earlier
        releases have not recorded whether a value was given, so any other than that counts."""
        is_default = self.num_cpus == DEFAULT_CPUS and not self.is_num_cpus_given
        return 0.0 if is_default else self.num_cpus

    @property
    def relay_cpus(self) -> float:
        """The CPUs that the node of a relay or a host must have, and that a detached step reserves,
        unless their options say otherwise."""
        return min(self.num_cpus, DEFAULT_CPUS)

    def seats(self, citizens: int) -> int:
        """The number of seats that the parliament grows to in an island of `citizens` citizens."""
        return min(self.parliament_size, citizens - 1 + citizens % 2) if citizens > 1 else 1


def _checked_ports(ports: object) -> tuple[int, int]:
    """The first and last port. Raises `InvalidArgument`."""
    if isinstance(ports, list | tuple) and len(ports) == 2:
        first, last = native(ports[0]), native(ports[1])
        if type(first) is type(last) is int and 1 <= first <= last <= 65_535:
            return first, last
    raise InvalidArgument(
        f"ports must be the first and last port of a range, such as (20000, 20100), not {ports!r}"
    )


@dataclass(frozen=True, slots=True)
class Autoscale:
    """Adjusts the number of citizens to the read load, between `minimum` and `maximum`.

    The island grows when its citizens answered more than `reads_per_citizen` reads per second each,
    on average over the last `window_s` seconds. It at most doubles in one step, and takes one step
    per `window_s`. It shrinks when, for `calm_s` seconds, fewer citizens would each have answered
    at most 70 % of that rate. It removes only citizens without a vote, and never goes below
    `minimum`. The rate is checked every two seconds, or four times within a short window.

    The rules survive a restart of the coordinator and a recovery. `Island.scale` ends them.
    Raises `InvalidArgument`.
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
            raise InvalidArgument(
                f"minimum {self.minimum} must not be above maximum {self.maximum}"
            )
        for name in ("reads_per_citizen", "window_s", "calm_s"):
            value = (seconds if name.endswith("_s") else number)(name, getattr(self, name))
            if not 0 < value < math.inf:
                raise InvalidArgument(f"{name} must be a finite number above 0, not {value!r}")
            object.__setattr__(self, name, value)
        if self.calm_s < self.window_s:
            raise InvalidArgument("calm_s must be at least window_s")

    def bounded(self, citizens: int, parliament: int = 1) -> int:
        """`citizens`, limited to the range from `minimum` to `maximum`, but at least
        `parliament`."""
        return max(self.minimum, parliament, min(self.maximum, citizens))

    def __str__(self) -> str:
        reads = f"{self.reads_per_citizen:g} reads a second each"
        return f"{self.minimum} to {self.maximum} citizens, of {reads}"


@dataclass(frozen=True, slots=True, order=True)
class TargetSize:
    """The requested number of citizens. Of two targets, the one with the higher `version` wins.

    `autoscale` has the rules by which the number changes automatically. If the island shrinks, the
    citizens `leaving` are removed first.
    """

    version: int
    citizens: int
    autoscale: Autoscale | None = field(default=None, compare=False)
    leaving: tuple[str, ...] = field(default=(), compare=False)

    def __post_init__(self) -> None:
        # Citizens unpickle it, and may run without numpy.
        object.__setattr__(self, "citizens", native(self.citizens))
        object.__setattr__(self, "leaving", tuple(native(id) for id in self.leaving))

    def next(
        self, citizens: int, autoscale: Autoscale | None = None, leaving: tuple[str, ...] = ()
    ) -> TargetSize:
        """A target that replaces this one."""
        return TargetSize(self.version + 1, citizens, autoscale, leaving)


pickle_by_fields(__name__)
keep_names(__name__)
