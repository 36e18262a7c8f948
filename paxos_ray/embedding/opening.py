"""Starts the citizen of an embedded island from its directory, or founds a new island there."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from pathlib import Path

from paxos_ray.citizen.citizen import Citizen
from paxos_ray.citizen.surroundings import Surroundings
from paxos_ray.island.stored_launch import check_secret, for_next_launch
from paxos_ray.storage.inventory import RestartPlan, inspect_directory, plan_restart
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Settings, TargetSize
from paxos_ray.wire.signing import Credentials

NODE = "embedded"
"""The id and the address of the node of an embedded island."""

_FOUNDER = "founder"


def start_citizen(
    settings: Settings, credentials: Credentials, end: Callable[[str], None]
) -> Citizen:
    """Start the citizen, in a directory that this process owns. `end` is for its `Surroundings`.
    Raises `StorageError`, `NotAdmitted`."""
    assert settings.storage is not None
    plan = plan_restart(settings.island, inspect_directory(settings.storage, create=True).citizens)
    if plan is None:
        republic = uuid.uuid4().hex
        identity = Identity(_FOUNDER, republic, republic, founder=True)
    else:
        _check_alone(Path(settings.storage), plan)
        check_secret(plan, credentials)
        (file,) = plan.returning
        identity = Identity(file.id, file.republic, file.cookie, founder=False, returns=True)
    return Citizen(
        identity,
        for_next_launch(settings, plan),
        TargetSize(1, 1),
        credentials=credentials.under(identity.republic),
        surroundings=Surroundings(NODE, NODE, None, was_restarted=False, is_guest=True, end=end),
    )


def _check_alone(directory: Path, plan: RestartPlan) -> None:
    """Raise `StorageError` if the island has other citizens: it could then run twice."""
    governments = (each for file in plan.returning for each in file.governments)
    if len(plan.returning) != 1 or any(len(each.citizens) > 1 for each in governments):
        raise StorageError(
            directory,
            "this island has several citizens, so it can only run on Ray. To work on a copy, "
            "launch it there, take a backup, and embed that in another folder",
        )
