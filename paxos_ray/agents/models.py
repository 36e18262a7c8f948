"""Keeps the models that agents name by a string. The library would build one for each request, with
a new HTTP client, and would block the event loop that all steps of a host share."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Hashable
from functools import lru_cache
from typing import Self

from pydantic_ai.models import Model, infer_model
from pydantic_ai.models.wrapper import WrapperModel

import paxos_ray
from paxos_ray.agents.steps import current

_building = threading.Lock()


async def kept_model(name: str) -> Model | None:
    """The model of this name for a workflow's method or for a step; None for any other caller."""
    if current(paxos_ray.RunContext) is not None:
        # The method has a thread of its own, and only reads what the model supports.
        return _model_for(name, None)
    if (step := current(paxos_ray.StepContext)) is not None:
        place = asyncio.get_running_loop(), weakref.ref(step.island)  # each host has its own
        return await asyncio.to_thread(_model_for, name, place)
    return None


def _model_for(name: str, place: Hashable) -> Model:
    with _building:  # or all requests that a new host resumes would build one each
        return _build(name, place)


@lru_cache(maxsize=256)
def _build(name: str, place: Hashable) -> Model:
    """A `place` is an event loop, since a connection works in only one, and a host, since the hosts
    of test islands can share their loop but have other variables."""
    return OpenModel(infer_model(name))


class OpenModel(WrapperModel):
    """A model whose client stays open at the end of a request."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object, **__: object) -> None:
        pass
