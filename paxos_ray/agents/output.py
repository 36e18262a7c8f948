"""Turns an agent's events into the output of its run.

Each response of the model is split into human-readable text and structured-output JSON.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterable, Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, Literal, NamedTuple

from pydantic_ai import messages
from pydantic_ai.models import ModelRequestParameters

import paxos_ray
from paxos_ray.agents.steps import current

JOIN_INTERVAL_S: Final = 0.1
"""Tokens within this interval are batched, since an item is far larger than a token."""

_OPENING: Final = re.compile(r"[{\[`]")
_WRAPPER_KEY: Final = "response"
"""Pydantic AI asks for `{"response": …}` if the output is not a JSON object."""


class Piece(NamedTuple):
    """A fragment of a response. `kind` becomes the output item's `type`."""

    kind: Literal["text", "json"]
    content: str

    def item(self) -> dict[str, str]:
        """Return the value that followers receive."""
        return {"type": self.kind, self.kind: self.content}


class Splitter:
    """Splits the response to one request into pieces.

    The concatenated pieces are the same no matter how the response was divided into events. Only
    the first structured output is used.
    """

    def __init__(self, parameters: ModelRequestParameters) -> None:
        self._tools = {tool.name: tool for tool in parameters.output_tools}
        self._object = parameters.output_object  # if set, text may be the output's JSON
        self._unsure = ""  # text that may turn out to introduce JSON, such as a code fence
        self._has_prose = False
        self._text_value: _Value | None = None
        self._tool_value: _Value | None = None
        self._tool_index: int | None = None
        self._arguments: dict[str, Any] = {}  # used if the model does not send a string

    def add(self, event: messages.AgentStreamEvent) -> Iterator[Piece]:
        """Yield the pieces that this event makes certain. They may be empty."""
        match event:
            case (
                messages.PartStartEvent(part=messages.TextPart(content=token))
                | messages.PartDeltaEvent(delta=messages.TextPartDelta(content_delta=token))
            ):
                yield from self._add_text(token)
            case messages.PartStartEvent(index=index, part=messages.ToolCallPart() as call):
                tool = self._tools.get(call.tool_name)
                if tool is not None and self._tool_value is None and self._text_value is None:
                    self._tool_index = index
                    self._tool_value = _Value(is_wrapped=bool(tool.outer_typed_dict_key))
                    yield from self._add_arguments(call.args)
            case messages.PartDeltaEvent(delta=messages.ToolCallPartDelta(args_delta=arguments)):
                if event.index == self._tool_index:
                    yield from self._add_arguments(arguments)

    def end(self) -> Iterator[Piece]:
        """Yield the pieces that were held back until the end of the response."""
        if self._has_prose and self._text_value is None:
            yield Piece("text", self._unsure)
        if self._arguments:
            yield from self._add_arguments(json.dumps(self._arguments, default=str))

    def _add_arguments(self, arguments: str | dict[str, Any] | None) -> Iterator[Piece]:
        assert self._tool_value is not None
        if isinstance(arguments, str):
            yield Piece("json", self._tool_value.add(arguments))
        else:
            self._arguments.update(arguments or {})

    def _add_text(self, token: str) -> Iterator[Piece]:
        if self._object is None:
            yield Piece("text", token)
            return
        if self._text_value is None:
            text = self._unsure + token
            end = opening.start() if (opening := _OPENING.search(text)) else len(text)
            if not (self._has_prose or text[:end].strip()):
                end = 0
            self._has_prose |= end > 0
            self._unsure = text[end:]
            yield Piece("text", text[:end])
            if "{" not in token:
                return
            schema = self._object.json_schema
            is_wrapped = "title" not in schema and [*schema.get("properties", ())] == [_WRAPPER_KEY]
            self._text_value = _Value(is_wrapped)
            token = token[token.index("{") :]
        if self._tool_value is None:
            yield Piece("json", self._text_value.add(token))


class _Value:
    """Passes a streamed JSON object through and drops whatever follows it.

    If `is_wrapped` is true, passes only the value of the object's member.
    """

    def __init__(self, is_wrapped: bool) -> None:
        self._is_wrapped = is_wrapped
        self._has_begun = not is_wrapped
        self._has_ended = False
        self._depth = 0
        self._is_in_string = False
        self._is_escaped = False

    def add(self, token: str) -> str:
        return "".join(filter(self._take, token))

    def _take(self, character: str) -> bool:
        """Consume one character and return whether it belongs to the value."""
        if self._has_ended:
            return False
        if self._is_in_string:
            self._is_in_string = self._is_escaped or character != '"'
            self._is_escaped = character == "\\" and not self._is_escaped
        elif character == '"':
            self._is_in_string = True
        elif character in "{[":
            self._depth += 1
        elif character in "}]":
            self._depth -= 1
            self._has_ended = self._depth == 0
        elif character == ":" and not self._has_begun:
            self._has_begun = True
            return False
        return self._has_begun and not (self._has_ended and self._is_wrapped)


def split(response: messages.ModelResponse, parameters: ModelRequestParameters) -> tuple[str, str]:
    """Return the text and the JSON of a complete response."""
    splitter = Splitter(parameters)
    pieces: list[Piece] = []
    for index, part in enumerate(response.parts):
        pieces += splitter.add(messages.PartStartEvent(index=index, part=part))
    pieces += splitter.end()
    text = "".join(piece.content for piece in pieces if piece.kind == "text")
    return text, "".join(piece.content for piece in pieces if piece.kind == "json")


class Emitted(NamedTuple):
    """Which kinds of pieces followers receive from the response to a request."""

    parameters: ModelRequestParameters
    kinds: tuple[str, ...]


emitted_pieces: ContextVar[Emitted | None] = ContextVar("paxos_ray emitted pieces", default=None)
"""Set around a request's step, which then emits these pieces."""


async def emit_response(_: object, events: AsyncIterable[messages.AgentStreamEvent]) -> None:
    """Emit a model's response from inside the request's step."""
    context = current(paxos_ray.StepContext)
    emitted = emitted_pieces.get()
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
