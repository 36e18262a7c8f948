"""The capability that users add to an agent.

It rejects the parts of an agent that cannot be durable, before the agent starts.
"""

# ruff: noqa: D102 - the library documents its hooks
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Mapping
from copy import copy
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Literal

from pydantic_ai import (
    AbstractConcurrencyLimiter,
    AbstractToolset,
    Agent,
    AgentRunResult,
    DeferredToolRequests,
    DeferredToolResults,
    ExternalToolset,
    FunctionToolset,
    ModelResponse,
    RunContext,
)
from pydantic_ai import durable_exec as engine
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import (
    AbstractCapability,
    CapabilityOrdering,
    CombinedCapability,
    HandleDeferredToolCalls,
    WrapperCapability,
    WrapRunHandler,
)
from pydantic_ai.durable_exec import BaseDurabilityCapability
from pydantic_ai.messages import (
    AgentStreamEvent,
    FunctionToolCallEvent,
    FunctionToolResultEvent,
    ToolCallPart,
)
from pydantic_ai.models import Model, ModelResolutionContext
from pydantic_ai.output import OutputContext

import paxos_ray
from paxos_ray.agents.answers import (
    ShowAnswer,
    Showing,
    ShowingBackend,
    current_answer,
    end_probe,
    has_output_function,
    run_and_show,
)
from paxos_ray.agents.approvals import SignalWaiter, ask_for_approvals
from paxos_ray.agents.backend import StepBackend, variables_for_steps
from paxos_ray.agents.models import cached_model
from paxos_ray.agents.output import emit_progress, emit_response
from paxos_ray.agents.overrides import OverridableDurability
from paxos_ray.agents.steps import METADATA_KEY, MODEL_DEFAULTS, TOOL_DEFAULTS, checked, current


