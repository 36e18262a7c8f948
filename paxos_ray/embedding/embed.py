"""`embed`: its arguments, and the islands that this process has embedded."""

# ruff: noqa: SLF001 - the handle's private members are for this module

from __future__ import annotations

import os
import threading

from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.embedding.island import EmbeddedIsland
from paxos_ray.embedding.program import stop_with_program
from paxos_ray.embedding.running import RunningIsland
from paxos_ray.handles.island_objects import check_quota_bytes
from paxos_ray.island.island import Island, embedded_islands
from paxos_ray.island.names import check_name, directory_of
from paxos_ray.machines.pickling.applications import refuse_in_import
from paxos_ray.machines.values.checks import Duration, milliseconds
from paxos_ray.retry import Deadline
from paxos_ray.storage.paths import PathName
from paxos_ray.wire.errors import InvalidArgument, NameTaken
from paxos_ray.wire.settings import SESSION_LEAST_MS, SESSION_MS, Limits, Settings
from paxos_ray.wire.signing import credentials_of

_islands: dict[str, EmbeddedIsland] = {}
_lock = threading.RLock()


def embed(
    name: str,
    *,
    storage: PathName,
    limits: Limits | None = None,
    quota_bytes: int | None = None,
    session_ms: Duration = SESSION_MS,
    secret: str | bytes | None = None,
    storage_sync: bool = True,
    timeout_s: Duration = 5.0,
) -> Island:
    """Run the island `name` in this process, without a Ray cluster. Its files are in the folder
    `storage`, and it goes on from those that are there.

    - `limits`, `quota_bytes`, `session_ms`, `secret`, `storage_sync`: as for `launch`.
    - `timeout_s`: how long to wait for another process that has the island, in seconds.

    Raises `StorageError`, `NameTaken`, `NotAdmitted`, `InvalidArgument`."""
    refuse_in_import("embed")
    name = check_name(name)
    if (directory := directory_of(storage, name, "storage")) is None:
        raise InvalidArgument("storage must be a folder: for tests, use paxos_ray.testing.island")
    credentials = credentials_of(name, secret)
    quota_bytes = check_quota_bytes(quota_bytes)
    deadline = Deadline(seconds_of(timeout_s))
    settings = Settings(
        limits=Limits() if limits is None else limits,
        session_ms=milliseconds("session_ms", session_ms, SESSION_LEAST_MS),
        storage=directory,
        storage_sync=storage_sync,
        island=name,
    )
    with _lock:
        if (present := _islands.get(name)) is not None:
            running = present._running
            if running.server.running and running.thread.error is None:
                if os.path.realpath(directory) != os.path.realpath(running.ownership.directory):
                    raise NameTaken(
                        f"this process has embedded another island named {name!r}, in "
                        f"{running.ownership.directory}: shut that down first"
                    )
                return present._admit(secret)
            running.stop(deadline.left_s())
        running = RunningIsland(settings, credentials, deadline)
        stop_with_program(running)
        island = _islands[name] = EmbeddedIsland(running, os.fsdecode(storage))
        embedded_islands[name] = island._admit
    if quota_bytes is not None:
        island.set_quota(quota_bytes)
    return island
