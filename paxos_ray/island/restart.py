"""Restarts a stored island from its citizens' files.

Finds the files on the cluster's nodes and starts a process on each file's node. The citizens then
elect a leader, as they would after any other pause.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence, Set
from pathlib import Path

import ray
from ray.exceptions import RayError

from paxos_ray.client import blocking
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.stored_files import (
    ENDING_S,
    FILES_POLL_INTERVAL_S,
    READ_BYTES_PER_S,
    list_files,
    run_on_node,
    start_again,
)
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.island.checks import check_storage_directories
from paxos_ray.island.events import tell_citizens
from paxos_ray.island.stored_launch import check_secret, latest_options
from paxos_ray.retry import Deadline
from paxos_ray.storage.file import USED, citizen_id_of
from paxos_ray.storage.inventory import RestartPlan, StoredCitizen, check_not_embedded, plan_restart
from paxos_ray.storage.listing import fault
from paxos_ray.system.logs import log
from paxos_ray.transport.killed_actors import has_had_process
from paxos_ray.transport.lookup import roots_of
from paxos_ray.transport.ray_calls import actors_of, find_named, names
from paxos_ray.wire.errors import (
    IslandError,
    MissingFiles,
    NameTaken,
    StorageError,
    TimedOut,
    error_line,
    storage_error_in,
)
from paxos_ray.wire.events import DAMAGE, counted, event_now
from paxos_ray.wire.settings import CITIZEN, Settings, TargetSize
from paxos_ray.wire.signing import NO_SECRET, Credentials


def list_unused_files(name: str, settings: Settings, shared: bool) -> list[StoredCitizen]:
    """List the files of an island that is about to start.

    Raises `StorageError` if the directory is unsuitable or a program has embedded the island, and
    `NameTaken` if citizens on this cluster are still using their files.
    """
    assert settings.storage is not None
    directories, files = list_files(settings.storage, Needs.of_citizen(settings), create=True)
    check_not_embedded(files)
    check_storage_directories(directories, settings, shared)
    if any(file.used for file in files) and actors_of(name, CITIZEN):
        raise without_coordinator(name)
    return files


def is_left_by_crash(name: str, id: str, plan: RestartPlan) -> bool:
    """Return whether a citizen that Ray lists is a leftover that the restart can ignore.

    If not, the citizen `id` may hold data from another island with this name.
    """
    actor = find_named(CITIZEN + id, name)
    if actor is None:
        return True
    is_name_needed = any(file.id == id for file in plan.returning)
    if is_name_needed or roots_of({id: actor}, NO_SECRET):  # a rejection counts as a response
        return False
    # Ray may not have noticed yet that the citizen's node is lost, or the citizen's creator died
    # before it started.
    return id in plan.government.citizens or not has_had_process(actor)


def without_coordinator(name: str) -> NameTaken:
    """Build the error for launching an island that has only citizens left."""
    return NameTaken(
        f"an island named {name!r} exists, but has permanently lost its coordinator: recover it "
        "with paxos_ray.recover or `paxos-ray recover`"
    )


def await_files(
    name: str,
    settings: Settings,
    credentials: Credentials,
    shared: bool,
    deadline: Deadline,
    may_create: bool = True,
) -> RestartPlan | None:
    """Return the restart plan, or None if there are no files and `may_create` is true.

    While voters are missing, waits for nodes that may still join. Raises `MissingFiles`,
    `StorageError`, `NotAdmitted` or `NameTaken`.
    """
    while True:
        plan = plan_restart(name, list_unused_files(name, settings, shared))
        if plan is None and not may_create:
            if deadline.expired:
                raise no_files_error(settings)
            blocking.sleep(FILES_POLL_INTERVAL_S)
            continue
        if plan is None or plan.enough:
            check_secret(plan, credentials)
            return plan
        damaged = {citizen_id_of(file.path) for file in plan.unusable if not file.used}
        if deadline.expired or damaged.issuperset(plan.missing):
            raise _missing_files_error(name, plan)
        blocking.sleep(FILES_POLL_INTERVAL_S)


def no_files_error(settings: Settings) -> MissingFiles:
    """Build the error for an island that has no files and may not be created."""
    return MissingFiles(
        f"no node has files of island {settings.island!r} in {settings.storage}, and create=False "
        "(--no-create) forbids starting an empty one. Check the path, and wait until the nodes "
        "with the files have joined the cluster. If the files are lost, restore a backup. For a "
        "first launch, omit the option"
    )


def _missing_files_error(name: str, plan: RestartPlan) -> MissingFiles:
    directory = Path((*plan.returning, *plan.stale)[0].path).parent
    unusable = "".join(f"{file.path}: {file.problem}. " for file in plan.unusable)
    advice = "Wait until their nodes have joined the cluster. If they never come back"
    if {citizen_id_of(file.path) for file in plan.unusable}.issuperset(plan.missing):
        advice = "If you cannot repair these files or put them back"
    return MissingFiles(
        f"island {name!r} is stored in {directory}, but too few of its voters have a file that can "
        f"be used; missing: {format_missing_voters(plan)}. {unusable}"
        f"{advice}, recover the island with `paxos-ray recover {name} --storage {directory.parent}`"
    )


def format_missing_voters(plan: RestartPlan) -> str:
    """Format the missing voters' IDs along with their last node addresses."""
    citizens = plan.government.citizens
    addresses = {
        id: citizens[id].properties.get("address") for id in plan.missing if id in citizens
    }
    return ", ".join(f"{id} ({addresses[id]})" if addresses.get(id) else id for id in plan.missing)


