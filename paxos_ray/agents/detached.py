"""Runs a tool's function in a detached step.

An agent cannot be pickled, so Pydantic AI's part of the call stays in the workflow method. Only the
function and its arguments are sent to the step's process.
"""

import inspect
from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import replace
from typing import Any, Final

from pydantic_ai import AbstractToolset, FunctionToolset, exceptions
from pydantic_ai import durable_exec as engine
from pydantic_ai.toolsets.function import FunctionToolsetTool

import paxos_ray

_ANSWERS: Final = (
    exceptions.ModelRetry,
    exceptions.ToolFailed,
    exceptions.ApprovalRequired,
    exceptions.CallDeferred,
)
"""Exceptions that a tool raises to respond to its agent.

The step returns them and is not retried.
"""


def with_detached_function(
    capability: engine.BaseDurabilityCapability[Any],
    toolset_id: str,
    params: engine.ToolsetCallToolParams,
    step: paxos_ray.StepCaller,
) -> engine.ToolsetCallToolParams:
    """Return a copy of the call that runs the tool's function through `step`.

    Raises `InvalidArgument` if the tool cannot be detached.
    """
    tool = params.tool
    toolset = _toolset_of(capability, toolset_id)
    if not (isinstance(tool, FunctionToolsetTool) and toolset is not None):
        raise paxos_ray.InvalidArgument(
            f"the tool {params.name} cannot be detached, since its toolset has its own call_tool"
        )
    original = toolset.tools[tool.original_name or params.name].function_schema

    async def take_step(*args: Any, **kwargs: Any) -> Any:
        fields = None
        if original.takes_ctx:
            fields = engine.DurableRunContext.serialize_run_context(params.ctx)
            args = (params.ctx.deps, *args[1:])
        result = await step(_call, type(capability), original.function, fields, args, kwargs)
        if isinstance(result, _ANSWERS):
            raise result
        return result

    schema = copy(original)
    schema.function = take_step
    schema.is_async = True
    return replace(params, tool=replace(tool, call_func=schema.call))


def _toolset_of(
    capability: engine.BaseDurabilityCapability[Any], id: str
) -> FunctionToolset[Any] | None:
    """Return the function toolset with this ID.

    Returns None if it overrides `call_tool`, because every replay would rerun the override.
    """
    assert capability.agent is not None
    leaves: list[AbstractToolset[Any]] = []
    for toolset in capability.agent.toolsets:
        toolset.apply(leaves.append)
    for leaf in leaves:
        if isinstance(leaf, FunctionToolset) and leaf.id == id:
            return leaf if type(leaf).call_tool is FunctionToolset.call_tool else None
    return None


def _call(
    capability: type[engine.BaseDurabilityCapability[Any]],
    function: Callable[..., Any],
    fields: dict[str, Any] | None,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
) -> Any:
    """Call the tool's function inside the step.

    `fields` is the serialized tool context. If it is given, `args` starts with the context's
    `deps`.
    """
    if fields is not None:
        spec = capability.engine_spec
        ctx = engine.DurableRunContext.restore(fields, deps=args[0], agent=None, engine_spec=spec)
        args = (ctx, *args[1:])
    try:
        result = function(*args, **kwargs)
    except _ANSWERS as answer:
        return answer
    return _finish(result) if inspect.isawaitable(result) else result


async def _finish(result: Awaitable[Any]) -> Any:
    try:
        return await result
    except _ANSWERS as answer:
        return answer
