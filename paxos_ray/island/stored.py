"""Starts a stored island again: finds the files of its citizens on the nodes of the cluster, and
starts a process for each, where its file is. The citizens then elect a leader as after any other
pause."""

from __future__ import annotations

import contextlib
import logging
import time
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

import ray
from ray.exceptions import RayError

from paxos_ray.citizen.persistence import PROOF
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.membership.stored_files import (
    ENDING_S,
    FILES_POLL_INTERVAL_S,
    list_files,
    run_on_node,
    start_again,
)
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.island.checks import check_places
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.storage.archive_writer import folder_to_continue
from paxos_ray.storage.file import USED, citizen_id_of, decode_options
from paxos_ray.storage.inventory import RestartPlan, StoredCitizen, plan_restart
from paxos_ray.storage.listing import fault
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.wire.errors import (
    IslandError,
    MissingFiles,
    NameTaken,
    StorageError,
    TimedOut,
    WrongSecret,
    error_line,
)
from paxos_ray.wire.settings import CITIZEN, Settings, TargetSize
from paxos_ray.wire.signing import Credentials

log = logging.getLogger("paxos_ray")

_COUNT_DIGITS = 8  # a launch's id begins with its number; the rest is random


def survey_unused(name: str, settings: Settings, shared: bool) -> list[StoredCitizen]:
    """The files in the directory of an island that is about to start. Raises `StorageError` if the
    directory is not fit, and `NameTaken` if citizens on this cluster still use their files."""
    assert settings.storage is not None
    places, files = list_files(settings.storage, create_for=settings.num_cpus)
    check_places(places, settings, shared)
    if any(file.used for file in files) and actors_of(name, CITIZEN):
        raise without_coordinator(name)
    return files


def without_coordinator(name: str) -> NameTaken:
    """The error for the launch of an island of which only citizens are left."""
    return NameTaken(
        f"an island named {name!r} exists, but has lost its coordinator for good: "
        "recover it with paxos_ray.recover or `paxos-ray recover`"
    )


def await_files(
    name: str, settings: Settings, credentials: Credentials, shared: bool, deadline: float
) -> RestartPlan | None:
    """How the island starts again; None if nothing of it is stored. While voters are missing, waits
    for nodes that may still join. Raises `MissingFiles`, `StorageError`, `NotAdmitted`,
    `NameTaken`."""
    while True:
        found = plan_restart(name, survey_unused(name, settings, shared))
        if found is None or found.enough:
            _check_secret(found, credentials)
            return found
        damaged = {citizen_id_of(file.path) for file in found.unusable if not file.used}
        if time.monotonic() > deadline or damaged.issuperset(found.missing):
            raise _missing(name, found)
        time.sleep(FILES_POLL_INTERVAL_S)


def latest_options(found: RestartPlan) -> tuple[Settings, TargetSize] | None:
    """The settings of the island's last launch, and its last target size; None if no file has them
    intact."""
    options = filter(None, (decode_options(file.about) for file in found.returning))
    return max(options, key=lambda each: (each[0].launch, each[1]), default=None)


def for_next_launch(settings: Settings, found: RestartPlan | None) -> Settings:
    """These settings, completed for a stored island that starts from `found`, or anew. Raises
    `StorageError` if its archive cannot be read."""
    options = None if found is None else latest_options(found)
    last = "" if options is None else options[0].launch
    launch = f"{int(last[:_COUNT_DIGITS] or 0) + 1:0{_COUNT_DIGITS}}{uuid.uuid4().hex[:8]}"
    folder = None
    # With too few files it is recovered, which gives it a new cluster id and a new folder.
    if found is not None and found.enough and settings.archive is not None:
        reach = max(file.reach for file in found.returning)
        folder = folder_to_continue(settings.archive, found.republic, last, reach), found.republic
    return replace(settings, launch=launch, python=PYTHON, archive_folder=folder)


def _check_secret(found: RestartPlan | None, credentials: Credentials) -> None:
    for file in () if found is None else found.returning:
        if credentials.secret and not file.proof:
            raise WrongSecret("the island was stored without a secret: pass none")
        credentials.under(file.republic).verify(PROOF, file.proof)


