"""Rejects the parts of an agent that cannot be durable, before the agent starts."""

from typing import Any

from pydantic_ai import (
    AbstractConcurrencyLimiter,
    AbstractToolset,
    ExternalToolset,
    FunctionToolset,
)
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, WrapperCapability
from pydantic_ai.durable_exec import BaseDurabilityCapability

import paxos_ray


def refuse_limiters(agent: AbstractAgent[Any, Any]) -> None:
    """Raise `InvalidArgument` if the agent's runs share a limiter.

    One run cannot wake another, so the runs would otherwise fail only under load or on replay.
    """
    if any(isinstance(each, AbstractConcurrencyLimiter) for each in vars(agent).copy().values()):
        raise paxos_ray.InvalidArgument(
            "an agent in a workflow cannot have max_concurrency, or a limiter as its "
            "max_tool_concurrency: give its group max_runs, or its steps a limit"
        )


def refuse_toolsets_without_steps(
    agent: AbstractAgent[Any, Any], toolset: AbstractToolset[Any]
) -> None:
    """Raise `InvalidArgument` if every replay would call some of the tools again.

    Checks the run's `toolset` and any toolsets that the agent's capabilities add to it.
    """
    toolset.visit_and_replace(_checked)  # skips the toolsets that run as steps

    def check_added(capability: AbstractCapability[Any]) -> None:
        if not isinstance(capability, BaseDurabilityCapability | WrapperCapability):
            if (added := capability.get_wrapper_toolset(FunctionToolset())) is not None:
                added.visit_and_replace(_checked)

    agent.root_capability.apply(check_added)


def _checked(leaf: AbstractToolset[Any]) -> AbstractToolset[Any]:
    if isinstance(leaf, ExternalToolset):  # it runs no tools
        return leaf
    if isinstance(leaf, FunctionToolset):
        if all(tool.durable is False for tool in leaf.tools.values()):
            return leaf
    raise paxos_ray.InvalidArgument(
        f"the tools of {leaf.label} would not run as steps, so each replay would call them again: "
        "pass the agent toolsets=[DynamicToolset(lambda ctx: toolset, id=…)] instead"
    )
