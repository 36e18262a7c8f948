"""An island's archive from a client's side: lists it, parses its options, and checks it before a
launch. Only the check of the nodes needs Ray."""

from __future__ import annotations

import contextlib
import uuid
import warnings
from datetime import UTC, datetime, timedelta

from paxos_ray.client.times import read_time
from paxos_ray.core.position import Position
from paxos_ray.machines.values.checks import flag, native, seconds
from paxos_ray.released_names import keep_names
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives.encrypted import check_encryption
from paxos_ray.storage.archives.layout import ArchivedSpan
from paxos_ray.storage.backups.encryption import load_pyrage
from paxos_ray.storage.filesystems import CONTAINER, IN_CONTAINER, filesystem_of
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.storage.locations import check_atomic_writes, delete, read_bytes, url_of, write_bytes
from paxos_ray.storage.paths import PathName, check_lasting, is_same, is_url
from paxos_ray.wire.errors import InvalidArgument, NotStored, ShortRetention, StorageError
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import recovery_count, root_of
from paxos_ray.wire.urls import redact_url

_DAY_S = 86_400

_MAX_CLOCK_SKEW = timedelta(minutes=1)
"""The largest expected difference between the clocks of two nodes."""


def archived(url: PathName) -> tuple[ArchivedSpan, ...]:
    """List the spans of time in the archive at the path or URL `url`, oldest first. `restore` can
    bring back every moment of each span. Between two spans is a gap, or another island has taken
    over.

    A new span also begins after a launch without `archive`, and after a launch from an earlier copy
    of the stored files. After the latter, a position can occur twice. As the `at` of `restore` it
    then means its later occurrence, so pass a time to get the earlier one.

    A running island looks for missing files of its archive every ten minutes and at its shutdown,
    and archives its state again if any is gone. One loss goes unnoticed: that of the very last
    objects at a URL, if the island ended without `shutdown`.

    Raises `StorageError` if it cannot be read, `InvalidArgument`."""
    return tuple(archive.spans(url_of(url, "an archive")))


def archive_of(archive: PathName | None) -> str | None:
    """The URL or the absolute path of the archive to write. Raises `InvalidArgument`. Warns if it
    would be deleted with a container."""
    if archive is None:
        return None
    url = url_of(archive, "archive").rstrip("/")
    check_lasting(url, "archive")
    if not is_url(url) and filesystem_of(url)[0] in CONTAINER:
        warnings.warn(f"{IN_CONTAINER}: {url}. Use a volume or a URL", NotStored, stacklevel=3)
    return url


def parse_retention(keep: object, has_archive: bool) -> float:
    """The retention period `keep` in seconds. Raises `InvalidArgument`. Warns the caller of
    `launch` if a number may have been meant as days."""
    keep_s = seconds("keep", keep)
    if not 60 <= keep_s <= 1e10:
        raise InvalidArgument(
            f"keep must be at least a minute, not {keep!r}: a bare number means seconds, so pass a "
            "timedelta, such as timedelta(days=30)"
        )
    if has_archive and not isinstance(keep, timedelta) and keep_s < _DAY_S:
        warnings.warn(
            f"keep={keep_s:g} means seconds, so the archive deletes all moments that are older "
            f"than {keep_s:g} s: pass timedelta(days={keep_s:g}) if you meant days, or else "
            f"timedelta(seconds={keep_s:g})",
            ShortRetention,
            stacklevel=3,
        )
    return keep_s


def parse_moment(at: object) -> datetime | Position | None:
    """Convert the argument `at` to a time or a position. Both may be given as text. A time without
    a zone is local time. Raises `InvalidArgument`."""
    moment: object = native(at)
    if isinstance(moment, str):
        try:
            government, slash, entry = moment.partition("/")
            moment = Position(int(government), int(entry)) if slash else read_time(moment)
        except ValueError:
            moment = None
    if isinstance(moment, datetime):
        moment = moment.astimezone(UTC)
        if moment > datetime.now(UTC) + _MAX_CLOCK_SKEW:
            raise InvalidArgument(f"at must not be in the future: {at!r}")
        return moment
    if isinstance(moment, Position):
        return moment
    if at is None:
        return None
    raise InvalidArgument(
        "at must be a datetime or a Position, or one as text, such as '2026-01-31 15:00' or '5/17',"
        f" not {at!r}"
    )


