"""The errors and warnings that users of an island can get."""

from __future__ import annotations

import sys
from os import PathLike

from paxos_ray.core.errors import InvalidArgument as InvalidArgument
from paxos_ray.core.errors import PaxosError as PaxosError
from paxos_ray.core.position import Position
from paxos_ray.released_names import keep_names
from paxos_ray.wire.urls import redact_text, redact_url

RELAY_RESTARTING = "the relay is restarting"
"""In the error with which a relay refuses calls before it ends. Only its text reaches a client."""


class IslandError(PaxosError):
    """Base class of the errors that concern a whole island, not a single citizen or object."""


class RayNotInitialised(IslandError, RuntimeError):
    """This process is not connected to a Ray cluster: call `ray.init()` first."""


class UnsupportedRay(IslandError, RuntimeError):
    """The installed Ray has changed a private part that this feature needs. The message names the
    tested versions of Ray."""


class NameTaken(IslandError, ValueError):
    """`launch` cannot use this name: an island with this name is running or being recovered, or it
    has lost its coordinator for good and must be recovered. The message says which."""


class UnknownIsland(IslandError, LookupError):
    """No island with this name runs on the cluster. In `recover`: none of its citizens answers."""


class IslandShutDown(IslandError, RuntimeError):
    """The island was shut down, or Ray was restarted in this process. The outcome of calls that
    were in progress is unknown."""


def shut_down_error(island: str, elsewhere: str = "") -> IslandShutDown:
    """The error for handles of an island that was shut down. `elsewhere` adds another possible
    cause, such as " or is on another cluster"."""
    return IslandShutDown(
        f"island {island!r} was shut down{elsewhere}; if it has been launched again, attach to it"
    )


class TimedOut(IslandError, TimeoutError):
    """The time limit passed. Nothing was cancelled or undone, so it is safe to wait again.

    `Island.scale` and `Island.renew` continue, too. But a `launch` that times out leaves no
    processes behind."""


class Overloaded(IslandError, RuntimeError):
    """The limit of unanswered calls is reached (`Limits.client_bytes`). The call was not sent;
    retrying is safe."""


class EntryGone(IslandError, LookupError):
    """The log entries after `wanted` were trimmed. You can resume from `earliest`."""

    def __init__(self, wanted: Position, earliest: Position) -> None:
        super().__init__(wanted, earliest)
        self.wanted, self.earliest = wanted, earliest

    def __str__(self) -> str:
        return (
            f"the log entries after {self.wanted} were trimmed; you can read from "
            f"{self.earliest} on"
        )


class EventsGone(EntryGone):
    """Events after `wanted` were dropped before this watch received them. You can watch again from
    `earliest`; read the object to learn what changed in between."""

    def __str__(self) -> str:
        return f"the events after {self.wanted} were dropped; you can watch from {self.earliest} on"


class ValueLost(IslandError, LookupError):
    """A key refers to a large value that no responding citizen has. Too many citizens were lost
    before others had copies, all copies are damaged, or the island was restored without the value.
    Put the value again, or delete its key. `Stored.get` also raises it once its run is gone."""


class ProcessForked(IslandError, RuntimeError):
    """The process was forked after it had connected to Ray, and Ray does not work in such a child.
    Start processes with the `multiprocessing` method "spawn", or as Ray tasks, and call `attach` in
    them. Or the child inherited a handle of an embedded island: call `attach(name, storage=folder)`
    in the child for a new one. The call was not sent."""


class NoQuorum(TimedOut):
    """Too few citizens are running to form a majority, so nothing can be written or read. The
    message names the missing ones. The call stays in progress, and is applied once if enough of
    them return."""


class CannotRecord(IslandError, OSError):
    """The directory given as `record` cannot be written on a node that may run a citizen."""


class StorageError(IslandError, OSError):
    """The directory or file `path` of a stored island, a backup or an archive cannot be used. It is
    damaged, in use, from a newer release or from another island, or there is no space or no
    permission to write it; `why` says which. Credentials in a URL are replaced by `***`.

    All calls of an embedded island raise it after that has failed. A write that was under way then
    may have taken effect."""

    def __init__(self, path: str | PathLike[str], why: str) -> None:
        if isinstance(path, str):
            path, why = redact_url(path), redact_text(why, path)
        super().__init__(path, why)
        self.errno = None  # otherwise it would be the path
        self.path, self.why = path, why

    def __str__(self) -> str:
        return f"{self.path}: {self.why}"


class MissingFiles(IslandError, RuntimeError):
    """A stored island cannot restart yet: too many of its voters have no file on the nodes of
    this cluster. The message names them. With `create=False`, `launch` and `embed` also raise it
    if they find no files at all. Nothing was changed."""


class ClusterTooSmall(IslandError, RuntimeError):
    """The cluster does not have enough CPUs for the requested citizens, no node that
    `label_selector` accepts, or no room on its disks for further copies of a stored state. An
    embedded island raises it for the calls that need a cluster, such as `scale`."""