class PaxosDurability(OverridableDurability):
    """A capability that makes a Pydantic AI agent durable inside a workflow.

    Model requests, tool calls and MCP calls become steps, approvals become signals, and the agent's
    text becomes the run's output. Anywhere else, including inside a step, the agent runs as usual.

    Args:
        model_step: `step.options` arguments for each model request. By default, a request is
            attempted up to three times on transient errors, with an initial backoff of one second.
            A provider's `Retry-After` overrides the backoff, up to an hour.
        tool_step: `step.options` arguments for each tool call. By default, a call is attempted
            once. A tool can override these with `metadata={"paxos_ray": {…}}`, which is the only
            place that accepts `detached`. None of the agent's steps accept `key`, `name` or
            `by_reference`.
        stream: Whether to stream model requests and emit the agent's text and tool calls. Defaults
            to True. Turn it off if the provider cannot stream or followers should not see the text.
            If a check (see below) can reject or change the answer, followers receive only the
            accepted answer, in one piece. With `"early"`, they receive the text immediately,
            followed by a reset if the check rejects or changes it.
        stream_json: Whether followers also receive structured output, as JSON fragments. Defaults
            to False. Unless a check holds them back, the fragments arrive before the output type is
            validated. They are reset if validation rejects or changes the value, even by filling in
            a default.
        approvals: Whether to wait for an `Approval` for each call that requires one and that the
            agent's handlers have not already decided. Defaults to True. Turn it off to receive
            `DeferredToolRequests` as the result instead.
        approval_timeout_s: How long to wait for an approval before denying the call, in seconds. By
            default, waits forever.
        models: Additional model instances, keyed by the names that `run(model=…)` uses to select
            them.
        name: The prefix for step names. Defaults to the agent's name, or `agent` if it has none.

    Raises:
        InvalidArgument: An argument is invalid.

    #### Checks

    A check is an output validator, an output function, a `ModelFallback`, a
    `RaiseContentFilterError`, or one of your hooks that receives the answer. These are the hooks
    that run after or around the run, a node or a model request, and all hooks that run before,
    after or around the output. An agent that runs inside another agent's output function or
    validator is also treated as checked.

    #### Events

    If a call requires approval, its `tool_start` is emitted after it is approved. A denied call
    emits only `tool_end`. Inside the workflow method, `run_stream` and event handlers receive each
    response only once it is complete.

    The resume token for `wait_for_external_event` and `HandleDeferredToolCalls` is a signal name.
    Send the response, in JSON form, as the signal's value.

    #### Replay

    Replay identifies a step by the agent's name, the user prompt and the kind of request. For a
    tool, it also uses the tool's name, its toolset and the call ID.

    A tool's result is stored as JSON, and also as a pickle if JSON would change it. Messages
    contain the JSON form if:

    - the value has a secret, an excluded field or a private attribute;
    - the value cannot be pickled;
    - its class is defined in a function or deployed as a pickle; or
    - the run is replaying after the class changed. However, if the tool is detached and the class
      no longer exists, an unpinned run pauses.

    #### Tools and toolsets

    Events from a tool's `ctx.emit` arrive after the tool finishes. A tool sees the context
    variables set by the workflow method and by hooks, but not those set by a wrapper around its
    toolset. A detached tool's `ctx` is Pydantic AI's `DurableRunContext`, which has a copy of
    `deps` but no messages, `emit` or `enqueue`.

    Only function, MCP and dynamic toolsets that belong to the agent or its `override` run as steps.
    A toolset of any other class, or one that a capability adds in `get_wrapper_toolset`, is
    rejected: return it from a `DynamicToolset` instead. Like a hook, a `WrapperToolset` runs as
    part of the workflow method. The agent's `max_concurrency` is also rejected.

    If a tool runs another agent, `usage=ctx.usage` works whether or not that agent has its own
    steps.

    #### Pinned runs

    A pinned run uses the installed version of Pydantic AI. Pydantic AI keeps one list of your
    `CustomEvent` classes per process, so if you use pinned runs, define these classes in a module
    that `Source` shares.

    #### Overrides

    On a test island, messages, timers and `Run.retry` use the `agent.override` that was active when
    the test last called the island. An override does not apply to earlier versions of the agent's
    code. An embedded island ignores it and issues a warning.
    """

    engine_spec = engine.DurabilityEngineSpec(
        engine_name="paxos_ray",
        durable_unit_noun="step",
        durable_container_noun="workflow",
        # Unlike pickles of Pydantic AI's classes, JSON stays readable across its releases.
        codec=engine.JSON_CODEC,
        serialization_failure=lambda error: paxos_ray.DoNotRetry(
            f"the result has no JSON form: {error}"
        ),
        toolset_lifecycles={
            "function": "enter-always",
            "mcp": "enter-outside-durable",
            "dynamic": "enter-never",
        },
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
        tool_config_key=METADATA_KEY,
        thread_wakeable_loop=False,
    )

    def __init__(
        self,
        *,
        model_step: Mapping[str, Any] | None = None,
        tool_step: Mapping[str, Any] | None = None,
        stream: bool | Literal["early"] = True,
        stream_json: bool = False,
        approvals: bool = True,
        approval_timeout_s: paxos_ray.Duration | None = None,
        models: Mapping[str, Model] | None = None,
        name: str | None = None,
    ) -> None:
        if not (type(stream) is bool or stream == "early"):
            raise paxos_ray.InvalidArgument(
                f'stream must be True, False or "early", not {stream!r}'
            )
        if not (type(stream_json) is type(approvals) is bool):
            raise paxos_ray.InvalidArgument("stream_json and approvals must be True or False")
        if stream_json and not stream:
            raise paxos_ray.InvalidArgument("stream_json has no effect with stream=False")
        handler = emit_response if stream else None
        super().__init__(models=models, event_stream_handler=handler, name=name)
        self._model_step = {**MODEL_DEFAULTS, **checked("model_step", model_step)}
        self._tool_step = {**TOOL_DEFAULTS, **checked("tool_step", tool_step)}
        self._streams = bool(stream)
        self._showing = Showing(is_early=stream == "early", has_json=stream_json)
        self._shows_answer_itself = False
        self._asks_for_approvals = approvals
        self._approval_timeout_s = _checked_timeout(approval_timeout_s)

    def for_agent(self, agent: AbstractAgent[Any, Any]) -> AbstractCapability[Any]:
        if not (self.name or agent.name):
            named = copy(self)
            named.name = "agent"
            return named.for_agent(agent)
        root = agent.root_capability
        # Inside a wrapper, Pydantic AI does not allow a second capability with a different
        # position.
        is_listed = any(isinstance(each, PaxosDurability) for each in root.capabilities)
        self._shows_answer_itself = self._streams and not is_listed
        bound = super().for_agent(agent)
        if not (self._streams and is_listed):
            return bound
        return CombinedCapability([ShowAnswer(self._showing, root), bound])

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any] | None:
        wrapped = super().get_wrapper_toolset(toolset)
        if self.in_durable_context and self.agent is not None:
            # In `wrap_run` this would be too late: the run would already have waited for the
            # limiters.
            refuse_limiters(self.agent)
            refuse_toolsets_without_steps(self.agent, wrapped or toolset)
        return wrapped

    def get_ordering(self) -> CapabilityOrdering:
        ordering = super().get_ordering()
        return replace(ordering, wrapped_by=(*ordering.wrapped_by, HandleDeferredToolCalls))

    @property
    def in_durable_context(self) -> bool:
        return current(paxos_ray.RunContext) is not None

    def get_durable_operation_backend(self) -> StepBackend:
        backend = ShowingBackend if self._streams else StepBackend
        return backend(self, self._model_step, self._tool_step)

    def external_event_waiter(self) -> SignalWaiter:
        return SignalWaiter(self.name)

    def get_default_run_id(self) -> str | None:
        run = current(paxos_ray.RunContext)
        return None if run is None else str(run.uuid())

    def get_default_conversation_id(self, run_id: str) -> str | None:
        return engine.conversation_id_from_run_id(run_id) if self.in_durable_context else None

    def get_run_clock(self) -> Callable[[], datetime] | None:
        run = current(paxos_ray.RunContext)
        return None if run is None else lambda: run.now

    async def resolve_model_id(
        self, ctx: ModelResolutionContext[Any], *, model_id: str
    ) -> Model | None:
        registered = await super().resolve_model_id(ctx, model_id=model_id)
        return await cached_model(model_id) if registered is None else registered

    async def wrap_run(
        self, ctx: RunContext[Any], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        run = current(paxos_ray.RunContext)
        if run is None:
            return await handler()
        if self._shows_answer_itself:
            handler = partial(run_and_show, ctx, handler, self._showing)
        with (
            Agent.using_thread_executor(run.executor),
            engine.replay_scope(is_replaying=lambda: run.is_replaying),
            variables_for_steps(),
        ):
            return await super().wrap_run(ctx, handler=handler)

    async def wrap_model_request(self, ctx: RunContext[Any], **request: Any) -> ModelResponse:
        answer = current_answer.get() if self.has_wrap_run_event_stream else None
        if answer is not None and not answer.is_checked:
            answer.is_checked = await has_output_function(ctx)
        return await super().wrap_model_request(ctx, **request)

    async def before_output_validate(
        self, ctx: RunContext[Any], *, output_context: OutputContext, output: Any
    ) -> Any:
        end_probe(output_context)
        return output

    async def before_output_process(
        self, ctx: RunContext[Any], *, output_context: OutputContext, output: Any
    ) -> Any:
        end_probe(output_context)
        return output

    async def wrap_tool_execute(
        self, ctx: RunContext[Any], *, call: ToolCallPart, **others: Any
    ) -> Any:
        if self.has_wrap_run_event_stream:  # the library's event would come before an approval
            emit_progress("tool_start", call.tool_name, call.tool_call_id)
        with variables_for_steps():
            return await super().wrap_tool_execute(ctx, call=call, **others)

    @property
    def has_wrap_run_event_stream(self) -> bool:
        return self._streams and self.in_durable_context

    async def wrap_run_event_stream(
        self, ctx: RunContext[Any], *, stream: AsyncIterable[AgentStreamEvent]
    ) -> AsyncIterable[AgentStreamEvent]:
        # The base class would run a step for each event.
        emits = self.has_wrap_run_event_stream
        answer = current_answer.get()
        try:
            async for event in stream:
                if emits and isinstance(event, FunctionToolResultEvent):
                    emit_progress("tool_end", event.part.tool_name, event.tool_call_id)
                if emits and answer is not None and isinstance(event, FunctionToolCallEvent):
                    answer.has_run_tools = True
                yield event
        finally:
            if isinstance(stream, AsyncGenerator):
                await stream.aclose()

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[Any], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if not (self._asks_for_approvals and self.in_durable_context and requests.approvals):
            return None
        return await ask_for_approvals(self.name, requests.approvals, self._approval_timeout_s)


def _checked_timeout(value: object) -> float | None:
    seconds = value.total_seconds() if isinstance(value, timedelta) else value
    if seconds is None or (isinstance(seconds, int | float) and seconds > 0):
        return seconds
    raise paxos_ray.InvalidArgument(
        f"approval_timeout_s must be a positive number of seconds or a timedelta, not {value!r}"
    )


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
