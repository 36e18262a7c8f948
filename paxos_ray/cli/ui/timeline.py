"""A run's timeline: one row per step, wait and event, with bars on a time scale.

A run can have thousands of steps and wait for weeks between them. Rows are therefore paginated, and
each page has its own scale, which compresses periods when no step is running.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from itertools import accumulate, pairwise
from math import ceil
from typing import Any, NamedTuple

import paxos_ray
from paxos_ray.cli.commands.run_output import (
    PROBLEM_EVENTS,
    WAITING_PHASES,
    duration,
    event_name,
    event_value,
    in_order,
    is_problem,
    moment,
    phase_text,
    process_text,
)
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.sheets import PAGE_ROWS, TRACEBACK_LENGTH, Choice
from paxos_ray.machines.values.reprs import last_exception

_MIN_BREAK = timedelta(seconds=1)
_BREAK_WIDTH = 0.14  # as a fraction of the scale
_ALL_BREAKS_WIDTH = 0.5
_MAX_PARTS = 100  # segments in the overview strip
_MAX_BARS = 20  # per row
_TONES = "bad", "warning", "accent", "good", "neutral"  # the most urgent first
_STEP_TONES = {"failed": "bad", "running": "accent", "waiting": "accent", "cancelled": "neutral"}
_REQUESTED_EVENTS = "retry", "cancel"  # notable, but somebody asked for them
_REPLAY = (
    "A host replayed the journal, for example after a crash or a deployment. Only steps without an "
    "outcome were restarted."
)


class Bar(NamedTuple):
    """A timeline bar: an attempt, a `"wait"`, or an instantaneous `"event"`.

    For an attempt, `state` is its state, `text` is its result or error, and `process` is where it
    ran.
    """

    state: str
    began: datetime
    ended: datetime | None
    text: str = ""
    process: str = ""


class Row(NamedTuple):
    """A timeline row. `kind` is `"step"` or an event kind, and `tone` names its color."""

    number: int
    kind: str
    name: str
    tone: str
    bars: list[Bar]
    label: str = ""


_FILTERS: dict[str, Callable[[Row], bool]] = {
    "": lambda _: True,
    "problems": lambda row: row.tone in ("bad", "warning"),
    "under way": lambda row: row.bars[-1].ended is None,
    "waits and events": lambda row: row.kind != "step",
}


def rows_of(history: paxos_ray.RunHistory, is_stopped: bool = False) -> list[Row]:
    """Return all of a run's rows, ordered by start time. See `Request` for `is_stopped`."""
    run = history.status
    rows = [
        _step_row(number, each, is_stopped)
        if isinstance(each, paxos_ray.RunStep)
        else _event_row(number, each, run.method)
        for number, each in enumerate(in_order(history), 1)
    ]
    if run.state == "waiting":  # the journal records a wait only after it ends
        bar = Bar("wait", run.changed, None, f"for {run.waits_for}")
        rows.append(Row(len(rows) + 1, "wait", "waiting", "accent", [bar]))
    return rows


def _step_row(number: int, step: paxos_ray.RunStep, is_stopped: bool) -> Row:
    bars = [
        Bar(each.state, each.began, each.ended, each.error or "", process_text(each))
        for each in step.attempts
    ]
    for index, attempt in enumerate(step.attempts):
        if attempt.state == "completed":
            late = "late: " if attempt.is_late else ""
            bars[index] = bars[index]._replace(text=late + texts.literal(step.result))
        elif attempt.state == "waiting":
            bars[index] = bars[index]._replace(state="wait", text="waiting for its limit")
        elif attempt.phase:
            text = f"{phase_text(attempt)}\n{bars[index].text}"
            state = "wait" if attempt.phase in WAITING_PHASES else attempt.state
            bars[index] = bars[index]._replace(state=state, text=text.strip())
    tone = _STEP_TONES.get(step.state, "good")
    if is_problem(step) and step.state != "failed":
        tone = "warning"
    if is_stopped and step.state == "running":  # nothing records when the program stopped
        tone = "warning"
        bars[-1] = bars[-1]._replace(state="interrupted", ended=bars[-1].began, text="")
    return Row(
        number, "step", texts.plain(step.name, 200), tone, bars, texts.plain(step.label or "")
    )


def _event_row(number: int, event: paxos_ray.RunEvent, method: str) -> Row:
    text = _REPLAY if event.kind == "resume" else event_value(event, method)
    bar = Bar("wait" if event.since else "event", event.since or event.time, event.time, text)
    is_warning = event.kind in PROBLEM_EVENTS and event.kind not in _REQUESTED_EVENTS
    tone = "warning" if is_warning else "neutral"
    return Row(number, event.kind, event_name(event), tone, [bar])