def _missing(name: str, found: RestartPlan) -> MissingFiles:
    directory = Path((*found.returning, *found.stale)[0].path).parent
    unusable = "".join(f"{file.path}: {file.problem}. " for file in found.unusable)
    return MissingFiles(
        f"island {name!r} is stored in {directory}, but too few of its voters have a file that can "
        f"be used; missing: {whereabouts(found)}. {unusable}"
        "Wait until their nodes have joined the cluster. If they never come back, recover the "
        f"island with `paxos-ray recover {name} --storage {directory.parent}`"
    )


def whereabouts(found: RestartPlan) -> str:
    """The ids of the missing voters, with the addresses of the nodes that they were on."""
    citizens = found.government.citizens
    homes = {id: citizens[id].properties.get("address") for id in found.missing if id in citizens}
    return ", ".join(f"{id} ({homes[id]})" if homes.get(id) else id for id in found.missing)


@contextlib.contextmanager
def started(
    name: str,
    found: RestartPlan,
    settings: Settings,
    target: TargetSize,
    credentials: Credentials,
    deadline: float,
    stay: bool = True,
    recovering: bool = False,
) -> Iterator[None]:
    """Start the processes of the citizens that return. At the end they are killed, and nothing is
    lost, unless they are to `stay` and there was no error. One whose file turns out to be damaged
    counts as missing. For `recovering`, no majority is needed, and calls may have other outcomes.

    Raises `TimedOut`, `StorageError`, `MissingFiles`."""
    members: list[Member] = []
    with killed_on_error(name, members):
        members.extend(
            start_again(name, file, settings, target, credentials, recovering)
            for file in found.returning
        )
        pairs = zip(found.returning, members, strict=True)
        files = [_await_start(name, file, member, deadline) for file, member in pairs]
        left = plan_restart(name, [*files, *found.unusable])
        assert left is not None
        if not left.enough and not recovering:
            raise _missing(name, left)
        for file in left.unusable:
            if not file.unfinished:
                log.warning("island %s goes on without %s: %s", name, file.path, file.problem)
        yield
    if not stay:
        _kill(name, members)


def _await_start(name: str, file: StoredCitizen, member: Member, deadline: float) -> StoredCitizen:
    """Wait until the citizen runs. Returns its file, with the problem if it is damaged. Raises
    `StorageError` or `TimedOut` if it does not start for another reason."""
    try:
        member.citizen.introduce.remote(None).get(max(0.1, deadline - time.monotonic()))
    except CallFailed as error:
        ray.kill(member.handle)
        damage = _damage(file) if time.monotonic() < deadline else None
        if damage is None:
            raise start_error(
                f"island {name!r}: citizen {file.id}", error_line(error, -1)
            ) from None
        return file._replace(problem=damage)
    return file


def _damage(file: StoredCitizen) -> str | None:
    """What is wrong with the file of a citizen that is ending; None if nothing is known to be."""
    deadline = time.monotonic() + ENDING_S
    with contextlib.suppress(RayError):
        while time.monotonic() < deadline:
            problem: str | None = ray.get(run_on_node(file.node, fault, file.path))
            if problem != USED:
                return problem
            time.sleep(FILES_POLL_INTERVAL_S)
    return None


def start_error(citizen: str, why: str) -> StorageError | TimedOut:
    """The error for a citizen that did not start. Ray gives the error of a constructor only as
    text: `why` is its last line."""
    _, is_storage, message = why.partition(f"{StorageError.__name__}: ")
    if is_storage:
        path, _, reason = message.partition(": ")
        return StorageError(path, reason)
    return TimedOut(f"{citizen} did not start: {why}")


@contextlib.contextmanager
def killed_on_error(name: str, members: Sequence[Member]) -> Iterator[None]:
    """A context that kills these citizens if it ends with an error."""
    try:
        yield
    except BaseException:
        _kill(name, members)
        raise


def _kill(name: str, members: Sequence[Member]) -> None:
    """Kill these citizens, and wait until Ray has released their names."""
    with contextlib.suppress(IslandError, RayError):  # Ray may have been shut down
        for member in members:
            ray.kill(member.handle)
        deadline = time.monotonic() + ENDING_S
        ids = {member.id for member in members}
        while ids.intersection(actors_of(name, CITIZEN)) and time.monotonic() < deadline:
            time.sleep(FILES_POLL_INTERVAL_S)
