"""Caches an island's last known state, so the page stays fast and useful in an outage."""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.ui.incidents import RECENT_S, is_embedded
from paxos_ray.cli.ui.objects import ObjectList
from paxos_ray.cli.ui.open_runs import OpenRuns
from paxos_ray.island.samples import Sample, recent_samples
from paxos_ray.island.viewer import Viewer

if TYPE_CHECKING:
    from paxos_ray import Island, IslandEvent, IslandStatus

POLL_INTERVAL_S = 0.5
"""The minimum time between polls, regardless of how many browsers show the island."""

PATIENCE_S = 0.5
"""How long a request waits for fresh data before falling back to the cached state."""

LATE_S = 1.0
"""How long a poll can take before the last response is stale. A healthy island is faster."""

_TIMEOUT_S = 4.0


class SlowResponse(Exception):
    """A previously healthy island is slow to respond."""


@dataclass(frozen=True)
class KnownState:
    """An island's last known state, as of `seen_at`. `error` is set if the last poll failed."""

    status: IslandStatus | None = None
    seen_at: float | None = None
    events: tuple[IslandEvent, ...] = ()
    samples: tuple[Sample, ...] = ()
    error: Exception | None = None
    lacks_program: bool = False


class Monitor:
    """Polls the island from `attach` in a thread, only while a page is requesting it."""

    def __init__(self, attach: Callable[[], Island]) -> None:
        self._attach = attach
        self._attached: tuple[Island, ObjectList] | None = None
        self._knowledge = KnownState()
        self._open_runs = OpenRuns(PATIENCE_S)
        self._lock = threading.Lock()
        self._poll: threading.Thread | None = None
        self._polled_at = -POLL_INTERVAL_S

    def island(self) -> Island:
        """Return the island's handle. Errors from `attach` propagate."""
        island, _ = self._connect()
        return island

    def objects(self) -> ObjectList:
        """Return the island's objects. Errors from `attach` propagate."""
        return self._connect()[1]

    def open_runs(self, known: KnownState) -> dict[str, Any] | None:
        """Return `OpenRuns.card`, which keeps its last value while the island is unresponsive."""
        attached = self._attached
        if attached is not None and known.status is not None and known.error is None:
            _, objects = attached
            self._open_runs.refresh(objects.viewer, known.status.actors, is_embedded(known.status))
        return self._open_runs.card

    def refresh(self) -> None:
        """Start polling the island, unless a poll is in progress or was just made."""
        with self._lock:
            is_due = time.monotonic() - self._polled_at >= POLL_INTERVAL_S
            if is_due and not (self._poll and self._poll.is_alive()):
                self._polled_at = time.monotonic()
                self._poll = threading.Thread(target=self._ask, name="monitor", daemon=True)
                self._poll.start()

    def knowledge(self) -> KnownState:
        """Return the known state once the last `refresh` finishes or exceeds `PATIENCE_S`."""
        poll, polled_at = self._poll, self._polled_at
        if poll is None:
            return self._knowledge
        poll.join(max(0.0, polled_at + PATIENCE_S - time.monotonic()))
        is_late, known = poll.is_alive() and time.monotonic() - polled_at > LATE_S, self._knowledge
        if is_late and known.error is None and known.status and known.status.health == "healthy":
            return replace(known, error=SlowResponse())
        return known

    def _connect(self) -> tuple[Island, ObjectList]:
        attached = self._attached
        if attached is None:
            island = self._attach()
            attached = self._attached = island, ObjectList(Viewer(island))
        return attached

    def _ask(self) -> None:
        try:
            self._knowledge = self._fetch(self._connect()[0])
        except Exception as error:  # noqa: BLE001 - the page displays any error
            if isinstance(error, paxos_ray.IslandShutDown | paxos_ray.NotAdmitted):
                self._attached = None  # another island may reuse the name
            self._knowledge = replace(self._knowledge, error=error)

    def _fetch(self, island: Island) -> KnownState:
        status = island.status(timeout_s=_TIMEOUT_S)
        known = KnownState(status, time.time(), island.events(timeout_s=_TIMEOUT_S))
        samples = self._knowledge.samples  # kept here because a coordinator restart loses them
        since = samples[-1].time if samples else 0.0
        samples += recent_samples(island, since=since, timeout_s=_TIMEOUT_S)
        kept = tuple(sample for sample in samples if samples[-1].time - sample.time <= RECENT_S)
        return replace(known, samples=kept, lacks_program=folders.lacks_program(island.name))
