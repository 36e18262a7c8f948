"""Turns an agent's events into the output of its run."""

import asyncio
from collections.abc import AsyncIterable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final, Literal, NamedTuple

from pydantic_ai import messages
from pydantic_ai.models import ModelRequestParameters

import paxos_ray
from paxos_ray.agents.pieces import Piece, Splitter
from paxos_ray.agents.steps import current

JOIN_INTERVAL_S: Final = 0.1
"""Tokens within this interval are batched, since an item is far larger than a token."""


class _Emitted(NamedTuple):
    """Which kinds of pieces followers receive from the response to a request."""

    parameters: ModelRequestParameters
    kinds: tuple[str, ...]


_emitted: ContextVar[_Emitted | None] = ContextVar("paxos_ray emitted pieces", default=None)


@contextmanager
def emitting(parameters: ModelRequestParameters, kinds: tuple[str, ...]) -> Iterator[None]:
    """Set the kinds of pieces that the request step inside the block emits."""
    token = _emitted.set(_Emitted(parameters, kinds))
    try:
        yield
    finally:
        _emitted.reset(token)


async def emit_response(_: object, events: AsyncIterable[messages.AgentStreamEvent]) -> None:
    """Emit a model's response from inside the request's step."""
    context = current(paxos_ray.StepContext)
    emitted = _emitted.get()
    if context is None or emitted is None or not emitted.kinds:
        return
    splitter = Splitter(emitted.parameters)
    joiner = _Joiner(context, emitted.kinds)
    try:
        async for event in events:
            joiner.add(splitter.add(event))
        joiner.add(splitter.end())
        joiner.flush()
    finally:
        joiner.close()


def emit_progress(kind: Literal["tool_start", "tool_end"], tool: str | None, call: str) -> None:
    """Emit a tool call's start or end from the workflow method, without a step."""
    paxos_ray.context(paxos_ray.RunContext).emit({"type": kind, "tool": tool, "call": call})


class _Joiner:
    """Batches tokens, but emits the first token after a pause immediately."""

    def __init__(self, context: paxos_ray.StepContext, kinds: tuple[str, ...]) -> None:
        self._context = context
        self._kinds = kinds
        self._tokens: dict[Literal["text", "json"], list[str]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def add(self, pieces: Iterable[Piece]) -> None:
        for kind, token in pieces:
            if token and kind in self._kinds:
                self._tokens.setdefault(kind, []).append(token)
        if self._timer is None:
            self.flush()

    def flush(self) -> None:
        self.close()
        if self._tokens:
            for kind, tokens in self._tokens.copy().items():
                self._context.emit(Piece(kind, "".join(tokens)).item())
                del self._tokens[kind]
            self._timer = asyncio.get_running_loop().call_later(JOIN_INTERVAL_S, self._on_timer)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        # The tokens stay buffered, so the step's next flush raises the error.
        with suppress(paxos_ray.PaxosError):
            self.flush()
