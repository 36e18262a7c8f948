"""Client-side archive access: listing and prelaunch checks.

Only the node check requires Ray.
"""

import contextlib
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from paxos_ray.island.archives.history import has_later_restore, is_outdated
from paxos_ray.island.stored_launch import history_of
from paxos_ray.released_names import keep_names
from paxos_ray.storage.archives import layout as archive
from paxos_ray.storage.archives.layout import ArchivedSpan, are_unfinished
from paxos_ray.storage.backups.encryption import load_pyrage
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.storage.locations import (
    check_atomic_writes,
    check_parent,
    delete,
    read_bytes,
    store_timeout,
    url_of,
    write_bytes,
)
from paxos_ray.storage.paths import PathName, is_same, is_url
from paxos_ray.wire.errors import (
    NotStored,
    StorageError,
    warn_caller,
)
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.signing import root_of
from paxos_ray.wire.urls import redact_url

START_TIMEOUT_S = 10.0
"""How long startup waits for an unresponsive store."""

_RECENTLY = timedelta(minutes=5)  # idle clients cause about one write a minute


def archived(url: PathName) -> tuple[ArchivedSpan, ...]:
    """List the time spans that an archive can restore, oldest first.

    `restore` can bring back any moment within a span. Between two spans, either there is a gap or
    another island took over the archive.

    Args:
        url: The path or URL of the archive.

    Raises:
        StorageError: The archive cannot be read, or a URL's bucket or parent directory does not
            exist.
        InvalidArgument: `url` is invalid.

    #### When a new span starts

    A new span also starts after a launch with `archive=False`. If a position occurs in two spans,
    passing it as `at` to `restore` selects the later one, so pass a time to select the earlier one.

    #### Missing files

    A running island checks for missing archive files every ten minutes and at shutdown, and
    archives its state again if any are gone. One kind of loss goes undetected: losing the very last
    objects at a URL after the island stopped without `shutdown`.
    """
    location = url_of(url, "an archive")
    spans = tuple(archive.spans(location))
    if not spans and is_url(location):  # a path's parents are created with the archive
        check_parent(location)
    return spans


@contextlib.contextmanager
def reaching_store(has_files: bool) -> Iterator[None]:
    """Make startup requests fail fast if the store is unavailable.

    If `has_files` is true, the error explains how to start the island anyway.
    """
    try:
        with store_timeout(START_TIMEOUT_S):
            yield
    except StorageError as error:
        if not has_files:
            raise
        failure = StorageError(
            error.path,
            f"{error.why.rstrip('.')}. The island did not start, because its files might be older "
            "than its archive. If you know that they are current, start without the archive: pass "
            "archive=False (--no-archive) and no auto_restore. Archiving resumes when you pass it "
            "again",
        )
        failure.errno = error.errno
        raise failure from error.__cause__


def check_not_behind(url: str, plan: RestartPlan) -> None:
    """Raise `StorageError` if the archive has writes missing from the plan's files."""
    with reaching_store(has_files=True):
        is_behind = is_outdated(url, history_of(plan), plan)
    if is_behind:
        raise StorageError(
            url,
            "it has writes that the island's folder lacks, so the folder is an old copy, or "
            "the island has continued elsewhere. To continue from the archive, restore it into an "
            "empty folder. To continue from the folder, use another archive",
        )


def check_may_take_over(url: str, plan: RestartPlan) -> None:
    """Raise `StorageError` if these restored files would displace a later restore.

    The check works even after the files' own part of the archive has expired.
    """
    with reaching_store(has_files=True):
        last = archive.folders(url)[-1:]
        is_foreign = any(root_of(folder.republic) != root_of(plan.republic) for folder in last)
        is_taken = is_foreign and has_later_restore(url, plan)
    if is_taken:
        raise _taken_over(url, last[0].island)


