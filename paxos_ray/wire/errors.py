"""The errors and warnings that an island can raise."""

import os
import warnings
from collections.abc import Sequence
from typing import TYPE_CHECKING

from paxos_ray.core.errors import InvalidArgument as InvalidArgument
from paxos_ray.core.errors import PaxosError as PaxosError
from paxos_ray.core.position import Position
from paxos_ray.released_names import keep_names
from paxos_ray.wire.urls import redact_text, redact_url

if TYPE_CHECKING:
    from paxos_ray.wire.reports import Introduction

RELAY_RESTARTING = "the relay is restarting"
"""Part of the error that a relay rejects calls with before it exits.

Only the error's message reaches the client.
"""


class IslandError(PaxosError):
    """Base class for errors about a whole island, as opposed to one citizen or object."""


class RayNotInitialised(IslandError, RuntimeError):
    """This process is not connected to a Ray cluster. Call `ray.init()` first."""


class UnsupportedRay(IslandError, RuntimeError):
    """The installed version of Ray has changed a private API that this feature needs.

    The message lists the tested Ray versions.
    """


class NameTaken(IslandError, ValueError):
    """`launch` cannot use this name because another island has it.

    That island is running, is being recovered, or has permanently lost its coordinator and must be
    recovered. With `get_if_exists`, it may be missing the requested storage, archive or encryption.
    The message says which.
    """


class UnknownIsland(IslandError, LookupError):
    """No island with this name is running on the cluster.

    `recover` raises this error if none of the island's citizens responds.
    """


class IslandShutDown(IslandError, RuntimeError):
    """The island was shut down, or Ray was restarted in this process.

    The outcome of any calls that were in progress is unknown.
    """


def shut_down_error(island: str, elsewhere: str = "") -> IslandShutDown:
    """Build the error that handles raise after their island has been shut down.

    `elsewhere` adds another possible cause, such as " or is on another cluster".
    """
    return IslandShutDown(
        f"island {island!r} was shut down{elsewhere}; if it has been launched again, attach to it"
    )


class TimedOut(IslandError, TimeoutError):
    """The timeout expired.

    Nothing was cancelled or undone, so it is safe to wait again. `Island.scale` and `Island.renew`
    also keep going. The exception is `launch`, which leaves no processes behind when it times out.

    Attributes:
        retry_after_s: For `RateLimiter.acquire`, how long to wait before trying again, in seconds.
            Otherwise None.
    """

    retry_after_s: float | None = None


class Overloaded(IslandError, RuntimeError):
    """The client has reached its limit on pending calls (`Limits.client_bytes`).

    The call was not sent, so it is safe to retry.
    """


class EntryGone(IslandError, LookupError):
    """The requested log entries have been trimmed.

    Attributes:
        wanted: The position after which entries were requested.
        earliest: The earliest position that you can resume from.
    """

    def __init__(self, wanted: Position, earliest: Position) -> None:
        super().__init__(wanted, earliest)
        self.wanted = wanted
        self.earliest = earliest

    def __str__(self) -> str:
        return (
            f"the log entries after {self.wanted} were trimmed; you can resume reading from "
            f"{self.earliest}"
        )


class EventsGone(EntryGone):
    """Events were dropped before this watch received them.

    Start a new watch from `earliest`, and read the object to find out what changed in between.

    Attributes:
        wanted: The position after which events were dropped.
        earliest: The earliest position that you can watch from.
    """

    def __str__(self) -> str:
        return (
            f"the events after {self.wanted} were dropped; you can resume watching from "
            f"{self.earliest}"
        )


class ValueLost(IslandError, LookupError):
    """A key refers to a large value that no responding citizen has.

    This happens if too many citizens were lost before the value was copied to others, if every copy
    is corrupted, or if the island was restored without the value. Put the value again or delete its
    key.

    `Stored.get` also raises this error once the value's run no longer exists.
    """


class ProcessForked(IslandError, RuntimeError):
    """The call was not sent, because it was made from a forked child process.

    There are two possible causes:

    - The process was forked after it connected to Ray, and Ray does not work in such a child. Start
      processes with the `multiprocessing` start method "spawn" or as Ray tasks, and call `attach`
      in them.
    - The child inherited a handle to an embedded island. Call `attach(name, storage=folder)` in the
      child to get a new one.
    """


