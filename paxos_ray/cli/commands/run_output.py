"""Formats workflow runs, with their parents and children, as text and JSON.

The summary of a run's steps by name serves both `runs show` and the live page.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from itertools import pairwise
from operator import itemgetter
from sys import maxsize
from typing import TYPE_CHECKING, Any, NamedTuple

import paxos_ray
from paxos_ray.cli.commands.targets import key_json
from paxos_ray.cli.commands.values import value_json
from paxos_ray.cli.output.render import fields_json
from paxos_ray.cli.ui import texts
from paxos_ray.machines.actors.schema.step_phases import describe_phase
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import Run, RunEvent, RunHistory, RunStatus, RunStep, StepAttempt
    from paxos_ray.island.viewer import Family, Relative, Viewer

_MAX_PROBLEMS = 20
_MAX_UNDER_WAY = 10
_MAX_SIGNALS = 50
SHOWN_NAMES = 20
PROBLEM_EVENTS = "resume", "retry", "cancel", "unread signal", "unread request"
_INPUT_EVENTS = "signal", "unread signal", "request", "unread request"
TOTALS_COLUMNS = "Step", "Done", "Running", "Waiting", "Failed", "Cancelled", "Typical time"
_UNITS_S = {"days": 86_400, "h": 3_600, "min": 60}
_EVENT_NAMES = {
    "cancel": "asked to cancel",
    "retry": "retried",
    "reply": "reply to",
    "resume": "resumed after a replay",
}

WAITING_PHASES = "waiting for resources", "waiting for a node", "waiting for the former attempt"

_SHOWN_CHILDREN = 10


class StepTotals(NamedTuple):
    """Totals for the steps that share a `name`.

    Each step is counted in exactly one of the five fields from `done` to `cancelled`. The times are
    the median and maximum durations of the completed attempts, if any.
    """

    name: str
    done: int
    running: int
    waiting: int
    failed: int
    cancelled: int
    failed_attempts: int
    typical_time: timedelta | None
    longest_time: timedelta | None


def stage_of(step: RunStep) -> str:
    """Return the `StepTotals` field that a step counts toward."""
    if step.is_waiting:
        return "waiting"
    if step.state == "running":
        return "waiting" if step.attempts[-1].phase in WAITING_PHASES else "running"
    return {"completed": "done", "failed": "failed"}.get(step.state, "cancelled")


def is_problem(step: RunStep) -> bool:
    """Return whether a step failed, was repeated, outlived cancellation, or cannot start."""
    return len(step.attempts) > 1 or any(
        each.state in ("failed", "lost", "abandoned")
        or each.is_late
        or each.phase == "waiting for a node"
        for each in step.attempts
    )


def totals_by_name(steps: Iterable[RunStep], most: int | None = None) -> list[StepTotals]:
    """Return the totals for each step name, in order of first appearance.

    If there are more than `most` names, such as when each step has a key, the last row combines the
    rest.
    """
    by_name: defaultdict[str, list[RunStep]] = defaultdict(list)
    for step in steps:
        by_name[step.name].append(step)
    groups = list(by_name.items())
    if most is not None and len(groups) > most:
        others = groups[most - 1 :]
        rest = [step for _, named in others for step in named]
        groups[most - 1 :] = [(f"({len(others):,} other names)", rest)]
    return [_totals(name, named) for name, named in groups]


def _totals(name: str, steps: list[RunStep]) -> StepTotals:
    stages = Counter(map(stage_of, steps))
    attempts = [attempt for step in steps for attempt in step.attempts]
    completed = [each for each in attempts if each.state == "completed"]
    times = [each.ended - each.began for each in completed if each.ended]
    return StepTotals(
        name,
        done=stages["done"],
        running=stages["running"],
        waiting=stages["waiting"],
        failed=stages["failed"],
        cancelled=stages["cancelled"],
        failed_attempts=sum(each.state == "failed" for each in attempts),
        typical_time=sorted(times)[(len(times) - 1) // 2] if times else None,
        longest_time=max(times, default=None),
    )


def duration(time: timedelta) -> str:
    """Format a duration, such as `12 ms`, `1.5 s` or `7 days`."""
    if (seconds := max(time.total_seconds(), 0)) < 1:
        return f"{1000 * seconds:.0f} ms"
    unit = next((unit for unit, unit_s in _UNITS_S.items() if seconds >= 2 * unit_s), "s")
    return f"{seconds / _UNITS_S.get(unit, 1):,.1f}".removesuffix(".0") + f" {unit}"


def moment(time: datetime) -> str:
    """Format a UTC time with milliseconds."""
    return f"{time:%Y-%m-%d %H:%M:%S}.{time.microsecond // 1000:03} UTC"


def remark(run: RunStatus) -> str:
    """Describe a run's error, current wait or unread signals, or return `""`."""
    if run.unread_signals and run.state in ("completed", "cancelled"):
        return texts.count(run.unread_signals, "unread signal")
    if run.state == "queued":
        return f"waits for {run.waits_for or 'its actor'}"
    return f"waits for {run.waits_for}" if run.waits_for else last_exception(run.error or "")


