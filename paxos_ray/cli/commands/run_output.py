"""The runs of workflows, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import paxos_ray
from paxos_ray.cli.commands.actor_lookup import key_json
from paxos_ray.cli.commands.data import value_json
from paxos_ray.cli.output.render import fields_json
from paxos_ray.cli.ui import texts
from paxos_ray.machines.actors.step_phases import describe_phase
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import RunEvent, RunHistory, RunStatus, RunStep, StepAttempt

_UNITS_S = {"days": 86_400, "h": 3_600, "min": 60}
_EVENT_NAMES = {
    "cancel": "asked to cancel",
    "retry": "retried",
    "resume": "went on after a replay",
}


def duration(time: timedelta) -> str:
    """Such as `12 ms`, `1.5 s` or `7 days`."""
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
        return "waits for its actor"
    return f"waits for {run.waits_for}" if run.waits_for else last_exception(run.error or "")


def phase_text(attempt: StepAttempt) -> str:
    """What the process of a detached attempt is doing; empty if there is none."""
    if attempt.phase is None:
        return ""
    return describe_phase(attempt.phase, attempt.resources, attempt.address, attempt.pid)


def status_row(run: RunStatus) -> list[object]:
    """The fields of a run in a list."""
    key = texts.key_text(run.key)
    return [run.number, key, run.id, run.method, run.state, moment(run.created), remark(run)]


def status_json(run: RunStatus) -> dict[str, Any]:
    """The status as a JSON object."""
    return {**_fields(run), **key_json(run.key)}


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
    """The call of a start, or the value of a signal; else empty."""
    if event.kind == "start":
        return texts.call(method, *(event.value or (None, {})))
    return texts.literal(event.value) if event.kind in ("signal", "unread signal") else ""


def history_lines(group: str, history: RunHistory) -> Iterator[str]:
    """A line that names the run, an indented one for each event and attempt, and its outcome."""
    run = history.status
    counts = f"{texts.count(run.steps, 'completed step')}, {texts.count(run.outputs, 'output')}"
    yield f"run {run.id!r} of {group}[{run.key!r}].{run.method}: {run.state}, {counts}"
    for each in in_order(history):
        if isinstance(each, paxos_ray.RunStep):
            yield from _step_lines(each)
        else:
            waited = f", after {duration(each.time - each.since)}" if each.since else ""
            text = f"{event_name(each)}{waited}: {event_value(each, run.method)}"
            yield f"  {moment(each.since or each.time)}  {text.removesuffix(': ')}"
    if run.state == "completed":
        yield f"result: {texts.literal(history.result)}"
    else:
        yield from (run.error or remark(run)).splitlines()


def _step_lines(step: RunStep) -> Iterator[str]:
    for number, attempt in enumerate(step.attempts, 1):
        name = f"step {step.name}" if number == 1 else f"  attempt {number}"
        line = f"  {moment(attempt.began)}  {name}, "
        line += phase_text(attempt) if attempt.phase and not attempt.ended else attempt.state
        if attempt.is_late:
            line += " late"
        if attempt.ended is not None:
            line += f" after {duration(attempt.ended - attempt.began)}"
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
            **fields_json(step, "id", "name", "state"),
            "attempts": list(map(_fields, step.attempts)),
            "result": value_json(step.result) if step.state == "completed" else None,
        }
        for step in history.steps
    ]
    return {
        "status": status_json(history.status),
        "result": value_json(history.result) if history.status.state == "completed" else None,
        "steps": steps,
        "events": [{**_fields(each), **value_json(each.value)} for each in history.events],
    }


def _fields(part: object) -> dict[str, Any]:
    return {
        name: value.isoformat() if isinstance(value, datetime) else value
        for name, value in fields_json(part).items()
    }
