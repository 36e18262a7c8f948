"""Lets an agent wait for approvals and Pydantic AI external events, using signals."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Final

from pydantic import BaseModel, ConfigDict, JsonValue, ValidationError
from pydantic_ai import DeferredToolResults, ToolCallPart, ToolDenied
from pydantic_ai.durable_exec import ExternalEventError, ExternalEventWaiter

import paxos_ray
from paxos_ray.agents.steps import in_step, key_of

log = logging.getLogger("paxos_ray")

SIGNAL: Final = "approval"

MAX_NOTICES: Final = 100
"""Maximum number of notices about ignored approvals per wait.

More could fill the run's output and leave no space for the agent's answer.
"""


class Approval(BaseModel):
    """The value of an `"approval"` signal. A dict with the same fields also works.

    The first response to a request wins. For every other signal with this name, the run emits an
    `approval_ignored` item and logs a warning as soon as it is waiting for an approval. Only the
    first 100 in each wait are reported.
    """

    model_config = ConfigDict(frozen=True, strict=True, extra="forbid")

    id: str
    """The `id` of the request in the run's output."""
    approved: bool
    """Whether the tool may run."""
    reason: str = ""
    """The message that the model receives if the call is denied."""


async def ask_for_approvals(
    agent: str, calls: Sequence[ToolCallPart], limit_s: float | None
) -> DeferredToolResults:
    """Request approval for each call and wait. Unanswered calls are denied."""
    context = paxos_ray.context(paxos_ray.RunContext)
    # A model may reuse call IDs, and a second click must not approve a later call. The new IDs come
    # from a step so that new code cannot assign them to different calls.
    key = key_of(*(call.tool_call_id for call in calls))
    prefix = await paxos_ray.step.options(name=f"{agent}.approval", key=key)(_step_id)
    requests = {f"{prefix}-{number}": call for number, call in enumerate(calls)}
    for id, call in requests.items():
        request = {"type": "approval", "id": id, "tool": call.tool_name, "call": call.tool_call_id}
        context.emit({**request, "arguments": call.args_as_dict()})
    with _expecting(list(requests)) as answers:
        await asyncio.wait(answers, timeout=limit_s)
    pairs = zip(calls, answers, strict=True)
    return DeferredToolResults(
        approvals={call.tool_call_id: _decision(answer) for call, answer in pairs}
    )


def _step_id() -> str:
    return paxos_ray.context(paxos_ray.StepContext).call_id


def _decision(answer: asyncio.Future[Approval]) -> bool | ToolDenied:
    if not answer.done():
        return ToolDenied("Nobody has approved this call in time.")
    approval = answer.result()
    if approval.reason and not approval.approved:
        return ToolDenied(approval.reason)
    return approval.approved


class _Inbox:
    """Receives one run's approvals. Several agents may be waiting concurrently."""

    def __init__(self, first_id: str) -> None:
        self._first_id = first_id
        self._ignored = 0
        self.answers: dict[str, asyncio.Future[Approval]] = {}
        self.reader = asyncio.create_task(self._read())

    async def _read(self) -> None:
        context = paxos_ray.context(paxos_ray.RunContext)
        while True:
            try:
                approval = Approval.model_validate(await context.receive(SIGNAL))
            except (ValidationError, paxos_ray.PaxosError) as error:
                self._ignore(None, "the signal's value is not a valid approval", f": {error}")
                continue
            answer = self.answers.get(approval.id)
            if answer is None or answer.done():
                id = approval.id[:100]
                self._ignore(id, f"no open request has the id {id!r}")
            else:
                answer.set_result(approval)

    def _ignore(self, id: str | None, reason: str, detail: str = "") -> None:
        context = paxos_ray.context(paxos_ray.RunContext)
        self._ignored += 1
        if self._ignored > MAX_NOTICES:
            return
        if not context.is_replaying:
            log.warning("run %r ignored an approval: %s%s", context.run_id, reason, detail)
        # If release 0.14 emitted nothing here, an extra item would duplicate the next one.
        if context.patched(f"paxos_ray.approval_ignored {self._first_id} {self._ignored}"):
            waits_for = [each for each, answer in self.answers.items() if not answer.done()]
            notice = {"type": "approval_ignored", "id": id, "reason": reason}
            with suppress(paxos_ray.TooLarge):  # a notice must not end the wait
                context.emit({**notice, "waits_for": waits_for})


_inboxes: dict[asyncio.AbstractEventLoop, _Inbox] = {}
"""The inbox of each waiting run.

When a host drops a run, it cancels the run's waits, which removes the inbox.
"""


@contextmanager
def _expecting(ids: list[str]) -> Iterator[list[asyncio.Future[Approval]]]:
    loop = asyncio.get_running_loop()
    if loop not in _inboxes:
        _inboxes[loop] = _Inbox(ids[0])
    inbox = _inboxes[loop]
    inbox.answers.update({id: loop.create_future() for id in ids})
    try:
        yield [inbox.answers[id] for id in ids]
    finally:
        for id in ids:
            del inbox.answers[id]
        if not inbox.answers:
            _inboxes.pop(loop).reader.cancel()


class SignalWaiter(ExternalEventWaiter):
    """Waits for an agent's external events. A resume token is a signal name."""

    def __init__(self, agent: str) -> None:
        self._agent_name = agent

    async def wait(
        self,
        name: str,
        *,
        ask: Callable[[str], Awaitable[JsonValue]],
        timeout: timedelta | None,  # noqa: ASYNC109 - the library's interface
    ) -> JsonValue:
        """Call `ask` in a step, then wait for the signal unless `ask` returned an answer."""

        async def body() -> tuple[str, JsonValue]:
            token = _step_id()
            return token, await ask(token)

        token, answer = await paxos_ray.step.options(key=f"{self._agent_name}.{name}")(
            in_step, body
        )
        if answer is None:
            try:
                async with asyncio.timeout(None if timeout is None else timeout.total_seconds()):
                    answer = await paxos_ray.context(paxos_ray.RunContext).receive(token)
            except TimeoutError:
                raise ExternalEventError(f"Nobody has answered within {timeout}.") from None
        return answer
