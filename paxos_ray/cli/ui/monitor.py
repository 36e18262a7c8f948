"""Caches an island's last known state, so the page stays fast and useful in an outage."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any

import paxos_ray
from paxos_ray.cli.output.status_table import has_stopped
from paxos_ray.cli.ui.incidents import RECENT_S, is_embedded
from paxos_ray.cli.ui.objects import ObjectList
from paxos_ray.cli.ui.runs import PROGRESS_COLUMNS, progress_cells
from paxos_ray.cli.ui.sheets import Cell, Table, actor_link, link, run_link
from paxos_ray.cli.ui.texts import state_text
from paxos_ray.island.viewer import RunFilter, Sample, Viewer, recent_samples

if TYPE_CHECKING:
    from paxos_ray import ActorsStatus, Island, IslandEvent, IslandStatus

POLL_INTERVAL_S = 0.5
"""The minimum time between polls, regardless of how many browsers show the island."""

PATIENCE_S = 0.5
"""How long a request waits for fresh data before falling back to the cached state."""

LATE_S = 1.0
"""How long a poll can take before the last response is stale. A healthy island is faster."""

_TIMEOUT_S = 4.0

_ROWS_PER_STATE = 5
_LISTED = "failed", "paused", "running"
_COUNTED = *_LISTED, "waiting", "queued"
_ALL_STATES = *_COUNTED, "completed", "cancelled"


def _card(viewer: Viewer, status: IslandStatus) -> dict[str, Any] | None:
    """Build the overview card that lists failed, paused and running runs across all groups.

    The card has a `table` of the latest runs in each state, and `counts` that link to the full
    lists. It is None if there are no such runs. For an embedded island, a short table is padded
    with runs in the other states.
    """
    all_states = is_embedded(status)
    is_stopped = has_stopped(status)
    read_at = time.time()
    counts = [
        link(
            f"{group.runs[state]:,} {state_text(state, is_stopped)} in {group.name}",
            object=group.name,
            choice=state,
        )
        for state in (_ALL_STATES if all_states else _COUNTED)
        for group in status.actors
        if state in group.runs
    ]
    if not counts:
        return None
    latest = partial(_latest_rows, viewer, status.actors, is_stopped=is_stopped)
    rows = [row for state in _LISTED for row in latest(state)]
    for state in _ALL_STATES[len(_LISTED) :] if all_states else ():
        if len(rows) < _ROWS_PER_STATE:
            rows += latest(state)[: _ROWS_PER_STATE - len(rows)]
    columns = ["Run", "Group", "Actor", *PROGRESS_COLUMNS]
    table = Table("Runs", columns, rows, "No running or failed runs.")
    return {"table": asdict(table), "counts": counts, "read_at": read_at, "is_stopped": is_stopped}


def _latest_rows(
    viewer: Viewer, groups: Sequence[ActorsStatus], state: str, is_stopped: bool = False
) -> list[list[Cell]]:
    names = [group.name for group in groups if state in group.runs]
    if state == "failed":
        found = [
            (name, run) for name in names for run in viewer.latest_failures(name, _ROWS_PER_STATE)
        ]
        found.sort(key=lambda each: each[1].changed, reverse=True)
    else:
        pages = {name: viewer.runs(name, RunFilter((state,)), 0, _ROWS_PER_STATE) for name in names}
        found = [(name, run) for name, page in pages.items() for run in page.runs]
        found.sort(key=lambda each: each[1].created, reverse=True)
    return [
        [
            run_link(name, run.key, run.id),
            link(name, object=name),
            actor_link(name, run.key),
            *progress_cells(run, is_stopped),
        ]
        for name, run in found[:_ROWS_PER_STATE]
    ]


class SlowResponse(Exception):
    """An island that should respond promptly is slow."""


@dataclass(frozen=True)
class KnownState:
    """An island's last known state, as of `seen_at`. `error` is set if the last poll failed.

    `running_at` is when the island was last seen while it was not stopped.
    """

    status: IslandStatus | None = None
    seen_at: float | None = None
    events: tuple[IslandEvent, ...] = ()
    samples: tuple[Sample, ...] = ()
    error: Exception | None = None
    running_at: float | None = None

    @property
    def is_stopped(self) -> bool:
        """Whether the island is embedded and no program was running it."""
        return self.status is not None and has_stopped(self.status)


class Monitor:
    """Polls the island from `attach` in a thread, only while a page is requesting it."""

    def __init__(self, attach: Callable[[], Island]) -> None:
        self._attach = attach
        self._attached: tuple[Island, ObjectList] | None = None
        self._knowledge = KnownState()
        self._runs_card: dict[str, Any] | None = None
        self._runs_lock = threading.Lock()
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
        """Return the card of runs, which keeps its last value while the island is unresponsive.

        Reads runs in a thread, so that a hung replica does not block the overview.
        """

        def read(objects: ObjectList, status: IslandStatus) -> None:
            with suppress(Exception):  # the overview already reports what is wrong with the island
                self._runs_card = _card(objects.viewer, status)
            self._runs_lock.release()

        attached, status = self._attached, known.status
        if attached is not None and status is not None and known.error is None:
            if self._runs_lock.acquire(blocking=False):
                reading = threading.Thread(target=read, args=(attached[1], status), daemon=True)
                reading.start()
                reading.join(PATIENCE_S)
        card = self._runs_card
        return card if card and card["is_stopped"] == known.is_stopped else None

    def current(self) -> KnownState:
        """Call `refresh` and return the `knowledge`."""
        self.refresh()
        return self.knowledge()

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
        if is_late and known.error is None and (status := known.status):
            # Only an island on Ray is slow because it is degraded.
            if status.health == "healthy" or (is_embedded(status) and not known.is_stopped):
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
        running_at = self._knowledge.running_at if known.is_stopped else known.seen_at
        return replace(known, samples=kept, running_at=running_at)
