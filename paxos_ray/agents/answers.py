"""Ensures that followers end up with the answer that the agent accepted.

A model request's step emits the response as it arrives, unless a check must accept it first. Checks
run in the workflow method, which then replaces the step's output if it is wrong or missing.
"""

import json
import logging
from ast import literal_eval
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, NoReturn, Protocol

from pydantic_ai import (
    Agent,
    AgentRunResult,
    DeferredToolRequests,
    ModelResponse,
    ModelRetry,
    RunContext,
    UserError,
    capabilities,
)
from pydantic_ai import durable_exec as engine
from pydantic_ai.capabilities import (
    AbstractCapability,
    CapabilityOrdering,
    Instrumentation,
    WrapRunHandler,
)
from pydantic_ai.models import ModelRequestParameters
from pydantic_ai.output import OutputContext
from pydantic_core import PydanticSerializationError, to_json

import paxos_ray
from paxos_ray.agents.backend import StepBackend
from paxos_ray.agents.output import Emitted, Piece, emitted_pieces, split
from paxos_ray.agents.steps import current

log = logging.getLogger("paxos_ray")

current_answer: ContextVar[Answer | None] = ContextVar("paxos_ray answer", default=None)

_HOOKS: Final = frozenset(
    (
        *("after_model_request", "wrap_model_request"),
        *("before_output_validate", "after_output_validate", "wrap_output_validate"),
        *("before_output_process", "after_output_process", "wrap_output_process"),
        *("after_node_run", "wrap_node_run", "after_run", "wrap_run"),
    )
)
"""Capability hooks that receive an answer and can raise or return a different one."""

_REJECTING_CAPABILITIES: Final = capabilities.ModelFallback, capabilities.RaiseContentFilterError
"""Built-in capabilities that can reject an answer.

Pydantic AI's other capabilities use these hooks only to observe or forward a call.
"""

_found: ContextVar[list[bool] | None] = ContextVar("paxos_ray output functions", default=None)


class Showing(NamedTuple):
    """The user's settings for what followers receive."""

    is_early: bool
    has_json: bool


class _Draft(Protocol):
    """See `paxos_ray.RunContext.draft`."""

    @property
    def has_output(self) -> bool: ...

    def replace(self, *values: Any) -> None: ...


@dataclass
class _Request:
    """A streamed request. `response` is None while it runs or if it failed."""

    draft: _Draft
    parameters: ModelRequestParameters
    is_live: bool  # its step emits the response
    response: ModelResponse | None = None

    @property
    def is_structured(self) -> bool:
        """Whether only the response's JSON, not its text, can be the answer."""
        tools = {tool.name for tool in self.parameters.output_tools}
        calls = self.response.tool_calls if self.response else ()
        if any(call.tool_name in tools for call in calls):
            return True
        return self.parameters.output_object is not None or not self.parameters.allow_text_output


