"""Writes a backup of a running island. `restoring` reads it."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from ray.exceptions import RayError

from paxos_ray.citizen.snapshots.chunks import SnapshotReader
from paxos_ray.citizen.snapshots.rows import RowFetcher
from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.client.progress import display
from paxos_ray.coordinator.relaying.members import Member, look_up
from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import list_objects
from paxos_ray.island.control import RETRY_DELAY_S, Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.island.large_values import retained, save_values, warn_of_missing
from paxos_ray.island.state_copy import ANSWER_TIMEOUT_S, copy_state, fetch_state, with_rows
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.retry import Deadline
from paxos_ray.storage.backup import KIND, Backup, save
from paxos_ray.storage.copy_totals import WrongTotals
from paxos_ray.storage.locations import new_backup_url, url_of, writing
from paxos_ray.storage.paths import PathName
from paxos_ray.storage.state_copy import CopyPosition
from paxos_ray.wire.errors import StorageError, TimedOut, UpgradeNeeded
from paxos_ray.wire.events import counted, event_now
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content, split_key
from paxos_ray.wire.reports import Holdings
from paxos_ray.wire.urls import redact_url

log = logging.getLogger("paxos_ray")

_MAX_COPY_ATTEMPTS = 5  # to copy the state of an earlier release while no large map changes


def write_backup(
    client: Client, target: PathName, timeout_s: float, progress: bool | None
) -> Backup:
    """Do the work of `Island.backup`. If the donor fails, begin again with another citizen."""
    name, url = client.island, new_backup_url(url_of(target), client.island)
    deadline = Deadline(timeout_s)
    with writing(url) as path, display(f"backup of island {name!r}", progress) as report:
        most_bytes = 0
        damaged: dict[str, str] = {}

        def on_progress(text: str) -> None:
            """The time limit begins again whenever an attempt gets further than all before."""
            nonlocal most_bytes
            report(text)
            if path.exists() and (size := path.stat().st_size) > most_bytes:
                most_bytes, deadline.at = size, Deadline(timeout_s).at

        while True:
            list_objects(client)  # a read, after which `seen` is past all acknowledged writes
            donor, holdings = _find_donor(client, client.seen or NOTHING, deadline, damaged)
            try:
                backup, lost = _write_files(path, url, client, donor, holdings, on_progress)
                break
            except WrongTotals as error:
                damaged[donor.id] = f"the state file of {donor.id} is damaged: {error.why}"
                log.warning(
                    "the backup needs another citizen, since %s", escaped(damaged[donor.id])
                )
                most_bytes = 0
                deadline.at = Deadline(timeout_s).at
            except (CallFailed, RayError, TimedOut) as error:  # the donor has ended meanwhile
                if deadline.expired:
                    reason = error if isinstance(error, TimedOut) else type(error).__name__
                    raise TimedOut(f"island {name!r} does not send its state ({reason})") from None
    title = f"A backup of {backup.size:,} bytes was written to {redact_url(url)}."
    detail = f"It lacks {counted(len(lost), 'lost large value')}." if lost else ""
    text = f"{title} {detail}".rstrip()
    event = event_now("backup", "warning" if lost else "info", text, title=title, detail=detail)
    tell_coordinator(Control(client), event)
    if lost:
        text = f"the backup {redact_url(url)} lacks large values that island {name!r} has lost"
        warn_of_missing(text, lost, stacklevel=3)
    return replace(backup, lost_values=tuple(map(split_key, lost)))


def _find_donor(
    client: Client, min_position: Position, deadline: Deadline, damaged: dict[str, str]
) -> tuple[Member, Holdings]:
    """A citizen that has applied the log up to `min_position`, and its holdings. The leader is
    chosen only if there is no other. `damaged` describes the citizens to leave out, by their ids.
    Raises `TimedOut`, and `StorageError` if all are damaged."""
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
                return member, holdings
        if deadline.expired:
            raise TimedOut(f"island {client.island!r}: no citizen with the whole state answers")
        time.sleep(RETRY_DELAY_S)


def _write_files(
    path: Path,
    url: str,
    client: Client,
    donor: Member,
    holdings: Holdings,
    report: Callable[[str], None],
) -> tuple[Backup, list[str]]:
    """Write the file and the large values. Also returns the keys whose values are lost."""

    def report_bytes(size: int) -> None:
        report(f"{size / 1e6:,.0f} MB copied")

    def reported(pieces: Iterable[memoryview]) -> Iterator[memoryview]:
        size = 0
        for piece in pieces:
            yield piece
            size += len(piece)
            report(f"{size / 1e6:,.0f} MB written")

    credentials = client.credentials.under(holdings.identity.republic)
    origin = client.island, holdings.identity.republic, holdings.applied
    sign = partial(credentials.sign, KIND.name)
    level = donor.citizen.introduce.remote(None).get(ANSWER_TIMEOUT_S).level
    fetcher = RowFetcher(donor.citizen, CopyPosition(), with_references=True)
    parts = fetcher.parts() if level >= Feature.STATE_FILE else iter(())
    first_part = next(parts, None)
    values: dict[Content, list[str]] = {}
    with ExitStack() as retention:

        def snapshot() -> Iterator[memoryview]:
            await_pieces: Callable[[], list[Any]]
            if level >= Feature.STATE_FILE:
                await_pieces = partial(fetcher.pieces, report_bytes)
                values.update(by_content(fetcher.frozen.references))
            else:
                await_pieces, referenced = _freeze(client, donor, holdings, level, report_bytes)
                values.update(referenced)
            retention.enter_context(retained(client, values))
            return reported(SnapshotReader(await_pieces(), credentials).pieces)

        if first_part is None:
            backup = save(path, url, origin, snapshot(), sign)
        else:
            content = with_rows(chain([first_part], parts), snapshot, report)
            backup = save(
                path, url, origin, content, sign, lambda: Position(*fetcher.frozen.position)
            )
        return backup, save_values(client, url, values, report)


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