def pending_text(viewer: Viewer, group: str, run: RunStatus) -> str:
    """Describe the cancellation and signals that have yet to reach a run, or return `""`."""
    if run.has_ended:
        return ""
    try:
        is_cancelled, signals = viewer.pending(group, run.key, run.id, _MAX_SIGNALS + 1)
    except paxos_ray.UnknownMethod:
        return "unknown until the island is upgraded"
    parts = ["cancellation"] if is_cancelled else []
    if signals:
        over = "over " if signals > _MAX_SIGNALS else ""
        parts.append(over + texts.count(min(signals, _MAX_SIGNALS), "signal"))
    return ", ".join(parts)


def phase_text(attempt: StepAttempt) -> str:
    """Describe what a detached attempt's process is doing, or return `""` if it has none."""
    if attempt.phase is None:
        return ""
    return describe_phase(attempt.phase, attempt.resources, attempt.address, attempt.pid)


def process_text(attempt: StepAttempt) -> str:
    """Describe where an attempt ran. Empty if unknown or already in `phase_text`."""
    if attempt.pid is None or attempt.phase in ("running", "stopping"):
        return ""
    return f"in process {attempt.pid} on {attempt.address}"


def status_row(run: RunStatus, is_stopped: bool) -> list[object]:
    """Return the fields for a run's row in a listing."""
    key, state = texts.key_text(run.key), texts.state_text(run.state, is_stopped)
    row = [run.number, key, run.id, run.method, state, moment(run.created), remark(run)]
    output = "" if run.latest_output is None else texts.literal(run.latest_output, 200)
    row += [output, f"version {version_text(run)}" if run.version else ""]
    options = {"tenant": run.tenant, "priority": run.priority, "tags": run.tags}
    given = ", ".join(f"{name}={value!r}" for name, value in options.items() if value)
    return [*row, given] if given else row


def version_text(run: RunStatus) -> str:
    """Format a run's version, such as `3` or `3, pinned`. Empty if it has none."""
    return f"{run.version or ''}{', pinned' if run.is_pinned else ''}"


def status_json(run: RunStatus) -> dict[str, Any]:
    """Convert a run's status to a JSON object."""
    output = None if run.latest_output is None else value_json(run.latest_output)
    return {**fields_json(run), **key_json(run.key), "latest_output": output}


def totals_row(totals: StepTotals) -> list[str]:
    """Return the cells for `TOTALS_COLUMNS`."""
    counts = totals.done, totals.running, totals.waiting, totals.failed, totals.cancelled
    time = "" if totals.typical_time is None else duration(totals.typical_time)
    return [texts.plain(totals.name, 200), *(f"{count:,}" for count in counts), time]


def in_order(history: RunHistory) -> list[RunStep | RunEvent]:
    """Sort steps and events by start time.

    Within a millisecond, a step comes after the events that may have caused it, and a wait comes
    after the steps. The replay that is part of a retry is omitted, because it lost nothing.
    """
    attempts = (attempt for step in history.steps for attempt in step.attempts)
    losses = {attempt.ended for attempt in attempts if attempt.state == "lost"}
    events = history.events[:1] + [
        event
        for last, event in pairwise(history.events)
        if (last.kind, event.kind) != ("retry", "resume") or event.time in losses
    ]
    timed: list[tuple[tuple[datetime, int], RunStep | RunEvent]] = [
        ((step.attempts[0].began, 1), step) for step in history.steps
    ]
    timed += [((each.since, 2) if each.since else (each.time, 0), each) for each in events]
    return [each for _, each in sorted(timed, key=itemgetter(0))]


