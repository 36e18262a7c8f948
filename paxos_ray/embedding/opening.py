"""Starts an embedded island's citizen from its directory, or creates a new island."""

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.embedding import folder
from paxos_ray.island.stored_launch import (
    Omitted,
    check_secret,
    for_next_launch,
    history_of,
    latest_options,
    log_creation,
    with_remembered,
)
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.storage.directory import mark_restore
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.storage.locations import as_folder_error
from paxos_ray.wire.errors import UnknownIsland
from paxos_ray.wire.reports import Identity, InitialState
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials

NODE = "embedded"
"""The ID and address of an embedded island's node."""

type End = Callable[[str], None]
"""See `Surroundings.end`."""

LONG_START_S = 0.5
"""If startup uses more CPU time than this, it also writes any checkpoint that is due."""

_FOUNDER = "founder"


def start_citizen(
    settings: Settings, credentials: Credentials, end: End, omitted: Omitted, create: bool
) -> Citizen:
    """Start the citizen in a directory that this process owns.

    Raises `StorageError` or `NotAdmitted`, or `MissingFiles` if there is no island and `create` is
    False.
    """
    directory = Path(str(settings.storage))
    with as_folder_error(directory):
        plan = folder.plan_alone(settings.island, directory, folder.own_files(directory))
        if plan is not None:
            began_s = time.thread_time()
            citizen = resume(plan, settings, credentials, end, omitted)
            if time.thread_time() - began_s > LONG_START_S:
                _save_replayed_rows(citizen)
            return citizen
        if not create:
            raise folder.not_stored(settings.island, directory)
        if settings.archive is not None:
            from paxos_ray.island.archives.access import check_archive

            check_archive(settings, on_nodes=False)
        log_creation(settings)
        republic = uuid.uuid4().hex
        identity = Identity(_FOUNDER, republic, republic, founder=True)
        folder.mark_founding(directory)
        return stored(new_citizen(identity, for_next_launch(settings, None), credentials, end))


def _save_replayed_rows(citizen: Citizen) -> None:
    """Write a due checkpoint now instead of in the background.

    A short program exits before a large background checkpoint finishes, so every start would replay
    the same log.
    """
    persistence = citizen.persistence
    assert persistence is not None
    with closed_on_error(citizen):
        if citizen.state.applied_log.replica.is_in_file and persistence.disk.is_due:
            persistence.save()


@contextmanager
def closed_on_error(citizen: Citizen) -> Iterator[None]:
    """Close a starting citizen if the block raises."""
    try:
        yield
    except BaseException:
        citizen.close()
        raise


def start_for_visit(settings: Settings, credentials: Credentials, end: End) -> Citizen:
    """Start the citizen for a command.

    The island keeps the settings from its last start and leaves archiving to the next one. Raises
    `UnknownIsland` in addition to the errors from `start_citizen`.
    """
    name, directory = settings.island, Path(str(settings.storage))
    with as_folder_error(directory):
        plan = folder.plan_alone(name, directory, folder.own_files(directory))
    if plan is None or (options := latest_options(plan)) is None:
        raise UnknownIsland(f"no island {name!r} is stored in {directory.parent}")
    check_secret(plan, credentials)
    last, target = options
    history = history_of(plan)
    if last.archive is not None and history != last.history:
        # The visit adds entries, which must not be attributed to the last launch.
        with closing(CitizenFile(Path(plan.returning[0].path))) as file:
            file.replace_options(replace(last, history=history), target)
    # The launch ID is unchanged, so these changes are not stored in the file.
    settings = replace(
        last, storage=str(directory), island=name, python=PYTHON, archive=None, record=None
    )
    return new_citizen(_returning(plan), settings, credentials, end)


def resume(
    plan: RestartPlan,
    settings: Settings,
    credentials: Credentials,
    end: End,
    omitted: Omitted,
    source: str | None = None,
) -> Citizen:
    """Start the citizen from its file, with new settings.

    If it was restored from `source`, it may not have taken over that archive yet.
    """
    check_secret(plan, credentials)
    settings = with_remembered(settings, omitted, plan)
    if settings.archive is not None:
        from paxos_ray.island.archives.access import (
            check_archive,
            check_may_take_over,
            check_not_behind,
        )

        check_archive(settings, plan.republic, source, on_nodes=False)
        check_not_behind(settings.archive, plan)
        if source is not None:
            check_may_take_over(settings.archive, plan)
    settings = for_next_launch(settings, plan)
    return stored(new_citizen(_returning(plan), settings, credentials, end))


def new_citizen(
    identity: Identity,
    settings: Settings,
    credentials: Credentials,
    end: End,
    initial: InitialState | None = None,
) -> Citizen:
    """Create the only citizen of an island in this process."""
    surroundings = Surroundings(NODE, NODE, None, was_restarted=False, is_guest=True, end=end)
    own = credentials.under(identity.republic)
    return Citizen(identity, settings, TargetSize(1, 1), initial, own, surroundings=surroundings)


def stored(citizen: Citizen) -> Citizen:
    """Mark the citizen's directory as containing an island. Closes the citizen on error."""
    settings = citizen.state.settings
    assert settings.storage is not None
    assert citizen.persistence is not None
    with closed_on_error(citizen):
        citizen.persistence.disk.flush()
        folder.mark_stored(Path(settings.storage), settings.storage_sync)
        mark_restore(settings.storage, unfinished=False)
    return citizen


def _returning(plan: RestartPlan) -> Identity:
    (file,) = plan.returning
    return Identity(file.id, file.republic, file.cookie, founder=False, returns=True)
