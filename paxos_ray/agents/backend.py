"""Runs Pydantic AI's model requests, tools and capability operations as steps."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, ContextVar, copy_context
from copy import copy
from dataclasses import replace
from typing import Any, Final, Literal

from pydantic_ai import (
    AbstractToolset,
    FunctionToolset,
    RunUsage,
    TextContent,
    UserContent,
    exceptions,
)
from pydantic_ai import durable_exec as engine
from pydantic_ai.toolsets.function import FunctionToolsetTool

import paxos_ray
from paxos_ray.agents.overrides import OVERRIDE
from paxos_ray.agents.records import Record, record_of, result_of
from paxos_ray.agents.steps import (
    LISTING_DEFAULTS,
    METADATA_KEY,
    Options,
    checked,
    current,
    in_step,
    key_of,
)
from paxos_ray.agents.streams import is_streaming

_DETACHED_VALUES: Final = "paxos_ray: detached tools keep their values"
"""The patch that identifies the run's format.

It is needed because a detached tool's step has no `Record` of its own.
"""

_variables: ContextVar[Context | None] = ContextVar("paxos_ray agent variables", default=None)

_ANSWERS: Final = (
    exceptions.ModelRetry,
    exceptions.ToolFailed,
    exceptions.ApprovalRequired,
    exceptions.CallDeferred,
)
"""Exceptions that a tool raises to respond to its agent.

The step returns them and is not retried.
"""


def variables_for_steps() -> AbstractContextManager[object]:
    """Start the block's tools and operations with the current context variables.

    Just before such a step, Pydantic AI sets a variable that would make the step deliver its events
    directly to the workflow method from another thread. Replay could not reproduce that. Without
    the variable, the events arrive with the step's recorded result.
    """
    return _variables.set(copy_context())


class _SameParameters:
    def dump(self, params: Any) -> Any:
        return params

    def load(self, payload: Any, *, runtime: object) -> Any:
        return payload


class _Transports(engine.ParameterTransports):
    """Makes each step open and close its own dynamic toolset.

    Any custom transport has this effect. With the default one, Pydantic AI would open the toolset
    in a step and close it in the workflow method, which cannot use sockets.
    """

    def dynamic_call(self, toolset: object) -> _SameParameters:
        return _SameParameters()


class StepBackend(engine.DurableOperationBackend[Options]):
    """A capability's backend, holding its step options for model requests and tools."""

    parameter_transports = _Transports()

    def __init__(
        self,
        capability: engine.BaseDurabilityCapability[Any],
        model_step: Options,
        tool_step: Options,
    ) -> None:
        self._capability = capability
        self._model_step = model_step
        self._tool_step = tool_step

    def bind(self, operation: engine.DurableOperation[Any, Any, Any]) -> _BoundOperation:
        """Return a function that runs the operation as a step."""
        id = operation.operation_id
        if isinstance(id, engine.ToolsetGetToolsId | engine.ToolsetGetInstructionsId):
            options = LISTING_DEFAULTS
        else:
            options = self._model_step if operation.config_role == "model" else {}
        return _BoundOperation(self._capability, operation, options)

    def config_for_tool(
        self, operation: engine.DurableOperation[Any, Any, Any], *, tool: Any, tool_name: str
    ) -> Options | Literal[False]:
        """Return the step options for a tool call. Raises `InvalidArgument`."""
        id = operation.operation_id
        if not isinstance(id, engine.ToolsetCallToolId):  # a validator needs no GPU and no permit
            return {}
        own = (tool.tool_def.metadata or {}).get(METADATA_KEY)
        subject = f"metadata[{METADATA_KEY!r}] of the tool {tool_name}"
        return {**self._tool_step, **checked(subject, own, id.toolset_kind == "function")}

    def registrations(self) -> Sequence[Callable[..., object]]:
        """Return an empty sequence, because steps need no registration."""
        return ()

    def execution_attempt(self) -> int:
        """Return the calling step's attempt number."""
        context = current(paxos_ray.StepContext)
        return 1 if context is None else context.attempt


