"""Runs models and toolsets that are added after construction as steps.

For example, `agent.override` adds them. Pydantic AI rejects them because other engines could not
find them in a worker. Here, a step runs in the same process as its workflow method.
"""

# ruff: noqa: D102 - the library documents its hooks

import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import copy
from itertools import count
from typing import Any, Final

from pydantic_ai import (
    AbstractToolset,
    Agent,
    AgentRunResult,
    FunctionToolset,
    ModelResponse,
    RunContext,
    UserError,
)
from pydantic_ai import durable_exec as engine
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler
from pydantic_ai.models import Model
from pydantic_ai.toolsets import DynamicToolset

from paxos_ray.agents.streams import with_whole_answers
from paxos_ray.system.fork_safety import module_lock

OVERRIDE: Final = "paxos_ray override "
"""The name prefix used to register override models."""

_lock = module_lock(globals(), "_lock", threading.Lock)


class OverridableDurability(engine.BaseDurabilityCapability[Any]):
    """The part of the capability that tracks each run's model and toolsets."""

    def __init__(self, *, models: Mapping[str, Model] | None = None, **others: Any) -> None:
        super().__init__(models=models, **others)
        # The copies that Pydantic AI binds to agents share these two attributes, just as they share
        # its registry.
        self._named_models = dict(models or {})
        self._runs_per_name = Counter[str]()
        self._first_model: object = None

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        self._first_model = agent.model  # for the copy that the library binds to the agent
        return super().for_agent(agent)

    def register_model(self, model_id: str, model: Model) -> None:
        super().register_model(model_id, model)
        self._named_models[model_id] = model

    async def wrap_run(
        self, ctx: RunContext[Any], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        is_instance = self.in_durable_context and ctx.model_id is None
        if is_instance and self.agent is not None and isinstance(ctx.model, Model):
            if ctx.model is not self.agent.model:
                with self._registered(ctx.model):
                    return await super().wrap_run(ctx, handler=handler)
        return await super().wrap_run(ctx, handler=handler)

    async def wrap_model_request(self, ctx: RunContext[Any], **request: Any) -> ModelResponse:
        model = self.agent and self.agent.model
        if isinstance(model, Model) and model is not self._first_model:  # it was assigned later
            self.register_model(f"{self.name} {model.model_id}", model)
        return await super().wrap_model_request(ctx, **request)

    def get_wrapper_model(self, model: Model) -> Model | None:
        return with_whole_answers(model)

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        library_wraps = super().get_wrapper_toolset
        with suppress(UserError):
            return library_wraps(toolset)
        numbers = count()

        def wrap(leaf: AbstractToolset[Any]) -> AbstractToolset[Any]:
            try:
                return library_wraps(leaf) or leaf
            except UserError:
                if (wrapped := self._with_steps(leaf, f"override-{next(numbers)}")) is None:
                    raise
                return wrapped

        return toolset.visit_and_replace(wrap)

    @contextmanager
    def _registered(self, model: Model) -> Iterator[None]:
        """Register a model for use inside the block.

        Pydantic AI cannot unregister a model, so names that no run is using are recycled.
        """
        with _lock:
            names = (name for name, each in self._named_models.copy().items() if each is model)
            if (name := next(names, None)) is None:
                candidates = (f"{OVERRIDE}{number}" for number in count())
                name = next(each for each in candidates if not self._runs_per_name[each])
                self.register_model(name, model)
            self._runs_per_name[name] += 1
        try:
            yield
        finally:
            with _lock:
                self._runs_per_name[name] -= 1

    def _with_steps(self, leaf: AbstractToolset[Any], id: str) -> AbstractToolset[Any] | None:
        """Wrap a toolset in steps by registering it with a temporary agent.

        Returns None unless the toolset currently belongs to this agent.
        """
        assert self.agent is not None
        own_tools, *toolsets = self.agent.toolsets
        leaves: list[AbstractToolset[Any]] = []
        for each in toolsets:
            each.apply(leaves.append)
        if isinstance(leaf, FunctionToolset) and leaf.id == own_tools.id:
            parts: dict[str, Any] = {"tools": [*leaf.tools.values()], "tool_timeout": leaf.timeout}
        elif any(each is leaf for each in leaves):
            has_id = isinstance(leaf, FunctionToolset | DynamicToolset) and leaf.id is not None
            parts = {"toolsets": [leaf if has_id else DynamicToolset(lambda _: leaf, id=id)]}
        else:
            return None
        other = Agent(self.agent.model or "test", capabilities=[copy(self)], **parts)
        capability = self.from_agent(other)
        assert capability is not None
        return capability.get_wrapper_toolset(other.toolsets[-1])
