"""Starts the first citizen of an island with the state in a backup or an archive.

The island gets its coordinator, and so its clients, only when that citizen has the state and all
large values, and has stored them. A restore that is interrupted before leaves a mark on the nodes,
and perhaps that citizen and its file. None of these has anything that was acknowledged, so the next
restore replaces them.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Iterator

import ray

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership.stored_files import (
    ENDING_S,
    FILES_POLL_INTERVAL_S,
    list_files,
    run_on_nodes,
)
from paxos_ray.coordinator.relaying.members import Member, find
from paxos_ray.island.large_values import stored_values
from paxos_ray.island.recovery import marker
from paxos_ray.island.state_copy import PATIENCE_S
from paxos_ray.island.stored import survey_unused
from paxos_ray.storage.directory import delete_lock, delete_unfinished, mark_restore
from paxos_ray.storage.inventory import is_unfinished
from paxos_ray.transport.ray_calls import names
from paxos_ray.wire.errors import NotAdmitted, StorageError, TimedOut, error_line
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.settings import CITIZEN, RECOVERY, Settings
from paxos_ray.wire.signing import Credentials


@contextlib.contextmanager
def marked(name: str, settings: Settings, shared: bool) -> Iterator[None]:
    """A context in which the island's directory is marked as that of an unfinished restore. After
    an error, it is as before. Raises `StorageError` if an island is stored there."""
    directory = settings.storage
    if directory is None:
        yield
        return
    files = survey_unused(name, settings, shared)
    if files and not is_unfinished(files):
        raise StorageError(
            directory,
            f"an island named {name!r} is stored there already: launch it without a backup, or "
            "delete it first with `paxos-ray storage erase`",
        )
    run_on_nodes(mark_restore, directory, True, num_cpus=settings.num_cpus)
    run_on_nodes(delete_unfinished, [file.path for file in files])
    try:
        yield
    except Exception:
        with contextlib.suppress(Exception):  # then the mark stays
            left = list_files(directory)[1]
            if is_unfinished(left):
                run_on_nodes(delete_unfinished, [file.path for file in left])
                run_on_nodes(delete_lock, directory)
            if not files:
                run_on_nodes(mark_restore, directory, False)
        raise
    run_on_nodes(mark_restore, directory, False)


def finish(name: str, first: Member, folder: str) -> list[Content]:
    """Give the first citizen the large values in `folder`, and have it store its state. Returns
    the values that it got. Raises `StorageError`, `TimedOut`."""
    given = []
    try:
        _, contents, keys = first.citizen.lacking_values.remote(sys.maxsize).get()
        lacking = {Content(*each): named for each, named in zip(contents, keys, strict=True)}
        for value in stored_values(name, folder, lacking):
            for number, piece in enumerate(value.pieces()):
                first.keep_piece(tuple(value.content), number, piece).get()
            given.append(value.content)
        first.citizen.finish_restore.remote().get()
    except CallFailed as error:
        raise TimedOut(
            f"island {name!r}: its first citizen ended: {error_line(error, -1)}"
        ) from None
    return given


def end_interrupted(name: str, credentials: Credentials) -> None:
    """Kill the citizen that an interrupted restore has left on the cluster, if there is one. Raises
    `RecoveryRefused` if the island is being started."""
    there = names(name)
    if not there or not all(each.startswith(CITIZEN) for each in there):
        return
    ending = {RECOVERY}
    with marker(name):
        for member in find(name, credentials):
            with contextlib.suppress(CallFailed, NotAdmitted):
                if member.citizen.testify.remote(None).get(PATIENCE_S).restoring:
                    ray.kill(member.handle)
                    ending.add(CITIZEN + member.id)
    deadline = time.monotonic() + ENDING_S
    while ending.intersection(names(name)) and time.monotonic() < deadline:
        time.sleep(FILES_POLL_INTERVAL_S)