class NoQuorum(TimedOut):
    """Too few citizens are running to form a majority, so reads and writes are blocked.

    The message names the missing citizens, says which are dead and which are only silent, and what
    to do. The call remains pending, and is applied once if enough of them return.
    """


class CannotRecord(IslandError, OSError):
    """The `record` directory is not writable on a node that may run a citizen."""


class StorageError(IslandError, OSError):
    """A file or directory of a stored island, backup or archive cannot be used.

    It may be corrupted, in use, from a newer release or from another island. The disk may also be
    full, or write permission may be missing.

    After an embedded island has failed, every call to it raises this error. A write that was in
    progress at the time of the failure may have taken effect.

    Attributes:
        path: The affected file or directory. Credentials in a URL are replaced by `***`.
        why: A description of the problem.
    """

    def __init__(self, path: str | os.PathLike[str], why: str) -> None:
        if isinstance(path, str):
            path, why = redact_url(path), redact_text(why, path)
        super().__init__(path, why)
        self.errno = None  # otherwise it would be the path
        self.path = path
        self.why = why

    def __str__(self) -> str:
        return f"{self.path}: {self.why}"


class MissingFiles(IslandError, RuntimeError):
    """A stored island cannot restart yet, because too many voters' files are missing.

    The message names the voters that have no file on any of this cluster's nodes. With
    `create=False`, `launch` and `embed` also raise this error if they find no files at all, as does
    `launch` by default if this cluster had the island. Nothing was changed.
    """


class ClusterTooSmall(IslandError, RuntimeError):
    """The cluster does not have the resources for the requested citizens.

    It has too few CPUs, no node that matches `label_selector`, or too little disk space for more
    copies of the stored state. An embedded island raises this error for calls that need a cluster,
    such as `scale`.
    """


class NotEnoughCitizens(IslandError, ValueError):
    """The operation would leave the island with too few citizens.

    `scale` never shrinks the parliament below `parliament_floor`, and an island's only voter cannot
    be renewed or removed.
    """


class Superseded(IslandError, RuntimeError):
    """Another call changed the number of citizens or stopped a renewal while this one was waiting.

    The later request takes precedence, and this call has stopped waiting.
    """


class OutcomeUnknown(IslandError, RuntimeError):
    """The session ended before the operation received a response.

    The operation was applied either once or not at all. The session expired, or the island was
    recovered without some entries that had been acknowledged to this session.
    """


class RecoveryRefused(IslandError, RuntimeError):
    """`recover` declined to run and changed nothing.

    The message gives one of these reasons: the island still works, it is already being recovered,
    recovery could lose data and `accept_loss` was not passed, or no citizen has the state.
    """


class NotAdmitted(IslandError, RuntimeError):
    """The island rejected the call before running it. The message says what to do."""


class SecretNeeded(NotAdmitted):
    """The island requires a secret, but the call was made without one."""


class WrongSecret(NotAdmitted):
    """The call's secret does not match the island's, or the island has no secret."""


class IslandReplaced(IslandShutDown, WrongSecret):
    """This handle's island was shut down, and another island now has the same name.

    The call did not run on the new island. Use `attach` to get handles for it.
    """


class WrongVersion(NotAdmitted):
    """The peer uses an incompatible protocol version.

    Versions can differ by at most one.

    Attributes:
        theirs: The peer's protocol version.
        own: This process's protocol version.
    """

    def __init__(self, theirs: int, own: int) -> None:
        super().__init__(theirs, own)
        self.theirs = theirs
        self.own = own

    def __str__(self) -> str:
        return (
            f"the peer uses protocol version {self.theirs}, but this process uses version "
            f"{self.own}: versions can differ by at most one, so install an intermediate release "
            "of paxos_ray first"
        )


class UpgradeNeeded(IslandError, RuntimeError):
    """The call or value requires a newer paxos_ray than some citizens are running.

    The call was not sent. Install the newer package on every node, and then run `Island.renew` or
    `paxos-ray renew`. If the island keeps its feature level, call `Island.raise_level`.

    If the citizens are too old to run alongside this release, every call raises this error, and the
    message explains how to upgrade them. After upgrading, `attach` to the island again.
    """


