"""The archive of an island as its users see it: what is there, what can be restored, and whether a
new island may write there."""

from __future__ import annotations

import contextlib
import logging
import time
import uuid
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from paxos_ray.client.interfaces import CallFailed, Link
from paxos_ray.core.position import Position
from paxos_ray.island.checks import failures
from paxos_ray.machines.values.checks import native, seconds
from paxos_ray.storage import archive
from paxos_ray.storage.archive import ArchivedSpan
from paxos_ray.storage.locations import check_replaces, delete, read_bytes, url_of, write_bytes
from paxos_ray.storage.paths import PathName, is_same, is_url
from paxos_ray.wire.errors import InvalidArgument, StorageError, TimedOut
from paxos_ray.wire.reports import Progress
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import root_of
from paxos_ray.wire.urls import redact_url

log = logging.getLogger("paxos_ray")

_AGAIN_S = 0.1
_CLOSE_S = 5.0

_AHEAD = timedelta(minutes=1)
"""The clocks of two nodes may differ by this."""


def archived(url: PathName) -> tuple[ArchivedSpan, ...]:
    """What the archive at the path or URL `url` has, oldest first. `restore` can bring back every
    moment of each span. Between two spans is a gap, or another island has taken over.

    Raises `StorageError` if it cannot be read, `InvalidArgument`."""
    return tuple(archive.spans(url_of(url, "an archive")))


def keep_of(keep: object) -> float:
    """How long moments are kept, in seconds. Raises `InvalidArgument`."""
    kept_s = keep.total_seconds() if isinstance(keep, timedelta) else seconds("keep", keep)
    if not 60 <= kept_s <= 1e10:
        raise InvalidArgument(f"keep must be a timedelta of at least a minute, not {keep!r}")
    return kept_s


def moment_of(at: object) -> datetime | Position | None:
    """The moment that a user has given: a time, in local time unless it says otherwise, or a
    position; both also as text. Raises `InvalidArgument`."""
    found: object = native(at)
    if isinstance(found, str):
        text = found.strip()
        try:
            government, slash, entry = text.partition("/")
            found = Position(int(government), int(entry)) if slash else datetime.fromisoformat(text)
        except ValueError:
            found = None
    if isinstance(found, datetime):
        found = found.astimezone(UTC)
        if found > datetime.now(UTC) + _AHEAD:
            raise InvalidArgument(f"at must not be in the future: {at!r}")
        return found
    if isinstance(found, Position):
        return found
    if at is None:
        return None
    raise InvalidArgument(
        "at must be a datetime or a Position, or one as text, such as '2026-01-31 15:00' or '5/17',"
        f" not {at!r}"
    )


def check_archive(settings: Settings, republic: str = "", source: PathName | None = None) -> None:
    """Raise `StorageError` if the nodes cannot use the archive, or if it has another island than
    that with the cluster id `republic`. One that is restored from this very archive, as `source`,
    may continue it."""
    url = settings.archive
    if url is None:
        return
    there = archive.folders(url)
    if there and root_of(there[-1].republic) != root_of(republic):
        if source is None or not is_same(url_of(source), url):
            shown = redact_url(url)
            raise StorageError(
                url,
                f"it has the archive of another island, {there[-1].island!r}: continue that with "
                f"paxos_ray.restore(…, {shown!r}, archive={shown!r}), or use another place",
            )
    check_replaces(url)
    test = f"{url}/.test-{uuid.uuid4().hex}"
    write_bytes(test, b"test")
    try:
        for address, why in failures(_try_on_node, test, settings.num_cpus):
            raise StorageError(url, f"the node at {address} cannot use it: {why}")
    finally:
        delete([test])


def _try_on_node(test: str) -> str | None:
    """Read the file `test`, and write one beside it. Returns why that fails on this node, and what
    to do; None if it works."""
    try:
        why = None if next(read_bytes([test])) == b"test" else "another content"
    except StorageError as error:
        why = error.why
    if why is not None:
        return (
            f"it does not find there what this process writes ({why}). Use a filesystem that all "
            "nodes share, or a URL for which all have credentials"
        )
    own = f"{test}-{uuid.uuid4().hex}"
    try:
        write_bytes(own, b"test")
    except StorageError as error:
        return f"it can read there, but not write ({error.why}). Give every node the right to write"
    with contextlib.suppress(StorageError):  # an archive works without deleting, with an alarm
        delete([own])
    return None


def finishing(link: Link, look: Callable[[], Progress], deadline: float) -> Callable[[], None]:
    """Have the leader write the rest of the log to the island's archive: it knows of every
    acknowledged write. Returns a function that does so once more, when nobody can write to the
    island any more. `look` returns the present progress of the island, and `deadline` is monotonic
    time. Raises `StorageError`, `TimedOut`."""
    progress = look()
    _close_parts(link, progress, deadline)
    while True:
        government = progress.government
        leader = None if government is None else link.citizen(government.leader)
        if leader is not None and _has_written(leader, deadline):
            break
        if time.monotonic() > deadline:
            raise TimedOut("the leader has not written the rest of the log to the archive")
        time.sleep(_AGAIN_S)  # there may be another leader soon
        progress = look()
    with contextlib.suppress(CallFailed):
        if leader.lacking_values.remote(1).get(max(0.1, deadline - time.monotonic()))[1]:
            for other in filter(None, map(link.citizen, progress.living)):  # they may have them
                _has_written(other, deadline)

    def again() -> None:
        try:
            written = _has_written(leader, deadline)
        except StorageError as error:
            log.error("the last entries are missing in the archive: %s", error)
        else:
            if not written:
                log.error("the last entries are missing in the archive: the leader has ended")

    return again


def _close_parts(link: Link, progress: Progress, deadline: float) -> None:
    """Have the citizen that writes an archive at a URL close its file, since the loss of a last
    part cannot be noticed. If that fails, the parts stay, and are read as after a crash."""
    if progress.government is not None and is_url(progress.settings.archive or ""):
        citizen = link.citizen(archive.archiving_citizen(progress.government))
        now = time.monotonic()
        if citizen is not None:
            with contextlib.suppress(StorageError):
                _has_written(citizen, now + min(_CLOSE_S, (deadline - now) / 4))


def _has_written(leader: Any, deadline: float) -> bool:
    """Have this citizen write all that it has applied. Returns False if it does not answer."""
    try:
        leader.archive.remote().get(max(0.1, deadline - time.monotonic()))
    except CallFailed:
        return False
    return True
