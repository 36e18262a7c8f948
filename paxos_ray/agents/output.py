"""Turns an agent's events into the output of its run."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable
from contextlib import suppress
from typing import Final, Literal

from pydantic_ai import messages

import paxos_ray
from paxos_ray.agents.steps import current

JOIN_INTERVAL_S: Final = 0.1
"""The tokens of this time become one item of output, which is far larger than a token."""


async def emit_text(_: object, events: AsyncIterable[messages.AgentStreamEvent]) -> None:
    """Emit a model's text from the step of its request."""
    context = current(paxos_ray.StepContext)
    if context is None:
        return
    joiner = _Joiner(context)
    try:
        async for event in events:
            match event:
                case (
                    messages.PartStartEvent(part=messages.TextPart(content=token))
                    | messages.PartDeltaEvent(delta=messages.TextPartDelta(content_delta=token))
                ) if token:
                    joiner.add(token)
        joiner.flush()
    finally:
        joiner.close()


def emit_progress(kind: Literal["tool_start", "tool_end"], tool: str | None, call: str) -> None:
    """Emit the start or the end of a tool call from the method, which takes no step."""
    paxos_ray.context(paxos_ray.RunContext).emit({"type": kind, "tool": tool, "call": call})


class _Joiner:
    """Emits a token at once if there was a pause before it, and otherwise with its neighbours."""

    def __init__(self, context: paxos_ray.StepContext) -> None:
        self._context = context
        self._tokens: list[str] = []
        self._timer: asyncio.TimerHandle | None = None

    def add(self, token: str) -> None:
        self._tokens.append(token)
        if self._timer is None:
            self.flush()

    def flush(self) -> None:
        self.close()
        if self._tokens:
            self._context.emit({"type": "text", "text": "".join(self._tokens)})
            self._tokens.clear()
            self._timer = asyncio.get_running_loop().call_later(JOIN_INTERVAL_S, self._on_timer)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        with suppress(paxos_ray.PaxosError):  # the tokens stay, so the step's next flush raises it
            self.flush()