def parse_restore_options(
    from_backup: object, at: object, accept_loss: object, hold: object
) -> tuple[datetime | Position | None, bool, bool | None]:
    """The checked arguments `at`, `accept_loss` and `hold`. Raises `InvalidArgument`."""
    moment = parse_moment(at)
    if moment is not None and from_backup is None:
        raise InvalidArgument("at needs from_backup, the archive that has the moment")
    accepts_loss = flag("accept_loss", accept_loss)
    if accepts_loss and from_backup is None:
        raise InvalidArgument("accept_loss needs from_backup: for a stored island, use recover")
    holds = None if hold is None else flag("hold", hold)
    if holds and from_backup is None:
        raise InvalidArgument("hold needs from_backup: only a restored island can be held")
    return moment, accepts_loss, holds


def check_not_behind(url: str, plan: RestartPlan) -> None:
    """Raise `StorageError` if the island's archive has writes that the files of this plan lack."""
    own = [
        each for each in archive.folders(url) if root_of(each.republic) == root_of(plan.republic)
    ]
    for last in own[-1:]:
        reach = max(file.reach for file in plan.returning)
        is_recovered = recovery_count(last.republic) > recovery_count(plan.republic)
        is_ahead = last.republic == plan.republic and any(
            span.last > reach for span in archive.spans_in(last)
        )
        if is_recovered or is_ahead:
            raise StorageError(
                url,
                "it has writes that the island's folder lacks, so the folder is an old copy, or "
                "the island has gone on elsewhere. To go on from the archive, pass it as "
                "from_backup, with another folder. To go on from the folder, use another archive",
            )


def check_archive(
    settings: Settings, republic: str = "", source: PathName | None = None, on_nodes: bool = True
) -> None:
    """Raise `StorageError` if this process cannot use the archive, or with `on_nodes` a node; or if
    it belongs to another island than the one with the cluster id `republic`. An island whose
    `source` is this archive may continue it."""
    url = settings.archive
    if url is None:
        return
    folders = archive.folders(url)
    if folders and root_of(folders[-1].republic) != root_of(republic):
        if source is None or not is_same(url_of(source), url):
            shown = redact_url(url)
            call = "restore(…, " if on_nodes else "embed(…, from_backup="
            raise StorageError(
                url,
                f"it contains the archive of another island, {folders[-1].island!r}: continue that "
                f"with paxos_ray.{call}{shown!r}, archive={shown!r}), or use another place",
            )
    check_encryption(url, encrypts=bool(settings.encrypt_to))
    check_atomic_writes(url)
    test_file = f"{url}/.test-{uuid.uuid4().hex}"
    write_bytes(test_file, b"test")
    try:
        if on_nodes:
            from paxos_ray.island.checks import failing_nodes

            try_node = _try_encrypting_on_node if settings.encrypt_to else _try_on_node
            for address, reason in failing_nodes(try_node, test_file, settings):
                raise StorageError(url, f"the node at {address} cannot use it: {reason}")
    finally:
        delete([test_file])


def _try_encrypting_on_node(test: str) -> str | None:
    """`_try_on_node` for an encrypted archive. On a node whose release cannot encrypt, this
    function does not exist, so the task fails."""
    try:
        load_pyrage()
    except StorageError as error:
        return error.why
    return _try_on_node(test)


def _try_on_node(test: str) -> str | None:
    """Read the file `test`, and write one beside it. Returns None if that works on this node,
    otherwise the problem and its remedy. Other releases run this task by its name."""
    try:
        problem = None if next(read_bytes([test])) == b"test" else "the content differs"
    except StorageError as error:
        problem = error.why
    if problem is not None:
        return (
            f"it cannot read a file that this process wrote there ({problem}). Use a filesystem "
            "that all nodes share, or a URL for which all have credentials"
        )
    own_file = f"{test}-{uuid.uuid4().hex}"
    try:
        write_bytes(own_file, b"test")
    except StorageError as error:
        return f"it can read there, but not write ({error.why}). Give every node the right to write"
    with contextlib.suppress(StorageError):  # an archive works without deleting, with an alarm
        delete([own_file])
    return None


keep_names(__name__)