def event_name(event: RunEvent) -> str:
    """Return a short description of an event."""
    return f"{_EVENT_NAMES.get(event.kind, event.kind)} {texts.plain(event.name, 200)}".strip()


def event_value(event: RunEvent, method: str) -> str:
    """Format a start's call, or a signal, request or reply value. Empty for other events."""
    if event.kind == "start":
        return texts.call(method, *(event.value or (None, {})))
    if event.kind == "failed request":
        return texts.plain(event.value, 200)
    if event.kind == "reply" and event.value is not None:  # a large reply is not in the journal
        return texts.literal(event.value)
    return texts.literal(event.value) if event.kind in _INPUT_EVENTS else ""


def history_lines(
    group: str, history: RunHistory, is_whole: bool, is_stopped: bool
) -> Iterator[str]:
    """Yield a run's heading, step summary, indented events and attempts, and outcome.

    Most events and attempts are omitted unless `is_whole` is set.
    """
    run = history.status
    counts = f"{texts.count(run.steps, 'completed step')}, {texts.count(run.outputs, 'output')}"
    if history.dropped_outputs:
        counts += f" (the oldest {history.dropped_outputs:,} were dropped)"
    state = texts.state_text(run.state, is_stopped)
    yield f"run {run.id!r} of {group}[{run.key!r}].{run.method}: {state}, {counts}"
    if run.tenant is not None:
        yield f"tenant: {run.tenant!r}"
    if run.priority:
        yield f"priority: {run.priority}"
    if run.tags:
        yield f"tags: {run.tags!r}"
    if run.version:
        yield f"code: version {version_text(run)}"
    if run.misfit:
        yield f"the current code was incompatible: {texts.plain(last_exception(run.misfit), 500)}"
    yield from _summary_lines(history.steps, is_stopped)
    if run.latest_output is not None:
        yield f"latest output: {texts.literal(run.latest_output)}"
    parts = in_order(history)
    shown = parts if is_whole else _most_urgent(parts)
    for each in shown:
        if isinstance(each, paxos_ray.RunStep):
            yield from (_step_lines if is_whole else _last_attempts)(each, is_stopped)
        else:
            waited = f", after {duration(each.time - each.since)}" if each.since else ""
            text = f"{event_name(each)}{waited}: {event_value(each, run.method)}"
            yield f"  {moment(each.since or each.time)}  {text.removesuffix(': ')}"
    if omitted := len(parts) - len(shown):
        problems = sum(map(_is_problem, parts)) - sum(map(_is_problem, shown))
        among = f", {problems:,} of them with problems" if problems else ""
        yield f"  --all lists {omitted:,} more{among}"
    if run.state == "completed":
        yield f"result: {texts.literal(history.result)}"
    else:
        yield from (run.error or remark(run)).splitlines()


def _summary_lines(steps: list[RunStep], is_stopped: bool) -> Iterator[str]:
    if not steps:
        return
    columns = [texts.state_text(name.lower(), is_stopped).capitalize() for name in TOTALS_COLUMNS]
    rows = [columns, *map(totals_row, totals_by_name(steps, SHOWN_NAMES))]
    name_width, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
    for name, *cells in rows:
        yield "  ".join([name.ljust(name_width), *map(str.rjust, cells, widths)]).rstrip()


def _most_urgent(parts: list[RunStep | RunEvent]) -> list[RunStep | RunEvent]:
    """Select the start event, the first problems and the oldest running steps.

    Failures take priority over problems that the run recovered from.
    """
    steps = [each for each in parts if isinstance(each, paxos_ray.RunStep)]
    start = [each for each in parts if getattr(each, "kind", "") == "start"]
    failed = [step for step in steps if stage_of(step) == "failed"]
    problems = {id(each): each for each in (*failed, *filter(_is_problem, parts))}
    running = [step for step in steps if step.state == "running"]
    chosen = {*map(id, start), *list(problems)[:_MAX_PROBLEMS], *map(id, running[:_MAX_UNDER_WAY])}
    return [each for each in parts if id(each) in chosen]


