"""The runs of workflows, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import paxos_ray
from paxos_ray.cli.commands.actor_lookup import key_json
from paxos_ray.cli.commands.step_summary import StepTotals, is_problem, stage_of, totals_by_name
from paxos_ray.cli.commands.values import value_json
from paxos_ray.cli.output.render import fields_json
from paxos_ray.cli.ui import texts
from paxos_ray.machines.actors.schema.step_phases import describe_phase
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import RunEvent, RunHistory, RunStatus, RunStep, StepAttempt

_MAX_PROBLEMS = 20
_MAX_UNDER_WAY = 10
SHOWN_NAMES = 20
PROBLEM_EVENTS = "resume", "retry", "cancel", "unread signal", "unread request"
_INPUT_EVENTS = "signal", "unread signal", "request", "unread request"
TOTALS_COLUMNS = "Step", "Done", "Running", "Waiting", "Failed", "Cancelled", "Typical time"
_UNITS_S = {"days": 86_400, "h": 3_600, "min": 60}
_EVENT_NAMES = {
    "cancel": "asked to cancel",
    "retry": "retried",
    "reply": "reply to",
    "resume": "went on after a replay",
}


def duration(time: timedelta) -> str:
    """A duration as text, such as `12 ms`, `1.5 s` or `7 days`."""
    if (seconds := max(time.total_seconds(), 0)) < 1:
        return f"{1000 * seconds:.0f} ms"
    unit = next((unit for unit, unit_s in _UNITS_S.items() if seconds >= 2 * unit_s), "s")
    return f"{seconds / _UNITS_S.get(unit, 1):,.1f}".removesuffix(".0") + f" {unit}"


def moment(time: datetime) -> str:
    """A time in UTC, with its milliseconds."""
    return f"{time:%Y-%m-%d %H:%M:%S}.{time.microsecond // 1000:03} UTC"


def remark(run: RunStatus) -> str:
    """The error of a run, what it waits for, or its unread signals; else empty."""
    if run.unread_signals and run.state in ("completed", "cancelled"):
        return texts.count(run.unread_signals, "unread signal")
    if run.state == "queued":
        return f"waits for {run.waits_for or 'its actor'}"
    return f"waits for {run.waits_for}" if run.waits_for else last_exception(run.error or "")


def phase_text(attempt: StepAttempt) -> str:
    """What the process of a detached attempt is doing; empty if there is none."""
    if attempt.phase is None:
        return ""
    return describe_phase(attempt.phase, attempt.resources, attempt.address, attempt.pid)


def process_text(attempt: StepAttempt) -> str:
    """Where an attempt runs or ran; empty if that is unknown, or if its `phase_text` says it."""
    if attempt.pid is None or attempt.phase in ("running", "stopping"):
        return ""
    return f"in process {attempt.pid} on {attempt.address}"


def status_row(run: RunStatus) -> list[object]:
    """The fields of a run in a list."""
    key = texts.key_text(run.key)
    row = [run.number, key, run.id, run.method, run.state, moment(run.created), remark(run)]
    output = "" if run.latest_output is None else texts.literal(run.latest_output, 200)
    row += [output, f"version {version_text(run)}" if run.version else ""]
    options = {"tenant": run.tenant, "priority": run.priority, "tags": run.tags}
    given = ", ".join(f"{name}={value!r}" for name, value in options.items() if value)
    return [*row, given] if given else row


def version_text(run: RunStatus) -> str:
    """A run's version as text, such as `3` or `3, pinned`; empty if the run has no version."""
    return f"{run.version or ''}{', pinned' if run.is_pinned else ''}"


def status_json(run: RunStatus) -> dict[str, Any]:
    """The status as a JSON object."""
    output = None if run.latest_output is None else value_json(run.latest_output)
    return {**_fields(run), **key_json(run.key), "latest_output": output}


def totals_row(totals: StepTotals) -> list[str]:
    """The cells for `TOTALS_COLUMNS`."""
    counts = totals.done, totals.running, totals.waiting, totals.failed, totals.cancelled
    time = "" if totals.typical_time is None else duration(totals.typical_time)
    return [texts.plain(totals.name, 200), *(f"{count:,}" for count in counts), time]


def in_order(history: RunHistory) -> list[RunStep | RunEvent]:
    """The steps and the events, by their beginnings. Within a millisecond, a step follows the
    events that may have caused it, and a wait follows the steps."""
    timed: list[tuple[tuple[datetime, int], RunStep | RunEvent]] = [
        ((step.attempts[0].began, 1), step) for step in history.steps
    ]
    timed += [((each.since, 2) if each.since else (each.time, 0), each) for each in history.events]
    return [each for _, each in sorted(timed, key=itemgetter(0))]


def event_name(event: RunEvent) -> str:
    """An event in a few words."""
    return f"{_EVENT_NAMES.get(event.kind, event.kind)} {texts.plain(event.name, 200)}".strip()


