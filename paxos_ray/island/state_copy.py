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

ANSWER_TIMEOUT_S = 10.0
"""A citizen that has not answered after this time counts as silent."""

_POLL_INTERVAL_S = 0.02


def copy_state(
    donor: Member, in_pieces: bool, report_bytes: Callable[[int], object] = lambda _: None
) -> list[Any]:
    """References to the pieces of a snapshot of the state of `donor`, see
    `citizen.snapshots.chunks`.

    There is no time limit while the donor answers. `report_bytes` is called with the number of
    bytes that are ready. Raises `TimedOut`."""
    try:
        # The first attempt fails if the donor began a snapshot for a joining citizen and has since
        # trimmed the entries that follow it. The second attempt makes a new snapshot.
        with contextlib.suppress(RayTaskError, CallFailed):
            return _copy_once(donor, in_pieces, report_bytes)
        return _copy_once(donor, in_pieces, report_bytes)
    except (RayError, CallFailed) as error:
        raise TimedOut(f"{donor.id} does not send its state: {type(error).__name__}") from None


def _copy_once(donor: Member, in_pieces: bool, report_bytes: Callable[[int], object]) -> list[Any]:
    number = donor.citizen.freeze.remote(*((True,) if in_pieces else ())).get(ANSWER_TIMEOUT_S)
    return fetch_state(donor, number, report_bytes)


def fetch_state(donor: Member, number: int, report_bytes: Callable[[int], object]) -> list[Any]:
    """Wait for the snapshot with this number that `donor` is making, and return it as `copy_state`
    does. Raises Ray's errors."""
    while not isinstance(answer := ray.get(donor.fetch(number), timeout=ANSWER_TIMEOUT_S), list):
        report_bytes(answer or 0)
        time.sleep(_POLL_INTERVAL_S)
    return answer
