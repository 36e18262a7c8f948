"""A group's run table with its search form, and the sheet for a single run and its family."""

import re
import time
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

import paxos_ray
from paxos_ray.cli.commands.run_output import (
    SHOWN_NAMES,
    TOTALS_COLUMNS,
    duration,
    pending_text,
    remark,
    totals_by_name,
    totals_row,
    version_text,
)
from paxos_ray.cli.commands.targets import ActorKey
from paxos_ray.cli.ui import texts, timeline
from paxos_ray.cli.ui.objects import Request
from paxos_ray.cli.ui.sheets import (
    PAGE_ROWS,
    Cell,
    Choice,
    Field,
    Offer,
    Sheet,
    Table,
    actor_link,
    code,
    error,
    link,
    parse_key,
    run_link,
)
from paxos_ray.cli.ui.texts import key_in, state_text
from paxos_ray.island.viewer import RunFilter, checked_filter, parse_tags

if TYPE_CHECKING:
    from paxos_ray import RunHistory, RunStatus, RunStep
    from paxos_ray.island.viewer import Family, Relative

_ROWS_PER_S = 2_000
"""A journal is cached for one second per this many rows, or ten if its run is unchanged."""

_TONES = {
    "running": "accent",
    "interrupted": "warning",
    "paused": "warning",
    "completed": "good",
    "failed": "bad",
}
_ATTRIBUTES = "Tenant", "Priority", "Tags"
PROGRESS_COLUMNS = "State", "Steps", "Latest output", "Remark"

_COLUMNS = ["Run", "Group", "Actor", "Method", "State"]

FIELDS = [
    Field("id", "Run ID"),
    Field("tenant", "Tenant"),
    Field("tags", "Tags", "name=value, …"),
    Field("actor", "Actor"),
    Field("method", "Method"),
    Field("since", "Created since (UTC)", "2026-01-31 15:00"),
    Field("until", "Created before (UTC)", "2026-02-01"),
    Field("ended_since", "Ended since (UTC)", "2026-01-31 15:00"),
    Field("ended_until", "Ended before (UTC)", "2026-02-01"),
]

_BETWEEN_TAGS = re.compile(r",\s*(?=[^=,]+=)")


def _state_cell(run: RunStatus, is_stopped: bool) -> Cell:
    state = state_text(run.state, is_stopped)
    return {"text": state, "tone": _TONES.get(state, "neutral")}


def _with_actual_wait(run: RunStatus, is_stopped: bool) -> RunStatus:
    if is_stopped and run.state in ("running", "queued"):
        return replace(run, waits_for="a program to run the island")
    return run


def progress_cells(run: RunStatus, is_stopped: bool) -> list[Cell]:
    """Return the cells for `PROGRESS_COLUMNS`."""
    run = _with_actual_wait(run, is_stopped)
    return [
        _state_cell(run, is_stopped),
        f"{run.steps:,}",
        "" if run.latest_output is None else code(run.latest_output),
        error(run.error) if run.error else texts.plain(remark(run), 200),
    ]


def runs_table(request: Request, counts: dict[str, int], before: int) -> Table:
    """Build the table of runs that match the selected state and search fields.

    If `before` is nonzero, only runs with lower numbers are included.
    """
    is_search = any(request.typed.values())
    choices = [
        Choice(state, state_text(state, request.is_stopped) or "all", None if is_search else count)
        for state, count in {"": sum(counts.values()), **counts}.items()
    ]
    empty = "No run matches." if is_search else "No run is in this state."
    table = Table("Runs", [], [], empty, cursor="before", choices=choices, fields=FIELDS)
    try:
        wanted = filter_in(request.choice, request.typed)
    except paxos_ray.InvalidArgument as problem:
        return replace(table, empty=f"This search is not valid: {texts.plain(str(problem))}.")
    runs, before = request.viewer.runs(request.name, wanted, before, PAGE_ROWS + 1)
    if len(runs) > PAGE_ROWS:
        runs = runs[:PAGE_ROWS]
        before = runs[-1].number
    elif before:
        note = "This search was taking too long and stopped here. It continues on the next page."
        table = replace(table, note=note, empty="No run has matched so far.")
    attributes = list(map(_attributes, runs))
    used = [name for name in _ATTRIBUTES if any(name in each for each in attributes)]
    rows: list[list[Cell]] = [
        [
            run_link(request.name, run.key, run.id),
            actor_link(request.name, run.key),
            {"code": texts.plain(run.method)},
            *(own.get(name, "") for name in used),
            version_text(run),
            f"{run.created:%Y-%m-%d %H:%M:%S} UTC",
            *progress_cells(run, request.is_stopped),
        ]
        for run, own in zip(runs, attributes, strict=True)
    ]
    columns = ["Run", "Actor", "Method", *used, "Version", "Created", *PROGRESS_COLUMNS]
    return replace(table, columns=columns, rows=rows, next=str(before) if before else None)


def _attributes(run: RunStatus) -> dict[str, Cell]:
    """Return cells for the `_ATTRIBUTES` that are set on a run."""
    cells: dict[str, Cell] = {}
    if run.tenant is not None:
        cells["Tenant"] = texts.name_text(run.tenant)
    if run.priority:
        cells["Priority"] = str(run.priority)
    if run.tags:
        tags = ", ".join(f"{name}={value}" for name, value in run.tags.items())
        cells["Tags"] = {"code": texts.plain(tags, len(tags))}
    return cells


class _Journal(NamedTuple):
    """The parts of a sheet that require reading the whole journal."""

    source: tuple[object, ...]
    read_at: float
    status: RunStatus
    rows: list[timeline.Row]
    tables: list[Table]


