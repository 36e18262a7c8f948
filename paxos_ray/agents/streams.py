"""Ensures that a streamed request's step records a complete response.

A gateway can close a stream mid-sentence, which Pydantic AI by default treats as the end of the
response.
"""

import logging
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import lru_cache
from types import new_class
from typing import Any, Final
from urllib.parse import urlsplit

from pydantic_ai import ModelMessage, ModelSettings, RunContext
from pydantic_ai.exceptions import ModelConnectionError
from pydantic_ai.models import (
    CompletedStreamedResponse,
    Model,
    ModelRequestParameters,
    StreamedResponse,
)
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.wrapper import WrapperModel

import paxos_ray
from paxos_ray.agents.models import OpenModel

log = logging.getLogger("paxos_ray")

FLAG: Final = "openai_chat_streaming_requires_finish_reason"

DOMAINS: Final = ("api.openai.com", "openai.azure.com", "api.deepseek.com")
"""Providers that end every complete stream with a finish reason.

They can be recognized only by address. Gateways and local servers use the same model classes and
names, and some send no finish reason.
"""

_NATIVE_DOMAINS: Final = {
    "anthropic": "api.anthropic.com",
    "google": "googleapis.com",
    "google-cloud": "googleapis.com",
    "mistral": "api.mistral.ai",
}
"""Providers whose native APIs send finish reasons.

Their OpenAI-compatible APIs may not.
"""

is_streaming: ContextVar[bool] = ContextVar("paxos_ray agent streams", default=False)
"""True while a streamed request's step calls Pydantic AI."""


def with_whole_answers(model: Model) -> Model | None:
    """Return the replacement model while `is_streaming`, or None otherwise."""
    return OpenModel(_checking(model)) if is_streaming.get() else None


def _checking(model: Model) -> Model:
    if isinstance(model, FallbackModel):
        return _view_of(model, "models", [_checking(each) for each in model.models])
    if isinstance(model, WrapperModel):
        return _view_of(model, "wrapped", _checking(model.wrapped))
    if type(model).request_stream is Model.request_stream or (
        isinstance(model, FunctionModel) and model.stream_function is None
    ):
        return _UnstreamedModel(model)
    if model.provider is None:  # a test model or a custom one
        return model
    if FLAG not in model.profile and sends_reasons(model):
        model = _view_of(model, "profile", {**model.profile, FLAG: True})
    return _CheckedModel(model) if model.profile.get(FLAG, True) else model


def sends_reasons(model: Model) -> bool:
    """Return whether the model's server is known to send finish reasons."""
    host = f".{urlsplit(model.base_url or '').hostname}"
    domains = filter(None, (*DOMAINS, _NATIVE_DOMAINS.get(model.system)))
    return any(host.endswith(f".{domain}") for domain in domains)


def _view_of(model: Model, name: str, value: object) -> Model:
    """Return a view of the model with one attribute overridden.

    Unlike a copy, the view shares all other attributes, so a custom model that counts requests or
    refreshes a token keeps its changes.
    """
    cls: Any = type(model)
    view: Model = object.__new__(_view_class(cls, name))
    object.__setattr__(view, "__dict__", vars(model))
    object.__setattr__(view, name, value)
    return view


@lru_cache(maxsize=64)
def _view_class(cls: type, name: str) -> type:
    """Return a subclass with a slot, which takes precedence over `__dict__`."""
    members = {"__slots__": (name,), "__module__": cls.__module__}
    return new_class(cls.__name__, (cls,), exec_body=lambda body: body.update(members))


class _UnstreamedModel(WrapperModel):
    """Delivers a non-streaming model's response as a single chunk."""

    @asynccontextmanager
    async def request_stream(
        self,
        messages: list[ModelMessage],
        model_settings: ModelSettings | None,
        model_request_parameters: ModelRequestParameters,
        run_context: RunContext[Any] | None = None,
    ) -> AsyncIterator[StreamedResponse]:
        response = await self.wrapped.request(messages, model_settings, model_request_parameters)
        _, parameters = self.wrapped.prepare_request(model_settings, model_request_parameters)
        yield CompletedStreamedResponse(
            response, model_request_parameters=parameters, replay_events=True
        )


class _CheckedModel(WrapperModel):
    """Enforces `FLAG` for APIs other than chat completions, where Pydantic AI ignores it.

    If the model does not set the flag, logs a warning instead.
    """

    @asynccontextmanager
    async def request_stream(self, *args: Any, **kwargs: Any) -> AsyncIterator[StreamedResponse]:
        async with self.wrapped.request_stream(*args, **kwargs) as stream:
            yield stream
        if not self.profile.get(FLAG):
            if _lacks_reason(stream):
                log.warning(
                    "the response from %s in run %r has no finish reason, so it may have been "
                    "cut off. Give the model profile={%r: True} to retry such requests, or False "
                    "if its provider never sends one",
                    self.model_id,
                    paxos_ray.context(paxos_ray.StepContext).run_id,
                    FLAG,
                )
        elif stream.get().state == "incomplete":
            message = "the stream ended before the answer was complete"
            raise ModelConnectionError(model_name=self.model_name, message=message, phase="read")


def _lacks_reason(stream: StreamedResponse) -> bool:
    response = stream.get()
    if response.state != "complete":
        return response.state == "incomplete"
    if {"finish_reason", "refusal"} & (response.provider_details or {}).keys():
        return False
    # For chat completions, Pydantic AI makes up a finish reason if it received none.
    chat = getattr(sys.modules.get("pydantic_ai.models.openai"), "OpenAIStreamedResponse", ())
    return isinstance(stream, chat) or response.finish_reason is None
