"""What clients see of a run: its status, and its output as server-sent events.

The status includes the run's progress only in a form that is safe to show to clients.
"""

import json
import re
from ast import literal_eval
from collections.abc import AsyncGenerator, Mapping
from datetime import datetime
from typing import Any, Final, Literal, NamedTuple, Union

from pydantic import BaseModel, Field

import paxos_ray
from paxos_ray import Run, RunFollower, RunOutput, RunStatus
from paxos_ray.http.problems import (
    Errors,
    NotJson,
    Problem,
    is_from_method,
    problem_of,
    problem_of_run,
)
from paxos_ray.http.signatures import Signature, plain
from paxos_ray.http.tenant_keys import TenantKeys
from paxos_ray.http.waiting import within

PING_INTERVAL_S = 15.0
"""An idle stream sends a comment at this interval, so that proxies keep it open."""

EVENT_ID: Final = r"^[0-9]{1,18}(-[a-z]+)?$"
"""The pattern for event IDs: an offset, plus the run's state in the `end` event."""

RECONNECT: Final = b"retry: 1000\n\n"

# The island stores what a run is waiting for only as text meant for operators. That text can quote
# errors, labels and other tenants' keys, so clients see only the names that these patterns match.
_STRING: Final = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
_SIGNAL: Final = re.compile(rf"the (signal|request) ({_STRING})(?:, )?")
_NAME: Final = r"([\w.:/<>-]+)(?=$|,| ''| at the actor )"  # matched after blanking quoted strings
_STEPS: Final = re.compile(rf"(?:the step|the next attempt at) (?:{_NAME})?|[0-9,]+ steps ")


class Wait(BaseModel):
    """Something that a run is waiting for."""

    kind: Literal["signal", "request", "step", "timer", "limit", "actor"] = Field(
        description="`actor` means that the run is queued behind its actor's earlier calls or runs."
    )
    name: str | None = Field(
        description="The name of the signal, the request, the only step, or the next step to retry."
    )


def waits_of(status: RunStatus) -> list[Wait]:
    """Return what a run is waiting for, including at most three signals and requests."""
    text = status.waits_for or ""
    if status.state == "queued":
        return [Wait(kind="limit" if text.startswith("the limit ") else "actor", name=None)]
    waits = []
    while signal := _SIGNAL.match(text):
        kind, name = signal.groups()
        waits.append(Wait.model_validate({"kind": kind, "name": literal_eval(name)}))
        text = text[signal.end() :]
    text, _, _ = re.sub(_STRING, "''", text).partition("; ")
    if steps := _STEPS.match(text):
        waits.append(Wait(kind="step", name=steps[1]))
        if " for the limit " in text:
            waits.append(Wait(kind="limit", name=None))
    if text.endswith("a timer"):
        waits.append(Wait(kind="timer", name=None))
    return waits


async def latest_output(run: Run[Any], status: RunStatus) -> Any:
    """Return `status.latest_output` as a follower would receive it.

    The status itself contains placeholders instead of class instances. If it reports an output,
    that output is near the end of the stream, so search backward.
    """
    end = 0 if status.latest_output is None else status.outputs
    count = 1
    reset_steps = set()
    while end > 0:
        start = max(end - count, 0)
        for output in reversed(await _outputs_between(run, start, end)):
            if output.is_reset:
                reset_steps.add(output.step)
            elif output.step not in reset_steps:
                return output.value
        end = start
        count *= 4
    return None


async def _outputs_between(run: Run[Any], start: int, end: int) -> list[RunOutput]:
    follower = run.follow(start)
    outputs = []
    while (offset := follower.offset) < end:
        try:
            outputs.append(await anext(follower))
        except StopAsyncIteration:  # another run has since reused the ID
            break
        except Exception:
            if follower.offset == offset:
                raise
            outputs.append(RunOutput(follower.offset, None))  # this process cannot load it
    return outputs


class Status[R](BaseModel):
    """The status of a run."""

    id: str
    method: str
    state: Literal["queued", "running", "waiting", "paused", "completed", "failed", "cancelled"]
    created: datetime
    changed: datetime
    outputs: int
    result: R | None = Field(description="Null until the run has completed.")
    error: Problem | None = Field(description="Why the run failed or its result cannot be shown.")


class StatusWithProgress[R](Status[R]):
    """A run's status and progress."""

    latest_output: Any = Field(
        description="The last value that the run emitted, unless a reset discarded it. Null if "
        "there is none, if it is too far back, or if it cannot be serialized as JSON."
    )
    waits_for: list[Wait] = Field(
        description="Lists at most three signals. Empty if the run is paused or has ended."
    )


