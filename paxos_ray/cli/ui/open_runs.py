"""The overview card that lists failed, paused and running runs across all groups."""

import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from paxos_ray.cli.ui.actor_links import actor_link, run_link
from paxos_ray.cli.ui.runs import PROGRESS_COLUMNS, progress_cells
from paxos_ray.cli.ui.sheets import Cell, Table, link
from paxos_ray.island.viewer import RunFilter, Viewer

if TYPE_CHECKING:
    from paxos_ray import ActorsStatus

_ROWS_PER_STATE = 5
_LISTED = "failed", "paused", "running"
_COUNTED = *_LISTED, "waiting", "queued"
_ALL_STATES = *_COUNTED, "completed", "cancelled"


class OpenRuns:
    """Reads runs in a thread, so that a hung replica does not block the overview."""

    def __init__(self, patience_s: float) -> None:
        self.card: dict[str, Any] | None = None
        """A `table` of the latest runs in each state, and `counts` that link to the full lists.

        None if there are no such runs.
        """
        self._patience_s = patience_s
        self._lock = threading.Lock()

    def refresh(self, viewer: Viewer, groups: Sequence[ActorsStatus], all_states: bool) -> None:
        """Reload `card` unless a reload is in progress, waiting at most `patience_s`.

        With `all_states`, a short table is padded with runs in the other states.
        """
        if self._lock.acquire(blocking=False):
            reading = threading.Thread(
                target=self._read, args=(viewer, groups, all_states), daemon=True
            )
            reading.start()
            reading.join(self._patience_s)

    def _read(self, viewer: Viewer, groups: Sequence[ActorsStatus], all_states: bool) -> None:
        with suppress(Exception):  # the overview already reports what is wrong with the island
            self.card = _card(viewer, groups, all_states)
        self._lock.release()


def _card(
    viewer: Viewer, groups: Sequence[ActorsStatus], all_states: bool
) -> dict[str, Any] | None:
    counts = [
        link(f"{group.runs[state]:,} {state} in {group.name}", object=group.name, choice=state)
        for state in (_ALL_STATES if all_states else _COUNTED)
        for group in groups
        if state in group.runs
    ]
    if not counts:
        return None
    rows = [row for state in _LISTED for row in _latest_rows(viewer, groups, state)]
    for state in _ALL_STATES[len(_LISTED) :] if all_states else ():
        if len(rows) < _ROWS_PER_STATE:
            rows += _latest_rows(viewer, groups, state)[: _ROWS_PER_STATE - len(rows)]
    columns = ["Run", "Group", "Actor", *PROGRESS_COLUMNS]
    table = Table("Runs", columns, rows, "No running or failed runs.")
    return {"table": asdict(table), "counts": counts}


def _latest_rows(viewer: Viewer, groups: Sequence[ActorsStatus], state: str) -> list[list[Cell]]:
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
            *progress_cells(run),
        ]
        for name, run in found[:_ROWS_PER_STATE]
    ]