class Answer:
    """Tracks the output of one agent run."""

    def __init__(self, showing: Showing, is_checked: bool) -> None:
        self._showing = showing
        self.is_checked = is_checked
        """Whether something other than its schema can reject or change the answer."""
        self.has_run_tools = False
        """Whether the last response led to a tool call."""
        # The requests for the last response. There are several if it was suspended.
        self._requests: list[_Request] = []
        self._discarded: list[_Draft] = []

    @contextmanager
    def request(self, parameters: ModelRequestParameters) -> Iterator[_Request]:
        """Track the next model request, whose step runs inside the block."""
        last = self._requests[-1].response if self._requests else None
        if last is None or last.state != "suspended":
            self._skip_response()
        is_live = self._showing.is_early or not self.is_checked
        if self._requests and parameters.output_object is not None:
            is_live = False  # the response may resume in the middle of the JSON
        kinds = ("text", "json") if self._showing.has_json else ("text",)
        emitted = Emitted(parameters, kinds if is_live else ())
        with _context().draft() as draft, emitted_pieces.set(emitted):
            self._requests.append(_Request(draft, parameters, is_live))
            yield self._requests[-1]

    def accept(self, output: object) -> None:
        """Show followers the agent run's final output."""
        if isinstance(output, DeferredToolRequests):
            self.has_run_tools = True
            self._skip_response()
        elif self._requests:
            self._show(output)
        else:  # a hook answered instead of the model
            with _context().draft() as draft:
                if isinstance(output, str):
                    draft.replace(*_items(output, ""))
                else:
                    draft.replace(*_items("", self._json(output)))
        for discarded in self._discarded:  # release 0.14 may have continued without a reset
            discarded.replace()

    def fail(self) -> None:
        """Handle a failed agent run, whose last response was never accepted."""
        if self._can_be_rejected:
            self._skip_response()

    @property
    def _can_be_rejected(self) -> bool:
        return self.is_checked or any(request.is_structured for request in self._requests)

    def _skip_response(self) -> None:
        """Move past a response that is not the answer.

        Its text is kept if it announced a tool call.
        """
        has_failed = any(request.response is None for request in self._requests)
        if has_failed or (self._can_be_rejected and not self.has_run_tools):
            self._discard()
        for request in self._requests:
            text, drafted_json = self._split(request)
            if drafted_json or not request.draft.has_output:
                request.draft.replace(*_items(text if request.is_live else "", ""))
        self._requests = []
        self.has_run_tools = False

    def _discard(self) -> None:
        for request in self._requests:
            request.draft.replace()
            self._discarded.append(request.draft)
        self._requests = []

    def _show(self, output: object) -> None:
        *earlier, last = self._requests
        texts, jsons = zip(*map(self._split, self._requests), strict=True)
        drafted_text = "".join(texts)
        is_shown = last.draft.has_output
        accepted_json = ""
        if last.is_structured or not isinstance(output, str):
            text = drafted_text if is_shown or last.is_live else ""
            accepted_json = self._json(output)
        else:
            may_differ = self.is_checked or self.has_run_tools or last.response is None
            text = output if may_differ else drafted_text
        if is_shown and last.response and text == drafted_text:
            if _is_same_json("".join(jsons), accepted_json):
                return
        for request in earlier:
            request.draft.replace()
        last.draft.replace(*_items(text, accepted_json))

    def _split(self, request: _Request) -> tuple[str, str]:
        if request.response is None:
            return "", ""
        text, drafted_json = split(request.response, request.parameters)
        return text, drafted_json if self._showing.has_json else ""

    def _json(self, output: object) -> str:
        if not self._showing.has_json:
            return ""
        try:
            return to_json(output, bytes_mode="base64", inf_nan_mode="null").decode()
        except PydanticSerializationError as error:
            if not _context().is_replaying:
                log.warning("cannot send the agent's output to followers as JSON: %s", error)
            return ""


def _context() -> paxos_ray.RunContext:
    return paxos_ray.context(paxos_ray.RunContext)


def _items(text: str, json_text: str) -> list[dict[str, str]]:
    return [each.item() for each in (Piece("text", text), Piece("json", json_text)) if each.content]


def _is_same_json(first: str, second: str) -> bool:
    try:
        return first == second or bool(json.loads(first) == json.loads(second))
    except ValueError:
        return False


async def run_and_show(
    ctx: RunContext[Any], handler: WrapRunHandler, showing: Showing
) -> AgentRunResult[Any]:
    """Run an agent in a workflow method and send its answer to followers."""
    answer = Answer(showing, await has_checks(ctx))
    try:
        with current_answer.set(answer):
            result = await handler()
    except Exception:
        answer.fail()
        raise
    answer.accept(result.output)
    return result