def old_package_text(island: str, node: str, level: int) -> str:
    """Explain that the package on `node` does not support the island's feature `level`."""
    return (
        f"the paxos_ray on the node {node} is too old for island {island!r}, whose feature level "
        f"has risen to {level}. Install the newer release there. A level is never lowered, so to "
        "roll back, shut the island down and restore a backup from before the upgrade"
    )


def python_needed_error(island: str, level: int) -> UpgradeNeeded:
    """Return the error for raising the level while stored code needs another Python version."""
    return UpgradeNeeded(
        f"island {island!r} stays at feature level {level} while it has code that needs another "
        "Python version. Its `python_needed` alarms say what to do"
    )


def older_citizens_error(island: str, older: Sequence[Introduction]) -> UpgradeNeeded:
    """Build the error for citizens that offer a feature level too low for this release."""
    ids = [citizen.identity.id for citizen in older if not citizen.keeps_level]
    if not ids:
        return UpgradeNeeded(
            f"island {island!r} keeps feature level {older[0].level} from an earlier upgrade, and "
            "this release needs a higher one. Commit to that upgrade with `paxos-ray raise-level`, "
            "and then attach to the island again"
        )
    return UpgradeNeeded(
        f"island {island!r} has citizens of paxos_ray 0.17 or earlier ({', '.join(sorted(ids))}), "
        "which cannot run alongside this release. Shut it down with its own release, after a "
        "backup if it has no storage, and then launch or restore it with this one"
    )


def older_caller_error() -> UpgradeNeeded:
    """Build the error for a call from a release that is too old to send requests."""
    return UpgradeNeeded(
        "the island no longer supports this call, which paxos_ray made before 0.15: install a "
        "newer package for this program"
    )


class FewCitizens(UserWarning):
    """The island has fewer than three citizens, so one failure can lose data or stop writes."""


class SharedNodes(UserWarning):
    """Too many voters share a node, so losing that node can stop writes.

    Add more nodes.
    """


class SharedDisk(UserWarning):
    """A stored island's citizens keep their files on a single disk or file server.

    Losing that disk or server can destroy the island.
    """


class ValuesMissing(UserWarning):
    """A backup was written or an island was restored without some large map values.

    Reading the affected keys raises `ValueLost`.

    Attributes:
        keys: A `(map name, key)` pair for each missing value.
    """

    def __init__(self, message: str, keys: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(message)
        self.keys = keys


class TimersPending(UserWarning):
    """A restored island is about to fire timers or deliver messages.

    The original island may already have done the same. Pass `hold=True` to `restore` to prevent
    this, or `hold=False` to allow it.
    """


class NotStored(UserWarning):
    """An island's state is less durable than the caller of `launch` expects.

    Either its files will be deleted along with a container, or a held copy is taking over the
    archive of an island that may still be running.
    """


class ShortRetention(UserWarning):
    """`keep` is a plain number of seconds that is shorter than a day.

    You may have meant days, which is the unit of `--keep`. Pass a `timedelta` instead.
    """


class NotDeterministic(UserWarning):
    """A class that is being deployed has a nondeterministic method.

    The method uses a clock, random numbers or a remote call, so the citizens' states may diverge.
    The message names each such method and line.

    A run also fails with this error if one of its steps changes the actor, or if a test island
    finds that its workflow is nondeterministic.
    """


def warn_caller(warning: Warning) -> None:
    """Issue a warning, and attribute it to the nearest caller outside this package."""
    package = os.path.dirname(os.path.dirname(__file__)) + os.sep
    warnings.warn(warning, stacklevel=2, skip_file_prefixes=(package,))


def error_line(error: BaseException, index: int = 0) -> str:
    """Return one line of an error's message, or its type's name if the message is empty."""
    return (str(error).strip().splitlines() or [type(error).__name__])[index]


def storage_error_in(last_line: str) -> StorageError | None:
    """Parse a `StorageError` from a traceback's last line, or return None.

    Ray reports errors from a constructor only as text.
    """
    _, is_storage, message = last_line.partition(f"{StorageError.__name__}: ")
    path, _, why = message.partition(": ")
    return StorageError(path, why) if is_storage else None


keep_names(__name__)