class RunSheets:
    """Builds run sheets, caching the most recently read journal."""

    def __init__(self) -> None:
        self._last: _Journal | None = None

    def sheet(self, request: Request, parameter: str, id: str) -> Sheet:
        """Build a run's sheet from its ID and its actor's URL-encoded key."""
        journal, now = self._journal(request, parse_key(parameter), id), datetime.now(UTC)
        run = journal.status
        end = run.changed if run.has_ended else max(now, run.changed)
        facts = {
            "State": state_text(run.state, request.is_stopped),
            "Number": str(run.number),
            "Method": texts.plain(run.method),
            "Completed steps": f"{run.steps:,}",
            "Outputs": f"{run.outputs:,}",
            "Created": f"{run.created:%Y-%m-%d %H:%M:%S} UTC",
            "Took" if run.has_ended else "Age": duration(end - run.created),
        }
        if run.version:
            facts["Version"] = version_text(run)
        if pending := pending_text(request.viewer, request.name, run):
            facts["Pending"] = pending
        start = int(request.start or 0)
        page = timeline.page_of(journal.rows, request.choice, request.search, start, now)
        family = request.viewer.family(request.name, run.key, id, PAGE_ROWS)
        tables = [*journal.tables, *family_tables(family, request.is_stopped)]
        return Sheet(texts.name_text(id), "run", facts, tables, page, _offers(run))

    def _journal(self, request: Request, key: ActorKey, id: str) -> _Journal:
        viewer, group, last = request.viewer, request.name, self._last
        status = viewer.run(group, key, id)
        is_stopped = request.is_stopped
        source = viewer, group, status.number, status.created, is_stopped
        if last is not None and last.source == source:
            valid_s = len(last.rows) // _ROWS_PER_S * (10 if last.status == status else 1)
            if time.monotonic() - last.read_at < valid_s:
                return last
        history = viewer.history(group, key, id)
        rows = timeline.rows_of(history, is_stopped)
        tables = [_outcome(group, history, is_stopped), _totals(history.steps, is_stopped)]
        self._last = last = _Journal(source, time.monotonic(), history.status, rows, tables)
        return last


def _offers(run: RunStatus) -> list[Offer]:
    offers = [Offer("retry", "Retry")] if run.state in ("failed", "paused") else []
    if not run.has_ended:
        offers.append(Offer("signal", "Send signal", needs_input=True))
        inputs = {"force": "on"} if run.state == "paused" else {}
        offers.append(Offer("cancel", "Cancel run", inputs=inputs))
    return offers


def _outcome(group: str, history: RunHistory, is_stopped: bool) -> Table:
    run = _with_actual_wait(history.status, is_stopped)
    cells = {"Actor": actor_link(group, run.key), **_attributes(run)}
    if run.latest_output is not None:
        cells["Latest output"] = code(run.latest_output)
    if run.misfit:
        cells["Why the current code was incompatible"] = error(run.misfit)
    if history.dropped_outputs:
        cells["Dropped outputs"] = f"the oldest {history.dropped_outputs:,}"
    if run.state == "completed":
        cells["Result"] = code(history.result)
    elif run.error:
        cells["Error"] = error(run.error)
    elif not run.has_ended:
        cells["Waiting for"] = texts.plain(run.waits_for or "its actor")
    return Table("Summary", list(cells), [list(cells.values())], "")


def _totals(steps: list[RunStep], is_stopped: bool) -> Table:
    rows: list[list[Cell]] = []
    for totals in totals_by_name(steps, SHOWN_NAMES):
        name, *cells = totals_row(totals)
        longest = "" if totals.longest_time is None else duration(totals.longest_time)
        rows.append([{"code": name}, *cells, longest, f"{totals.failed_attempts:,}"])
    columns = [*TOTALS_COLUMNS, "Longest", "Failed attempts"]
    columns[columns.index("Running")] = state_text("running", is_stopped).capitalize()
    return Table("Steps by name", columns, rows, "No steps have started.")


def family_tables(family: Family, is_stopped: bool = False) -> list[Table]:
    """Build a run's parent and child tables, if any."""

    def row(relative: Relative) -> list[Cell]:
        group, run = relative
        return [
            run_link(group, run.key, run.id),
            link(group, object=group),
            actor_link(group, run.key),
            {"code": texts.plain(run.method)},
            _state_cell(run, is_stopped),
        ]

    tables = []
    if family.parent is not None:
        remarks = " ".join(f"{remark.capitalize()}." for remark in family.remarks)
        tables.append(Table("Parent", _COLUMNS, [row(family.parent)], "", remarks))
    if family.total:
        rows = list(map(row, family.children))
        note = ""
        if len(rows) < family.total:
            note = f"Showing {len(rows):,} of {family.total:,}. "
            note += "`paxos-ray runs show --all` lists all that have started."
        tables.append(Table("Children", _COLUMNS, rows, "None has started yet.", note))
    return tables


def filter_in(state: str, typed: Mapping[str, str]) -> RunFilter:
    """Build a filter from a state (empty for any) and the text entered in `FIELDS`.

    Raises `InvalidArgument` if the input is invalid.
    """
    given: dict[str, Any] = {each.parameter: typed.get(each.parameter) or None for each in FIELDS}
    tags, actor = given.pop("tags"), given.pop("actor")
    given["tags"] = parse_tags(_BETWEEN_TAGS.split(tags)) if tags else None
    return checked_filter(state or None, key=actor and key_in(actor), zone=UTC, **given)