class Event(BaseModel):
    """A server-sent event."""

    id: str = Field(pattern=EVENT_ID)
    event: Literal["output", "reset", "unreadable", "end", "gone"]
    data: str = Field(
        description="JSON: the status for `end`, a problem for `gone`, and otherwise `value`, "
        "`step`, `keep` and `dropped`."
    )


class Runs(NamedTuple):
    """Reads runs of the served workflows. `keys` identifies the tenant, if any."""

    workflows: Mapping[str, Signature]
    errors: Errors
    timeout_s: float
    shows_progress: bool = False
    keys: TenantKeys | None = None

    @property
    def status_model(self) -> Any:
        """The type of a status, for OpenAPI."""
        results: Any = Union[*(each.returns for each in self.workflows.values())]
        return StatusWithProgress[results] if self.shows_progress else Status[results]

    def check(self, status: RunStatus) -> RunStatus:
        """Return the status. Raises `UnknownRun` unless its workflow is served."""
        if status.method not in self.workflows:
            raise paxos_ray.UnknownRun(status.id)
        return status

    async def status(self, run: Run[Any]) -> RunStatus:
        """Fetch a run's status. Raises `UnknownRun` unless its workflow is served."""
        return self.check(await run.status_async(timeout_s=self.timeout_s))

    async def describe(self, run: Run[Any], status: RunStatus) -> Status[Any]:
        """Build the status for a client, omitting operator text, which can quote errors."""
        result = error = None
        if status.state in ("completed", "failed"):
            try:
                # A handler may already have retried a failed run, which could then take days.
                wait_s = 0 if status.state == "failed" else self.timeout_s
                value = await within(self.timeout_s, run.result_async(wait_s))
                if status.state == "failed":  # the run has since been retried
                    status = await self.status(run)
                result = json.loads(self.workflows[status.method].result.json(value, self.keys))
            except Exception as raised:
                is_of_read = isinstance(raised, paxos_ray.IslandError | paxos_ray.UnknownRun)
                if is_of_read and not is_from_method(raised):
                    if status.state == "completed":
                        raise
                    status = await self.status(run)
                    if status.has_ended:
                        raise
                else:
                    error = problem_of_run(raised, self.errors)
        described: Status[Any] = Status(
            id=status.id,
            method=status.method,
            state=status.state,
            created=status.created,
            changed=status.changed,
            outputs=status.outputs,
            result=result,
            error=error,
        )
        if not self.shows_progress:
            return described
        output = await within(self.timeout_s, latest_output(run, status))
        try:
            output = plain(output, self.keys)
        except NotJson:
            output = None
        waits = waits_of(status)
        return StatusWithProgress(**dict(described), latest_output=output, waits_for=waits)

    async def events(self, run: Run[Any], after: int) -> AsyncGenerator[bytes]:
        """Yield the events after an offset, ending with `end` or `gone`.

        An island error cuts the stream short. The client sees the error when it reconnects.
        """
        yield RECONNECT
        follower = run.follow(after, timeout_s=PING_INTERVAL_S)
        try:
            while True:
                while event := await _next_event(follower, self.keys):
                    yield event
                status = await self.status(run)
                if status.has_ended and status.outputs <= follower.offset:  # else it was retried
                    break
            described = await self.describe(run, status)
            if described.state == status.state:
                yield _event("end", end_id(status), described.model_dump(exclude_defaults=True))
        except paxos_ray.UnknownRun as error:
            problem = problem_of(error, self.errors)
            yield _event("gone", follower.offset, problem.model_dump(exclude_defaults=True))
        except paxos_ray.PaxosError:
            return


def end_id(status: RunStatus) -> str:
    """Return the ID of the `end` event for a run with this status."""
    return f"{status.outputs}-{status.state}"


async def _next_event(follower: RunFollower, keys: TenantKeys | None) -> bytes | None:
    """Return the next output event, a keepalive comment, or None if the run has ended."""
    offset = follower.offset
    try:
        output = await anext(follower, None)
    except paxos_ray.TimedOut:
        return b": waiting\n\n"
    except Exception:
        if follower.offset == offset:
            raise
        # This process cannot deserialize the value. If the stream ended here, the client would keep
        # requesting it forever.
        return _event("unreadable", follower.offset, {"step": None, "keep": None, "dropped": 0})
    if output is None:
        return None
    data = {"step": output.step, "keep": output.keep, "dropped": output.dropped}
    if output.is_reset:
        return _event("reset", output.offset, data)
    try:
        return _event("output", output.offset, {"value": plain(output.value, keys), **data})
    except NotJson:
        return _event("unreadable", output.offset, data)


def _event(name: str, id: int | str, data: object) -> bytes:
    # ASCII, since some readers also break lines at U+2028 and U+0085.
    return f"id: {id}\nevent: {name}\ndata: {json.dumps(plain(data))}\n\n".encode()