def _is_problem(part: RunStep | RunEvent) -> bool:
    return is_problem(part) if isinstance(part, paxos_ray.RunStep) else part.kind in PROBLEM_EVENTS


def _last_attempts(step: RunStep, is_stopped: bool) -> list[str]:
    """Return the first attempt's line, which names the step, and the last two.

    Gaps in the attempt numbers show where attempts were omitted.
    """
    first, *others = _step_lines(step, is_stopped)
    return [first, *others[-2:]]


def _step_lines(step: RunStep, is_stopped: bool) -> Iterator[str]:
    label = f" {step.label!r}" if step.label else ""
    for number, attempt in enumerate(step.attempts, 1):
        name = f"step {step.name}{label}" if number == 1 else f"  attempt {number}"
        line = f"  {moment(attempt.began)}  {name}, "
        phase = "" if is_stopped else phase_text(attempt)
        state = texts.state_text(attempt.state, is_stopped)
        line += phase if phase and not attempt.ended else state
        if attempt.state == "waiting":
            line += " for its limit"
        if attempt.is_late:
            line += " late"
        if attempt.ended is not None:
            line += f" after {duration(attempt.ended - attempt.began)}"
        if process := process_text(attempt):
            line += f" {process}"
        if step.is_waiting and attempt.ended and number == len(step.attempts):
            line += ", to be tried again"
        if phase and attempt.phase == "stopping":
            line += f", {phase}"
        if attempt.state == "completed":
            line += f": {texts.literal(step.result, 200)}"
        elif attempt.state in ("running", "abandoned"):
            line += f", id {step.id}"
        yield f"{line}: {last_exception(attempt.error)}" if attempt.error else line


def history_json(history: RunHistory) -> dict[str, Any]:
    """Convert a run's history to a JSON object."""
    steps = [
        {
            **fields_json(step, "id", "name", "label", "state", "is_waiting"),
            "attempts": list(map(fields_json, step.attempts)),
            "result": value_json(step.result) if step.state == "completed" else None,
        }
        for step in history.steps
    ]
    return {
        "status": status_json(history.status),
        "dropped_outputs": history.dropped_outputs,
        "result": value_json(history.result) if history.status.state == "completed" else None,
        "summary": list(map(_totals_json, totals_by_name(history.steps))),
        "steps": steps,
        "events": [{**fields_json(each), **value_json(each.value)} for each in history.events],
    }


def _totals_json(totals: StepTotals) -> dict[str, Any]:
    time = totals.typical_time
    counts = fields_json(totals, "name", "done", "running", "waiting", "failed", "cancelled")
    return {**counts, "typical_time_s": None if time is None else time.total_seconds()}


def family_of(run: Run[Any], is_whole: bool) -> Family:
    """Return a run's family, with only the first few children unless `is_whole`."""
    return run._family(maxsize if is_whole else _SHOWN_CHILDREN)  # noqa: SLF001 - same package


def family_lines(family: Family, is_stopped: bool) -> Iterator[str]:
    """Yield lines for the parent, remarks, children and number of omitted children."""
    if family.parent is not None:
        yield f"parent: {_relative_text(family.parent, is_stopped)}"
    yield from family.remarks
    for child in family.children:
        yield f"child: {_relative_text(child, is_stopped)}"
    if (others := family.total - len(family.children)) > 0:
        why = "see --all" if family.cursor else "not started yet"
        yield f"more children: {others:,} ({why})"


def family_json(family: Family) -> dict[str, Any]:
    """Return the `parent` and `children` JSON fields."""
    parent = None if family.parent is None else _relative_json(family.parent)
    return {"parent": parent, "children": list(map(_relative_json, family.children))}


def _relative_text(relative: Relative, is_stopped: bool) -> str:
    group, run = relative
    state = texts.state_text(run.state, is_stopped)
    return f"run {run.id!r} of {group}[{run.key!r}].{run.method}, {state}"


def _relative_json(relative: Relative) -> dict[str, Any]:
    group, run = relative
    names = {"group": group, **key_json(run.key), "id": run.id}
    return {**names, "method": run.method, "state": run.state}