def _taken_over(url: str, island: str) -> StorageError:
    return StorageError(
        url,
        f"it is now the archive of another island, {island!r}, which took it over. These files may "
        "have writes that it is missing. To keep them, start with a new archive. If the other "
        "island is the right one, restore into an empty folder",
    )


def warn_of_held_takeover(settings: Settings) -> None:
    """Warn if a held copy is about to take over an archive that seems to be in use."""
    if settings.archive is None:
        return
    for folder in archive.folders(settings.archive)[-1:]:
        ages = [datetime.now(UTC) - span.until for span in archive.spans_in(folder)]
        if ages and min(ages) < _RECENTLY:
            text = (
                f"the held copy {settings.island!r} is taking over the archive "
                f"{redact_url(settings.archive)}, which island {folder.island!r} wrote "
                f"{max(0, min(ages).total_seconds()):.0f} s ago. That island may still be running, "
                "and its writes will no longer be archived. To only look at the data, omit archive"
            )
            warn_caller(NotStored(text))


def check_archive(
    settings: Settings,
    republic: str = "",
    source: PathName | None = None,
    on_nodes: bool = True,
    are_keys_known: bool = True,
) -> None:
    """Raise `StorageError` if the archive is unusable or belongs to another island.

    Access is tested from this process and, if `on_nodes` is true, from the nodes. `republic` is
    this island's cluster ID. An island whose `source` is this archive may continue it, and any
    restore may take over from interrupted restores. A restore that has yet to read its keys from
    `source` passes False for `are_keys_known`, and calls this again once it has them.
    """
    url = settings.archive
    if url is None:
        return
    with reaching_store(has_files=bool(republic)):
        folders = archive.written_folders(url)
    if folders and root_of(folders[-1].republic) != root_of(republic):
        if any(root_of(folder.republic) == root_of(republic) for folder in folders):
            raise _taken_over(url, folders[-1].island)
        if source is None or not (is_same(url_of(source), url) or are_unfinished(url, folders)):
            shown = redact_url(url)
            call = "restore(…, " if on_nodes else "embed(…, from_backup="
            raise StorageError(
                url,
                f"it contains the archive of another island, {folders[-1].island!r}: continue "
                f"that island with paxos_ray.{call}{shown!r}, archive={shown!r}, hold=False) if it "
                "is no longer running, or use another place",
            )
    from paxos_ray.storage.archives.writer import TEST_PREFIX

    if are_keys_known:
        from paxos_ray.storage.archives.encrypted import check_encryption

        check_encryption(url, encrypts=bool(settings.encrypt_to))
    check_atomic_writes(url)
    test_file = f"{url}/{TEST_PREFIX}{uuid.uuid4().hex}"
    with reaching_store(has_files=bool(republic)):
        write_bytes(test_file, b"test")
    try:
        if on_nodes:
            from paxos_ray.island.checks import failing_nodes

            try_node = _try_encrypting_on_node if settings.encrypt_to else _try_on_node
            for address, reason in failing_nodes(try_node, test_file, settings):
                raise StorageError(url, f"the node at {address} cannot use it: {reason}")
    finally:
        # If this file is left behind and the archiver cannot delete files either, it raises an
        # alarm.
        with contextlib.suppress(StorageError), store_timeout(START_TIMEOUT_S):
            delete([test_file])


def _try_encrypting_on_node(test: str) -> str | None:
    """Run `_try_on_node` for an encrypted archive.

    Releases without encryption do not have this function, so the task fails on their nodes.
    """
    try:
        load_pyrage()
    except StorageError as error:
        return error.why
    return _try_on_node(test)


def _try_on_node(test: str) -> str | None:
    """Check that this node can read the file `test` and write another next to it.

    Returns None on success, or else the problem and how to fix it. Other releases run this task by
    name.
    """
    try:
        with store_timeout(START_TIMEOUT_S):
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
        return f"it can read there, but not write ({error.why}). Give every node write permission"
    with contextlib.suppress(StorageError):  # failed deletes only cause an alarm
        delete([own_file])
    return None


keep_names(__name__)