class NotEnoughCitizens(IslandError, ValueError):
    """The island would have too few citizens: `scale` never shrinks the parliament below
    `parliament_floor`, and the only citizen that votes can be neither renewed nor removed."""


class Superseded(IslandError, RuntimeError):
    """Another call changed the requested number of citizens in the meantime. That later request
    wins, and this call stopped waiting."""


class OutcomeUnknown(IslandError, RuntimeError):
    """The session ended before the operation was answered, so the operation was applied once or not
    at all. Either the session expired, or the island was recovered without entries that this
    session had seen acknowledged."""


class RecoveryRefused(IslandError, RuntimeError):
    """`recover` did nothing. The message says why: the island still works or is being recovered
    already, the recovery could lose data and `accept_loss` was not given, or no citizen has the
    state."""


class NotAdmitted(IslandError, RuntimeError):
    """The island rejected the call before running it. The message says what to do."""


class SecretNeeded(NotAdmitted):
    """The island has a secret, and the call was made without one."""


class WrongSecret(NotAdmitted):
    """The call was made with a secret that is not the island's, or the island has none."""


class IslandReplaced(IslandShutDown, WrongSecret):
    """The island of this handle was shut down, and another island now has its name. The call was
    not run there. Use `attach` to get handles of the new island."""


class WrongVersion(NotAdmitted):
    """The peer speaks an incompatible protocol version. Versions may differ by one."""

    def __init__(self, theirs: int, own: int) -> None:
        super().__init__(theirs, own)
        self.theirs, self.own = theirs, own

    def __str__(self) -> str:
        return (
            f"the peer speaks protocol version {self.theirs}, this process version {self.own}: "
            "they may differ by one; install a release of paxos_ray in between first"
        )


class UpgradeNeeded(IslandError, RuntimeError):
    """The call or value needs a newer paxos_ray than some citizens run. It was not sent. Install
    the newer package on every node, then run `Island.renew` or `paxos-ray renew`.

    If the citizens are too old to run beside this release, all calls raise this error, which names
    the ways to upgrade them. Afterwards, `attach` to the island again."""


def older_citizens_error(island: str, ids: list[str]) -> UpgradeNeeded:
    """The error for an island in which these citizens are too old to run beside this release."""
    return UpgradeNeeded(
        f"island {island!r} has citizens of paxos_ray 0.13 or earlier ({', '.join(sorted(ids))}), "
        "which cannot run beside this release. Either upgrade it through 0.14: install that on "
        "every node, and run its `paxos-ray renew`. Or, if it is stored, run `paxos-ray shutdown` "
        "and launch it with this release; if not, make a backup with the island's own release, "
        "and restore that. The manual's page on upgrading has the steps"
    )


class FewCitizens(UserWarning):
    """The island has fewer than three citizens: a single failure can lose data or stop writes."""


class SharedNodes(UserWarning):
    """Too many of the voting citizens share a node: losing that node can stop writes. Add nodes."""


class SharedDisk(UserWarning):
    """The citizens of a stored island have their files on a single disk or file server: losing it
    can lose the island."""


class ValuesMissing(UserWarning):
    """A backup was written, or an island was restored, without the values of some keys of large
    maps. `keys` has the name of the map and the key of each. Reading them raises `ValueLost`."""

    def __init__(self, message: str, keys: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(message)
        self.keys = keys


class TimersPending(UserWarning):
    """A restored island is about to fire timers or deliver messages, which the original island may
    have done, too. Pass `hold=True` to `restore` to prevent that, or `hold=False` to allow it."""


class NotStored(UserWarning):
    """An island's state is less durable than the caller of `launch` expects. Either its files will
    be deleted with a container, or `get_if_exists` has returned a running island that lacks the
    requested storage or archive."""


class ShortRetention(UserWarning):
    """`keep` is a bare number of seconds below a day, and may have been meant as days, which are
    the unit of `--keep`. Pass a `timedelta` instead."""


class NotDeterministic(UserWarning):
    """A method of a class that is being deployed uses a clock, random numbers or a remote call, so
    the citizens' states may diverge. The message names each method and line.

    On a test island, it is also the error of a run whose workflow is not deterministic."""


def level_of_caller() -> int:
    """The `stacklevel` at which a warning of the calling function names the line that has called
    this package."""
    depth, frame = 1, sys._getframe(1)  # noqa: SLF001 - Python has no public name for it
    own = __name__.partition(".")[0]
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(own):
        depth, frame = depth + 1, frame.f_back
    return depth


def error_line(error: BaseException, index: int = 0) -> str:
    """Line number `index` of the error's message, by default the first; the name of the error's
    type if the message is empty."""
    return (str(error).strip().splitlines() or [type(error).__name__])[index]


def storage_error_in(last_line: str) -> StorageError | None:
    """The error that ends a traceback with this line, if it is a `StorageError`. Ray gives the
    error of a constructor only as text."""
    _, is_storage, message = last_line.partition(f"{StorageError.__name__}: ")
    path, _, why = message.partition(": ")
    return StorageError(path, why) if is_storage else None


keep_names(__name__)