class Scale:
    """The time scale for one page of a timeline.

    `places` maps each bar's start and end times to positions from 0 to 1. Positions are
    proportional to time, except across `breaks`.
    """

    def __init__(self, bars: Iterable[Bar], now: datetime) -> None:
        changes: Counter[datetime] = Counter()  # changes in the number of running attempts
        for bar in bars:
            # A lost attempt lasts until the replay, even if the island was down for days.
            is_work = bar.state not in ("wait", "lost")
            changes[bar.began] += is_work
            changes[bar.ended or now] -= is_work
        times = sorted(changes)
        spans = {(low, high): (high - low).total_seconds() for low, high in pairwise(times)}
        running = dict(zip(spans, accumulate(changes[low] for low, _ in spans), strict=True))
        work_s = sum(span_s for span, span_s in spans.items() if running[span])
        long_s = max(_MIN_BREAK.total_seconds(), work_s / 2)
        self.breaks = [span for span in spans if not running[span] and spans[span] >= long_s]
        rest_s = sum(span_s for span, span_s in spans.items() if span not in self.breaks)
        share = min(_BREAK_WIDTH * len(self.breaks), _ALL_BREAKS_WIDTH) if rest_s else 1
        widths = (
            share / len(self.breaks) if span in self.breaks else (1 - share) * span_s / rest_s
            for span, span_s in spans.items()
        )
        self.places = dict(zip(times, accumulate(widths, initial=0.0), strict=False))

    def span(self, began: datetime, ended: datetime) -> dict[str, Any]:
        """Return the position and duration of a bar or break."""
        left, right = self.places[began], self.places[ended]
        return {"left": left, "width": right - left, "duration": duration(ended - began)}


def page_of(
    rows: Sequence[Row], choice: str, search: str, start: int, now: datetime
) -> dict[str, Any]:
    """Return the page of matching rows that contains row number `start`.

    A row matches if it passes the `choice` filter and its name or label contains `search`.
    """
    if choice not in _FILTERS:
        raise ValueError(f"a timeline has no filter {choice!r}")
    named = [row for row in rows if search.casefold() in f"{row.name} {row.label}".casefold()]
    found = list(filter(_FILTERS[choice], named))
    first = sum(row.number < start for row in found[:-1]) // PAGE_ROWS * PAGE_ROWS
    shown, following = found[first : first + PAGE_ROWS], first + PAGE_ROWS
    bars = [bar for row in shown for bar in row.bars[-_MAX_BARS:]]
    now = max([now, *(bar.ended or bar.began for bar in bars)])  # clocks may differ
    scale = Scale(bars, now)
    before = {"First page": 0, "Previous page": first - PAGE_ROWS} if first else {}
    after = {"Next page": following, "Last page": -1} if following < len(found) else {}
    ends = [min(scale.places), max(scale.places)] if shown else []
    return {
        "choices": [
            Choice(name, name or "all", sum(map(passes, named)))
            for name, passes in _FILTERS.items()
        ],
        "overview": _overview(found, first) if before or after else [],
        "pages": {label: found[index].number for label, index in (before | after).items()},
        "axis": ends and [moment(ends[0]), f"+ {duration(ends[1] - ends[0])}"],
        "breaks": [scale.span(*each) for each in scale.breaks],
        "rows": [_row_json(row, scale, now) for row in shown],
    }


def _overview(rows: Sequence[Row], first: int) -> list[dict[str, Any]]:
    """Split the rows into segments of whole pages for the overview strip.

    Each segment links to its most urgent row and takes that row's tone.
    """
    size, parts = PAGE_ROWS * ceil(len(rows) / PAGE_ROWS / _MAX_PARTS), []
    for index in range(0, len(rows), size):
        part = rows[index : index + size]
        urgent = min(part, key=lambda row: _TONES.index(row.tone))
        problems = texts.count(sum(map(_FILTERS["problems"], part)), "problem")
        parts.append(
            {
                "label": f"Rows {part[0].number:,} to {part[-1].number:,}: {problems}",
                "tone": urgent.tone,
                "from": urgent.number,
                "current": index <= first < index + size,
            }
        )
    return parts


def _row_json(row: Row, scale: Scale, now: datetime) -> dict[str, Any]:
    last = row.bars[-1]
    outcome = last_exception(last.text) if last.state == "failed" else last.text
    if row.kind == "step" and not outcome:
        outcome = last.state
    is_timed = last.state not in ("event", "interrupted")
    return {
        **row._asdict(),
        "duration": duration((last.ended or now) - row.bars[0].began) * is_timed,
        "outcome": "" if row.kind == "resume" else texts.plain(outcome, 100),
        "attempts": len(row.bars),
        "bars": [
            {
                **scale.span(bar.began, bar.ended or now),
                "state": bar.state,
                "began": moment(bar.began),
                "process": texts.plain(bar.process, 200),
                "text": texts.lines(bar.text, TRACEBACK_LENGTH),
            }
            for bar in row.bars[-_MAX_BARS:]
        ],
    }
