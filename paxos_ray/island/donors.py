"""Gets a copy of an island's state from one of its citizens on Ray."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Any

from ray.exceptions import RayError, RayTaskError

from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.snapshots.erasures import await_erasures
from paxos_ray.citizen.snapshots.rows import RowFetcher, await_pieces
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import Member, look_up
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.handles.map import Map
from paxos_ray.island.control import RETRY_DELAY_S, Control
from paxos_ray.island.state_copy import ANSWER_TIMEOUT_S, Snapshot
from paxos_ray.machines.level import Feature
from paxos_ray.retry import Deadline
from paxos_ray.storage.state_copy import CopyPart, CopyPosition
from paxos_ray.wire.errors import StorageError, TimedOut, UpgradeNeeded
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content
from paxos_ray.wire.reports import Holdings

FAILURES = (RayError,)
"""The errors of a donor that has ended, beside those of this package."""

_MAX_COPY_ATTEMPTS = 5  # to copy the state of an earlier release while no large map changes


class RayDonor:
    """A `Donor` on Ray, of any release."""

    def __init__(self, client: Client, member: Member, holdings: Holdings) -> None:
        self.id = member.id
        self.republic = holdings.identity.republic
        self.applied = holdings.applied
        self._client = client
        self._member = member
        self._holdings = holdings
        self._fetcher = RowFetcher(member.citizen, CopyPosition(), with_references=True)

    @cached_property
    def _level(self) -> int:
        level: int = self._member.citizen.introduce.remote(None).get(ANSWER_TIMEOUT_S).level
        return level

    def parts(self) -> Iterator[CopyPart]:
        """See `Donor.parts`."""
        if self._level >= Feature.ERASURE:
            freeze = partial(self._member.citizen.freeze.remote, True, True, True)
            await_erasures(lambda question: freeze(question).get(ANSWER_TIMEOUT_S))
        return self._fetcher.parts() if self._level >= Feature.STATE_FILE else iter(())

    def snapshot(self, report_bytes: Callable[[int], None]) -> Snapshot:
        """See `Donor.snapshot`."""
        references: Callable[[], list[Any]]
        if self._level >= Feature.STATE_FILE:
            references = partial(self._fetcher.pieces, report_bytes)
            values = by_content(self._fetcher.frozen.references)
        else:
            donor = self._member, self._holdings, self._level
            references, values = _freeze(self._client, *donor, report_bytes)
        credentials = self._client.credentials.under(self.republic)
        return Snapshot(lambda: SnapshotReader(references(), credentials).pieces, values)

    def rows_until(self) -> Position:
        """See `Donor.rows_until`."""
        return Position(*self._fetcher.frozen.position)


def find_donor(
    client: Client, min_position: Position, deadline: Deadline, damaged: dict[str, str]
) -> RayDonor:
    """A citizen that has applied the log up to `min_position`. The leader is chosen only if there
    is no other. `damaged` describes the citizens to leave out, by their ids. Raises
    `TimedOut`, and `StorageError` if all are damaged."""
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
            raise TimedOut(f"island {client.island!r}: no citizen with the whole state answers")
        time.sleep(RETRY_DELAY_S)


def _freeze(
    client: Client,
    donor: Member,
    holdings: Holdings,
    level: int,
    report_bytes: Callable[[int], None],
) -> tuple[Callable[[], list[Any]], dict[Content, list[str]]]:
    """Have a donor that knows only this earlier feature level copy its state. Returns a function
    that waits for the pieces of the copy, and the large values that the copy refers to. Raises
    `UpgradeNeeded`."""
    if level >= Feature.SNAPSHOT_REFERENCES:
        streamed = (True,) if level >= Feature.STREAMED_SNAPSHOTS else ()
        number, references = donor.citizen.freeze.remote(True, True, *streamed).get(
            ANSWER_TIMEOUT_S
        )
        return partial(fetch_state, donor, number, report_bytes), by_content(references)
    return _freeze_legacy(client, donor, holdings, report_bytes)


def _freeze_legacy(
    client: Client, donor: Member, holdings: Holdings, report_bytes: Callable[[int], None]
) -> tuple[Callable[[], list[Any]], dict[Content, list[str]]]:
    """`_freeze` for a citizen of an earlier release, which cannot list the large values of its
    copy. They are the island's current values, provided that no key changes during the copy."""
    keys = Map(client, REFERENCES_MAP)
    for _ in range(_MAX_COPY_ATTEMPTS):
        revision, values = keys.revision(), referenced_values(client)
        min_position, deadline = client.seen or NOTHING, Deadline(ANSWER_TIMEOUT_S)
        while donor.citizen.testify.remote(None).get(ANSWER_TIMEOUT_S).applied < min_position:
            if deadline.expired:
                raise TimedOut(f"{donor.id} lags behind")
            time.sleep(RETRY_DELAY_S)
        pieces = copy_state(donor, holdings.in_pieces, report_bytes)
        if keys.revision() == revision:
            return pieces.copy, values
    raise UpgradeNeeded(
        f"island {client.island!r} was launched by an earlier release, and cannot be backed up "
        "while its large maps change: pause those writes, or upgrade it with `paxos-ray renew`"
    )


def copy_state(
    donor: Member, in_pieces: bool, report_bytes: Callable[[int], object] = lambda _: None
) -> list[Any]:
    """References to the pieces of a snapshot of the state of `donor`, see
    `citizen.snapshots.chunks`; or a `RowsAddress`.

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
    return await_pieces(donor.citizen, number, report_bytes, ANSWER_TIMEOUT_S)