class _BoundOperation:
    def __init__(
        self,
        capability: engine.BaseDurabilityCapability[Any],
        operation: engine.DurableOperation[Any, Any, Any],
        options: Options,
    ) -> None:
        self._capability = capability
        self.operation = operation
        self._options = options

    async def __call__(self, params: Any, *, config: Any = None) -> Any:
        operation = self.operation
        if (run := current(paxos_ray.RunContext)) is None:  # a tool uses its agent's model
            return await operation.handler(params)

        is_tool = isinstance(operation.operation_id, engine.ToolsetCallToolId)
        usage = copy(params.ctx.usage) if is_tool else None

        options = self._options if config is None else config
        has_originals = not options.get("detached") or run.patched(_DETACHED_VALUES)

        async def body() -> Record:
            if usage is None:
                return await self._call(params)
            return await self._call_tool(params, usage, has_originals)

        step = self._step_for(params).options(**options)
        if options.get("detached"):
            assert isinstance(operation.operation_id, engine.ToolsetCallToolId)
            toolset_id = operation.operation_id.toolset_id
            params = with_detached_function(self._capability, toolset_id, params, step)
            record = await body()
        elif operation.config_role == "model" or (variables := _variables.get()) is None:
            record = await step(in_step, body)
        else:
            watched = [params.ctx.deps] if is_tool else None  # a bare collection would be copied
            record = await asyncio.create_task(
                step(in_step, body, watched), context=variables.copy()
            )
        if "usage" in record:
            params.ctx.usage.incr(engine.JSON_CODEC.load(RunUsage, record["usage"]))
        return result_of(record, operation.result_codec, self._name_for(params))

    async def _call(self, params: Any) -> Record:
        operation = self.operation
        if not isinstance(operation.operation_id, engine.ModelRequestId):
            return {"result": operation.result_codec.dump(await operation.handler(params))}
        with is_streaming.set(True) if operation.operation_id.streaming else nullcontext():
            response = await operation.handler(params)
        return record_of(response, operation.result_codec, is_of_tool=False)

    async def _call_tool(self, params: Any, before: RunUsage, has_originals: bool) -> Record:
        """Call a tool and return the record of its result.

        A tool may pass `usage` to another agent. It receives a copy, because replay skips the tool.
        """
        usage = copy(before)
        result = await self.operation.handler(replace(params, ctx=replace(params.ctx, usage=usage)))
        codec = self.operation.result_codec
        if has_originals:
            record = record_of(result, codec, is_of_tool=True)
        else:
            record = {"result": codec.dump(result)}
        if usage != before:
            record["usage"] = engine.JSON_CODEC.dump(RunUsage, usage - before)
        return record

    def _step_for(self, params: Any) -> paxos_ray.StepCaller:
        """Return a step caller with an explicit key for this operation.

        A key is needed because messages contain timestamps and IDs that differ on replay. It covers
        the prompt and the tool call so that new code cannot receive the answer to a different
        question.
        """
        ctx = getattr(params, "ctx", None) or getattr(params, "run_context", None)
        prompt = getattr(ctx, "prompt", None) or ""
        parts = [prompt] if isinstance(prompt, str) else prompt
        texts = filter(None, map(_identity_of, parts))
        call_id = getattr(ctx, "tool_call_id", None)
        key = key_of(self._full_name(), call_id, *texts)
        return paxos_ray.step.options(name=self._name_for(params), key=key, label=call_id)

    def _name_for(self, params: Any) -> str:
        id = self.operation.operation_id
        if isinstance(id, engine.ToolsetCallToolId):
            return f"{self._capability.name}.{params.name}"
        if isinstance(id, engine.ModelRequestId):
            return f"{self._capability.name}.model"
        return self._full_name().replace("__", ".")

    def _full_name(self) -> str:
        """Return Pydantic AI's name for the operation.

        An override's model is treated as the agent's own, so a retry can use a different one.
        """
        id = self.operation.operation_id
        model = getattr(id, "model_id", None) or ""
        default = model if model.startswith(OVERRIDE) else self._capability.default_model_id
        agent = self._capability.name
        namer = engine.JournalOperationNamer(agent, default_model_id=default or "default")
        name: str = namer.operation_name(id)
        return name


def _identity_of(part: UserContent) -> str | None:
    """Return a prompt part's text or file identifier, or None for a cache point."""
    if isinstance(part, str):
        return part
    return part.content if isinstance(part, TextContent) else getattr(part, "identifier", None)


def with_detached_function(
    capability: engine.BaseDurabilityCapability[Any],
    toolset_id: str,
    params: engine.ToolsetCallToolParams,
    step: paxos_ray.StepCaller,
) -> engine.ToolsetCallToolParams:
    """Return a copy of the call that runs the tool's function through `step`.

    An agent cannot be pickled, so Pydantic AI's part of the call stays in the workflow method. Only
    the function and its arguments are sent to the step's process.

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