@contextlib.contextmanager
def started(
    name: str,
    plan: RestartPlan,
    settings: Settings,
    target: TargetSize,
    credentials: Credentials,
    deadline: Deadline,
    keep_running: bool = True,
    recovering: bool = False,
    meanwhile: Callable[[], object] = bool,
) -> Iterator[None]:
    """Run the citizens in `plan` for the duration of the block.

    They are killed on exit, which loses no data, unless `keep_running` is true and there was no
    error. A citizen whose file turns out to be damaged counts as missing.

    If `recovering` is true, no majority is required, and replayed calls may have different
    outcomes. `deadline` is extended by the time needed to read the files. `meanwhile` is called
    while the processes start.

    Raises `TimedOut`, `StorageError` or `MissingFiles`.
    """
    deadline.postpone(sum(file.size for file in plan.returning) / READ_BYTES_PER_S)
    members: list[Member] = []
    with killed_on_error(name, members):
        members.extend(
            start_again(name, file, settings, target, credentials, recovering)
            for file in plan.returning
        )
        meanwhile()
        pairs = zip(plan.returning, members, strict=True)
        files = [_await_start(name, file, member, deadline) for file, member in pairs]
        remaining = plan_restart(name, [*files, *plan.unusable])
        assert remaining is not None
        if not remaining.enough and not recovering:
            raise _missing_files_error(name, remaining)
        for file in remaining.unusable:
            if not file.unfinished:
                log.warning("island %s starts without %s: %s", name, file.path, file.problem)
        if not recovering:
            running = [m for m, file in zip(members, files, strict=True) if not file.problem]
            _record_restart(running, remaining)
        yield
    if not keep_running:
        _kill(name, members)


def _record_restart(members: Sequence[Member], plan: RestartPlan) -> None:
    """Record a restart event on citizens that have started from their files."""
    text = f"The island restarted from the files of {counted(len(members), 'replica')}."
    options, is_safe = latest_options(plan), False
    if options is None or not options[0].storage_sync:
        text += " They were not synced, so a power failure may have lost the last writes."
    elif len(plan.government.parliament) >= 3:
        is_safe = not any(event.kind in DAMAGE for event in tell_citizens(members, ()))
    tell_citizens(members, [event_now("resumed", "info", text, nothing_lost=is_safe)])


def _await_start(
    name: str, file: StoredCitizen, member: Member, deadline: Deadline
) -> StoredCitizen:
    """Wait for a citizen to start and return its file, with `problem` set if damaged.

    Raises `StorageError` or `TimedOut` if it fails to start for any other reason.
    """
    try:
        member.citizen.introduce.remote(None).get(deadline.left_s(at_least=0.1))
    except CallFailed as error:
        ray.kill(member.handle)
        damage = _find_damage(file) if not deadline.expired else None
        if damage is None:
            raise start_error(
                f"island {name!r}: citizen {file.id}", error_line(error, -1)
            ) from None
        return file._replace(problem=damage)
    return file


def _find_damage(file: StoredCitizen) -> str | None:
    """Describe the damage in an exiting citizen's file, or return None if none is found."""
    deadline = Deadline(ENDING_S)
    with contextlib.suppress(RayError):
        while not deadline.expired:
            problem: str | None = ray.get(run_on_node(file.node, fault, file.path))
            if problem != USED:
                return problem
            blocking.sleep(FILES_POLL_INTERVAL_S)
    return None


def start_error(citizen: str, last_line: str) -> StorageError | TimedOut:
    """Build the error for a citizen that did not start. `last_line` is from Ray's error."""
    return storage_error_in(last_line) or TimedOut(f"{citizen} did not start: {last_line}")


@contextlib.contextmanager
def killed_on_error(name: str, members: Sequence[Member]) -> Iterator[None]:
    """Kill these citizens if the block raises."""
    try:
        yield
    except BaseException:
        _kill(name, members)
        raise


def _kill(name: str, members: Sequence[Member]) -> None:
    """Kill these citizens and wait for Ray to release their names."""
    with contextlib.suppress(IslandError, RayError):  # Ray may have been shut down
        for member in members:
            ray.kill(member.handle)
        await_names_released(name, {CITIZEN + member.id for member in members})


def await_names_released(island: str, actors: Set[str]) -> None:
    """Wait up to `ENDING_S` for Ray to release the names of these killed actors."""
    deadline = Deadline(ENDING_S)
    while not actors.isdisjoint(names(island)) and not deadline.expired:
        blocking.sleep(FILES_POLL_INTERVAL_S)
