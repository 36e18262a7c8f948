"""Splits a model's response into text for people, and the JSON of a structured output."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final, Literal, NamedTuple

from pydantic_ai import messages
from pydantic_ai.models import ModelRequestParameters

_OPENING: Final = re.compile(r"[{\[`]")
_WRAPPER_KEY: Final = "response"
"""The library asks for `{"response": …}` if the output is no object."""


class Piece(NamedTuple):
    """A part of a response. Its `kind` is the `type` of its item of output."""

    kind: Literal["text", "json"]
    content: str

    def item(self) -> dict[str, str]:
        """The value that followers get."""
        return {"type": self.kind, self.kind: self.content}


class Splitter:
    """Splits the response to a request with these `parameters`. Joined, the pieces are the same
    however the response was cut into events. Only its first structured output counts."""

    def __init__(self, parameters: ModelRequestParameters) -> None:
        self._tools = {tool.name: tool for tool in parameters.output_tools}
        self._object = parameters.output_object  # if there is one, text can be the output's JSON
        self._unsure = ""  # text that may turn out to introduce JSON, as a code fence does
        self._has_prose = False
        self._text_value: _Value | None = None
        self._tool_value: _Value | None = None
        self._tool_index: int | None = None
        self._arguments: dict[str, Any] = {}  # of a model that does not send them as a string

    def add(self, event: messages.AgentStreamEvent) -> Iterator[Piece]:
        """The pieces that are certain after this event. They may be empty."""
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
        """The pieces that had to wait for the end of the response."""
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
    """Passes a JSON object on up to its end. If it `is_wrapped`, only its member's value."""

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
        """Go on by one character. Returns whether it belongs to the value."""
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
    """The text and the JSON of a whole response."""
    splitter = Splitter(parameters)
    pieces: list[Piece] = []
    for index, part in enumerate(response.parts):
        pieces += splitter.add(messages.PartStartEvent(index=index, part=part))
    pieces += splitter.end()
    text = "".join(piece.content for piece in pieces if piece.kind == "text")
    return text, "".join(piece.content for piece in pieces if piece.kind == "json")
