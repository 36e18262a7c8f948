"""Keeps the latest knowledge of one island, so that the page is quick and useful whatever has
happened to the island."""

from __future__ import annotations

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
"""The island is asked at most this often, however many browsers show it."""

PATIENCE_S = 0.5
"""How long a request waits for news, before it is answered with what is known."""

LATE_S = 1.0
"""A healthy island answers sooner. After this time, its last answer no longer counts."""

_TIMEOUT_S = 4.0


class Late(Exception):
    """An island that was healthy keeps the page waiting."""


@dataclass(frozen=True)
class Knowledge:
    """What an island has told last, at the time `seen_at`. If the last attempt has failed, `error`
    says why."""

    status: IslandStatus | None = None
    seen_at: float | None = None
    events: tuple[IslandEvent, ...] = ()
    samples: tuple[Sample, ...] = ()
    error: Exception | None = None
    lacks_program: bool = False


class Monitor:
    """Asks the island that `attach` returns, in a thread, and only while a page asks for it."""

    def __init__(self, attach: Callable[[], Island]) -> None:
        self._attach = attach
        self._attached: tuple[Island, ObjectList] | None = None
        self._knowledge = Knowledge()
        self._open_runs = OpenRuns(PATIENCE_S)
        self._lock = threading.Lock()
        self._poll: threading.Thread | None = None
        self._polled_at = -POLL_INTERVAL_S

    def island(self) -> Island:
        """The island's handle. Raises the errors of `attach`."""
        island, _ = self._connect()
        return island

    def objects(self) -> ObjectList:
        """The island's objects. Raises the errors of `attach`."""
        return self._connect()[1]

    def open_runs(self, known: Knowledge) -> dict[str, Any] | None:
        """See `OpenRuns.card`. While the island does not answer, it is the last one."""
        attached = self._attached
        if attached is not None and known.status is not None and known.error is None:
            _, objects = attached
            self._open_runs.refresh(objects.viewer, known.status.actors, is_embedded(known.status))
        return self._open_runs.card

    def refresh(self) -> None:
        """Begin to ask the island, unless that is under way or was just done."""
        with self._lock:
            is_due = time.monotonic() - self._polled_at >= POLL_INTERVAL_S
            if is_due and not (self._poll and self._poll.is_alive()):
                self._polled_at = time.monotonic()
                self._poll = threading.Thread(target=self._ask, name="monitor", daemon=True)
                self._poll.start()

    def knowledge(self) -> Knowledge:
        """What is known, once the last `refresh` has ended or has taken `PATIENCE_S`."""
        poll, polled_at = self._poll, self._polled_at
        if poll is None:
            return self._knowledge
        poll.join(max(0.0, polled_at + PATIENCE_S - time.monotonic()))
        is_late, known = poll.is_alive() and time.monotonic() - polled_at > LATE_S, self._knowledge
        if is_late and known.error is None and known.status and known.status.health == "healthy":
            return replace(known, error=Late())
        return known

    def _connect(self) -> tuple[Island, ObjectList]:
        attached = self._attached
        if attached is None:
            island = self._attach()
            attached = self._attached = island, ObjectList(Viewer(island))
        return attached

    def _ask(self) -> None:
        try:
            self._knowledge = self._learn(self._connect()[0])
        except Exception as error:  # noqa: BLE001 - the page shows it, whatever it is
            if isinstance(error, paxos_ray.IslandShutDown | paxos_ray.NotAdmitted):
                self._attached = None  # another island may take the name
            self._knowledge = replace(self._knowledge, error=error)

    def _learn(self, island: Island) -> Knowledge:
        status = island.status(timeout_s=_TIMEOUT_S)
        known = Knowledge(status, time.time(), island.events(timeout_s=_TIMEOUT_S))
        samples = self._knowledge.samples  # kept here, as a restarted coordinator has lost them
        since = samples[-1].time if samples else 0.0
        samples += recent_samples(island, since=since, timeout_s=_TIMEOUT_S)
        kept = tuple(sample for sample in samples if samples[-1].time - sample.time <= RECENT_S)
        return replace(known, samples=kept, lacks_program=folders.lacks_program(island.name))
