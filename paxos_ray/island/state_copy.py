"""Gets a copy of an island's state from one of its citizens."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from typing import Any

import ray
from ray.exceptions import RayError, RayTaskError

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.wire.errors import TimedOut

PATIENCE_S = 10.0
"""A citizen that has not answered after this time counts as silent."""

_AGAIN_S = 0.02


def copy_state(
    donor: Member, in_pieces: bool, tell: Callable[[int], object] = lambda _: None
) -> list[Any]:
    """References to the pieces of a snapshot of the state of `donor`, see `snapshot_pieces`.

    There is no time limit while the donor answers. `tell` is called with the number of bytes that
    are ready. Raises `TimedOut`."""
    try:
        # The first attempt fails if the donor began a snapshot for a joining citizen and has since
        # trimmed the entries that follow it. The second attempt makes a new snapshot.
        with contextlib.suppress(RayTaskError, CallFailed):
            return _make(donor, in_pieces, tell)
        return _make(donor, in_pieces, tell)
    except (RayError, CallFailed) as error:
        raise TimedOut(f"{donor.id} does not send its state: {type(error).__name__}") from None


def _make(donor: Member, in_pieces: bool, tell: Callable[[int], object]) -> list[Any]:
    number = donor.citizen.freeze.remote(*((True,) if in_pieces else ())).get(PATIENCE_S)
    return fetch_state(donor, number, tell)


def fetch_state(donor: Member, number: int, tell: Callable[[int], object]) -> list[Any]:
    """As `copy_state`, for the snapshot with this number that `donor` is making. Raises errors of
    Ray."""
    while not isinstance(made := ray.get(donor.fetch(number), timeout=PATIENCE_S), list):
        tell(made or 0)
        time.sleep(_AGAIN_S)
    return made