def event_value(event: RunEvent, method: str) -> str:
    """The call of a start, or the value of a signal, a request or its answer; else empty."""
    if event.kind == "start":
        return texts.call(method, *(event.value or (None, {})))
    if event.kind == "failed request":
        return texts.plain(event.value, 200)
    if event.kind == "reply" and event.value is not None:  # a large reply is not in the journal
        return texts.literal(event.value)
    return texts.literal(event.value) if event.kind in _INPUT_EVENTS else ""


def history_lines(group: str, history: RunHistory, is_whole: bool) -> Iterator[str]:
    """A line that names the run, a summary of its steps, an indented line for each event and
    attempt, and its outcome. Unless it `is_whole`, most events and attempts are left out."""
    run = history.status
    counts = f"{texts.count(run.steps, 'completed step')}, {texts.count(run.outputs, 'output')}"
    if history.dropped_outputs:
        counts += f" (the oldest {history.dropped_outputs:,} were dropped)"
    yield f"run {run.id!r} of {group}[{run.key!r}].{run.method}: {run.state}, {counts}"
    if run.tenant is not None:
        yield f"tenant: {run.tenant!r}"
    if run.priority:
        yield f"priority: {run.priority}"
    if run.tags:
        yield f"tags: {run.tags!r}"
    if run.version:
        yield f"code: version {version_text(run)}"
    if run.misfit:
        yield f"the current code did not fit: {texts.plain(last_exception(run.misfit), 500)}"
    yield from _summary_lines(history.steps)
    if run.latest_output is not None:
        yield f"latest output: {texts.literal(run.latest_output)}"
    parts = in_order(history)
    shown = parts if is_whole else _most_urgent(parts)
    for each in shown:
        if isinstance(each, paxos_ray.RunStep):
            yield from _step_lines(each) if is_whole else _last_attempts(each)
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


def _summary_lines(steps: list[RunStep]) -> Iterator[str]:
    if not steps:
        return
    rows = [list(TOTALS_COLUMNS), *map(totals_row, totals_by_name(steps, SHOWN_NAMES))]
    name_width, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
    for name, *cells in rows:
        yield "  ".join([name.ljust(name_width), *map(str.rjust, cells, widths)]).rstrip()


def _most_urgent(parts: list[RunStep | RunEvent]) -> list[RunStep | RunEvent]:
    """The start, the first problems, and the oldest steps under way. Failures come before the
    problems that the run has got over."""
    steps = [each for each in parts if isinstance(each, paxos_ray.RunStep)]
    start = [each for each in parts if getattr(each, "kind", "") == "start"]
    failed = [step for step in steps if stage_of(step) == "failed"]
    problems = {id(each): each for each in (*failed, *filter(_is_problem, parts))}
    running = [step for step in steps if step.state == "running"]
    chosen = {*map(id, start), *list(problems)[:_MAX_PROBLEMS], *map(id, running[:_MAX_UNDER_WAY])}
    return [each for each in parts if id(each) in chosen]


def _is_problem(part: RunStep | RunEvent) -> bool:
    return is_problem(part) if isinstance(part, paxos_ray.RunStep) else part.kind in PROBLEM_EVENTS


def _last_attempts(step: RunStep) -> list[str]:
    """The first line names the step. The numbers of the others show that some are left out."""
    first, *others = _step_lines(step)
    return [first, *others[-2:]]


def _step_lines(step: RunStep) -> Iterator[str]:
    label = f" {step.label!r}" if step.label else ""
    for number, attempt in enumerate(step.attempts, 1):
        name = f"step {step.name}{label}" if number == 1 else f"  attempt {number}"
        line = f"  {moment(attempt.began)}  {name}, "
        line += phase_text(attempt) if attempt.phase and not attempt.ended else attempt.state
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
        if attempt.phase == "stopping":
            line += f", {phase_text(attempt)}"
        if attempt.state == "completed":
            line += f": {texts.literal(step.result, 200)}"
        elif attempt.state in ("running", "abandoned"):
            line += f", id {step.id}"
        yield f"{line}: {last_exception(attempt.error)}" if attempt.error else line


def history_json(history: RunHistory) -> dict[str, Any]:
    """The history as a JSON object."""
    steps = [
        {
            **fields_json(step, "id", "name", "label", "state", "is_waiting"),
            "attempts": list(map(_fields, step.attempts)),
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
        "events": [{**_fields(each), **value_json(each.value)} for each in history.events],
    }


def _totals_json(totals: StepTotals) -> dict[str, Any]:
    time = totals.typical_time
    counts = fields_json(totals, "name", "done", "running", "waiting", "failed", "cancelled")
    return {**counts, "typical_time_s": None if time is None else time.total_seconds()}


def _fields(part: object) -> dict[str, Any]:
    return {
        name: value.isoformat() if isinstance(value, datetime) else value
        for name, value in fields_json(part).items()
    }
