"""Caches the models that agents specify by name.

Otherwise, Pydantic AI would build a model and a new HTTP client for each request, blocking the
event loop that all of a host's steps share.
"""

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
from paxos_ray.system.fork_safety import module_lock

_building = module_lock(globals(), "_building", threading.Lock)


async def cached_model(name: str) -> Model | None:
    """Return the cached model, or None outside a workflow method or step."""
    if current(paxos_ray.RunContext) is not None:
        # The method has a thread of its own, and only reads what the model supports.
        return _model_for(name, None)
    if (step := current(paxos_ray.StepContext)) is not None:
        island = step._group.island  # noqa: SLF001 - one per host, whereas `step.island` is per step
        place = asyncio.get_running_loop(), weakref.ref(island)
        return await asyncio.to_thread(_model_for, name, place)
    return None


def _model_for(name: str, place: Hashable) -> Model:
    # Without the lock, each request that a new host resumes would build its own model.
    with _building:
        return _build(name, place)


@lru_cache(maxsize=256)
def _build(name: str, place: Hashable) -> Model:
    """Build a model, cached per `place`: an event loop and a host.

    A connection works in only one event loop, and test island hosts can share a loop but have
    different variables.
    """
    return OpenModel(infer_model(name))


class OpenModel(WrapperModel):
    """A model whose client stays open between requests."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object, **__: object) -> None:
        pass
