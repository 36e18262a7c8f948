"""Gets a copy of an island's state from one of its citizens on Ray."""

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Any

from ray.exceptions import RayError, RayTaskError

from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.snapshots.rows import Frozen, RowFetcher, await_erasures, await_pieces
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import Member, look_up
from paxos_ray.core.position import Position
from paxos_ray.island.backups.state_copy import ANSWER_TIMEOUT_S
from paxos_ray.island.control import RETRY_DELAY_S, Control
from paxos_ray.retry import Deadline
from paxos_ray.storage.state_copy import CopyPart, CopyPosition
from paxos_ray.transport.part_calls import PartCalls
from paxos_ray.wire.errors import StorageError, TimedOut
from paxos_ray.wire.reports import Holdings
from paxos_ray.wire.requests import BeginSnapshot

FAILURES = (RayError,)
"""The errors, besides this package's own, that indicate a dead donor."""


class RayDonor:
    """A `writing.Donor` on Ray."""

    def __init__(self, client: Client, member: Member, holdings: Holdings) -> None:
        self.id = member.id
        self.republic = holdings.identity.republic
        self.applied = holdings.applied
        self._client = client
        self._member = member
        self._fetcher = RowFetcher(PartCalls(member.citizen), CopyPosition(), with_references=True)

    def parts(self) -> Iterator[CopyPart]:
        """See `Donor.parts`."""
        donor = self._member.citizen
        await_erasures(lambda request: donor.request(request).get(ANSWER_TIMEOUT_S))
        return self._fetcher.parts()

    @property
    def frozen(self) -> Frozen:
        """See `Donor.frozen`."""
        return self._fetcher.frozen

    def pieces(self, report_bytes: Callable[[int], None]) -> Iterator[memoryview]:
        """See `Donor.pieces`."""
        credentials = self._client.credentials.under(self.republic)
        return SnapshotReader(self._fetcher.pieces(report_bytes), credentials).pieces


def find_donor(
    client: Client, min_position: Position, deadline: Deadline, damaged: dict[str, str]
) -> RayDonor:
    """Find a citizen that has applied the log up to `min_position`.

    The leader is the last resort. `damaged` maps the IDs of citizens to skip to descriptions of
    their damage. Raises `TimedOut`, or `StorageError` if all citizens are damaged.
    """
    control = Control(client)
    while True:
        government = control.progress(deadline).government
        ready = [] if government is None else list(government.acclimated)
        if government is not None and government.leader in ready:
            ready.remove(government.leader)
            ready.append(government.leader)
        if ready and all(id in damaged for id in ready):
            raise StorageError(f"island {client.island!r}", "; ".join(damaged.values()))
        for id in (id for id in ready if id not in damaged):
            member = look_up(client.island, id, client.credentials)
            try:
                holdings = member and member.citizen.testify.remote(None).get(ANSWER_TIMEOUT_S)
            except CallFailed:
                continue
            if member and holdings and holdings.has_state and holdings.applied >= min_position:
                return RayDonor(client, member, holdings)
        if deadline.expired:
            raise TimedOut(
                f"island {client.island!r}: no citizen with the full state is responding"
            )
        time.sleep(RETRY_DELAY_S)


def copy_state(donor: Member) -> list[Any]:
    """Snapshot the donor's state and return piece references or a `RowsAddress`.

    See `citizen.snapshots.chunks`. There is no timeout as long as the donor keeps responding.
    Raises `TimedOut`.
    """
    try:
        # The first attempt fails if the donor started a snapshot for a joining citizen and has
        # since trimmed the entries that follow it. The second attempt makes a new snapshot.
        with contextlib.suppress(RayTaskError, CallFailed):
            return _copy_once(donor)
        return _copy_once(donor)
    except (RayError, CallFailed) as error:
        raise TimedOut(f"{donor.id} did not send its state: {type(error).__name__}") from None


def _copy_once(donor: Member) -> list[Any]:
    number = donor.citizen.request(BeginSnapshot()).get(ANSWER_TIMEOUT_S)
    return await_pieces(donor.citizen, number, lambda _: None, ANSWER_TIMEOUT_S)
