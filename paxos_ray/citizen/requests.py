"""Dispatches each request to the citizen component that serves it.

`wire.requests` describes the requests.
"""

import asyncio
import threading
import time
from typing import TYPE_CHECKING, Any

from paxos_ray.citizen.kept_level import keep_level
from paxos_ray.wire import requests
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.requests import Handler, RowsAnswer

if TYPE_CHECKING:
    from paxos_ray.citizen.citizen import Citizen


class ActingLease:
    """A voter's share of the lease that lets only one deputy act for a lost coordinator.

    Only efficiency depends on it, so it is kept in memory. Two acting deputies would each start a
    replacement for every lost citizen. Thread-safe.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._holder = ""
        self._until = 0.0

    def claim(self, deputy: str, seconds: float) -> bool:
        """Grant or renew the lease for this many seconds, unless another deputy holds it."""
        with self._lock:
            now = time.monotonic()
            if deputy != self._holder and now < self._until:
                return False
            self._holder = deputy
            self._until = now + seconds
            return True


def citizen_handlers(citizen: Citizen) -> list[Handler]:
    """Return a citizen's request handlers, for use on Ray or in an embedded island."""
    status, snapshots, lease = citizen.status, citizen.snapshots, ActingLease()

    def read_kept_log(request: requests.ReadKeptLog) -> bytes | None:
        if citizen.catch_up is None:  # the island is not stored
            return None
        return citizen.catch_up.request_after(request.since, request.id, request.cookie)

    def read_rows(request: requests.ReadRows) -> RowsAnswer:
        from paxos_ray.storage.state_copy import CopyPart, CopyPosition

        position = CopyPosition(*request.position)
        found = snapshots.next_part(position, request.with_references, request.streamed)
        if isinstance(found, CopyPart):
            return RowsAnswer(part=found.plain())
        return RowsAnswer(snapshot=tuple(found))

    def read_pages(request: requests.ReadPages) -> tuple[Any, ...] | None:
        from paxos_ray.storage.page_source import PageRequest

        part = snapshots.read_pages(PageRequest(request.ticket, request.digests))
        return None if part is None else tuple(part)

    def write_erasure(request: requests.WriteErasure) -> tuple[Any, ...] | None:
        unwritten = snapshots.write_erasure(request.awaited)
        return None if unwritten is None else tuple(unwritten)

    def archive_value(request: requests.ArchiveValue) -> str:
        if citizen.archiver is None:
            return request.NO_ARCHIVE
        is_archived = citizen.archiver.archive_value(Content(*request.content))
        return request.ARCHIVED if is_archived else request.PENDING

    values = citizen.large_values.store
    disk = None if citizen.persistence is None else citizen.persistence.disk
    return [
        requests.ReportStatus.handler(lambda request: status.report_status(request.with_digest)),
        requests.ExchangeEvents.handler(
            lambda request: status.event_copy.exchange(request.events, request.since)
        ),
        requests.ProbeProcess.handler(_probe_process),
        requests.ClaimActing.handler(lambda request: lease.claim(request.deputy, request.seconds)),
        requests.CountReads.handler(lambda _: citizen.replica_queries.answered),
        requests.ReadKeptLog.handler(read_kept_log),
        requests.BeginSnapshot.handler(lambda request: snapshots.begin_snapshot(request.streamed)),
        requests.FetchSnapshot.handler(lambda request: snapshots.sender.fetch(request.number)),
        requests.FetchStreamed.handler(
            lambda request: snapshots.sender.fetch_streamed(request.key, request.first)
        ),
        requests.ReadRows.handler(read_rows),
        requests.ReadPages.handler(read_pages),
        requests.WriteErasure.handler(write_erasure),
        requests.ReadValueParts.handler(
            lambda request: values.parts(Content(*request.content), request.spans)
        ),
        requests.ArchiveValue.handler(archive_value),
        requests.KeepLevel.handler(lambda request: keep_level(citizen.state, disk, request.level)),
    ]


def _probe_process(request: requests.ProbeProcess) -> bool:
    from paxos_ray.transport.probes import PROCESS_TIMEOUT_S, process_answers  # imports Ray

    return asyncio.run(process_answers(request.address, PROCESS_TIMEOUT_S))