class ShowAnswer(AbstractCapability[Any]):
    """Receives a run's result after all the other capabilities in `root`.

    The durability capability cannot do this itself, because it must be the innermost.
    """

    def __init__(self, showing: Showing, root: AbstractCapability[Any]) -> None:
        self._showing = showing
        # Wrapping a capability that itself wraps others could create a cycle.
        self._wrapped_types = [
            type(each)
            for each in leaves_of(root)
            if hooks_of(each) and not (each.get_ordering() or CapabilityOrdering()).wraps
        ]

    @classmethod
    def get_serialization_name(cls) -> None:
        """Return None so that specs cannot refer to this capability."""

    def get_ordering(self) -> CapabilityOrdering:
        """Position this capability outside everything that can change a result."""
        return CapabilityOrdering(
            position="outermost", wraps=[*self._wrapped_types, Instrumentation]
        )

    async def wrap_output_process(
        self, ctx: RunContext[Any], *, output_context: OutputContext, output: Any, handler: Any
    ) -> Any:
        """Stop a probe before tracing records it as a failed output function call."""
        end_probe(output_context)
        return await handler(output)

    async def wrap_run(
        self, ctx: RunContext[Any], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        """Run the handler and, inside a workflow method, show followers the answer."""
        if current(paxos_ray.RunContext) is None:
            return await handler()
        return await run_and_show(ctx, handler, self._showing)


class ShowingBackend(StepBackend):
    """Reports each streamed request to the current run's `Answer`."""

    def bind(self, operation: engine.DurableOperation[Any, Any, Any]) -> Any:
        """See `StepBackend.bind`."""
        bound = super().bind(operation)
        id = operation.operation_id
        is_stream = isinstance(id, engine.ModelRequestId) and id.streaming
        return _ShownRequest(bound) if is_stream else bound


class _ShownRequest:
    def __init__(self, bound: Any) -> None:
        self._bound = bound
        self.operation = bound.operation

    async def __call__(self, params: Any, *, config: Any = None) -> Any:
        answer = current_answer.get()
        if answer is None or current(paxos_ray.RunContext) is None:  # a tool uses its agent's model
            return await self._bound(params, config=config)
        with answer.request(params.model_request_parameters) as request:
            result = await self._bound(params, config=config)
        request.response = result if isinstance(result, ModelResponse) else result.response
        return result


async def has_checks(ctx: RunContext[Any]) -> bool:
    """Return whether an output validator or a hook can reject or change the answer.

    Pydantic AI does not expose this, so anything uncertain is treated as a check.
    """
    assert ctx.root_capability is not None
    return any(map(hooks_of, leaves_of(ctx.root_capability))) or await _has_validators(ctx)


async def has_output_function(ctx: RunContext[Any]) -> bool:
    """Return whether a run that is about to make a request has an output function.

    Only output hooks receive that information, so this submits a probe output of each type, which
    `end_probe` rejects. The probes do not use up retries, and user code never sees them unless
    `has_checks` is true for the run.
    """
    names = list(ctx.output_tools)
    found: list[bool] = []
    with _found.set(found):
        for name in names:
            with suppress(ModelRetry, UserError):
                await ctx.submit_output(name, {"response": ""})
    return any(found) or len(found) < len(names)


def end_probe(output_context: OutputContext) -> None:
    """Raise `ModelRetry` if this output is a probe from `has_output_function`.

    Called from the first output hooks.
    """
    if (found := _found.get()) is not None:
        found.append(output_context.has_function)
        raise ModelRetry("this output only looks for an output function")


def leaves_of(root: AbstractCapability[Any]) -> Iterator[AbstractCapability[Any]]:
    """Yield all capabilities in a tree, including those inside wrappers."""
    leaves: list[AbstractCapability[Any]] = []
    root.apply(leaves.append)
    for leaf in leaves:
        yield leaf
        if isinstance(leaf, capabilities.WrapperCapability):
            yield from leaves_of(leaf.wrapped)


def hooks_of(capability: AbstractCapability[Any]) -> set[str]:
    """Return the capability's hooks that may reject or change an answer."""
    hooks = {name for name in _HOOKS if _is_foreign(getattr(capability, name))}
    if isinstance(capability, _REJECTING_CAPABILITIES):
        hooks.add("after_model_request")
    if isinstance(capability, capabilities.Hooks):
        try:  # only the repr reveals which hooks are registered
            hooks.update(
                literal_eval(capabilities.Hooks.__repr__(capability).removeprefix("Hooks"))
            )
        except SyntaxError, TypeError, ValueError:
            hooks.update(_HOOKS)
    return hooks & _HOOKS


def _is_foreign(hook: object) -> bool:
    return not f"{getattr(hook, '__module__', '')}.".startswith(("pydantic_ai.", "paxos_ray."))


class _Allowed(Exception):
    """Raised when Pydantic AI starts reading a `_Probe`."""


class _Probe(Sequence[Any]):
    """An output type that aborts a run before it starts."""

    def __len__(self) -> int:
        raise _Allowed

    def __getitem__(self, index: object) -> NoReturn:
        raise _Allowed


async def _has_validators(ctx: RunContext[Any]) -> bool:
    """Return whether the agent has output validators.

    An agent rejects a per-run output type if and only if it has validators. Passing the model and
    run ID keeps the probe from selecting or generating its own.
    """
    assert ctx.agent is not None
    given = {"model": ctx.model, "deps": ctx.deps, "run_id": ctx.run_id, "infer_name": False}
    try:
        async with Agent.iter(ctx.agent, output_type=_Probe(), **given):
            return True
    except Exception as error:  # noqa: BLE001 - any other error is inconclusive
        return not isinstance(error, _Allowed)
