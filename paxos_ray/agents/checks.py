"""Finds out whether anything can reject or change an agent's answer. The library has no attribute
for that, so whatever is in doubt counts as a check."""

from __future__ import annotations

from ast import literal_eval
from collections.abc import Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Final, NoReturn

from pydantic_ai import Agent, ModelRetry, RunContext, UserError, capabilities
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.output import OutputContext

_HOOKS: Final = frozenset(
    (
        *("after_model_request", "wrap_model_request"),
        *("before_output_validate", "after_output_validate", "wrap_output_validate"),
        *("before_output_process", "after_output_process", "wrap_output_process"),
        *("after_node_run", "wrap_node_run", "after_run", "wrap_run"),
    )
)
"""The hooks of a capability that get an answer, and can raise or return another."""

_JUDGES: Final = capabilities.ModelFallback, capabilities.RaiseContentFilterError
"""The library's other capabilities have such hooks only to observe, or to pass a call on."""

_found: ContextVar[list[bool] | None] = ContextVar("paxos_ray output functions", default=None)


async def has_checks(ctx: RunContext[Any]) -> bool:
    """Whether the run has an output validator, or such a hook."""
    assert ctx.root_capability is not None
    return any(map(hooks_of, leaves_of(ctx.root_capability))) or await _has_validators(ctx)


async def has_output_function(ctx: RunContext[Any]) -> bool:
    """Whether a run that is about to make a request has an output function. Only the hooks of an
    output learn that, so this submits one of each type, which `end_probe` rejects. No code of the
    user sees them unless the run `has_checks`, and they use up no retry."""
    names = list(ctx.output_tools)
    found: list[bool] = []
    token = _found.set(found)
    try:
        for name in names:
            with suppress(ModelRetry, UserError):
                await ctx.submit_output(name, {"response": ""})
    finally:
        _found.reset(token)
    return any(found) or len(found) < len(names)


def end_probe(output_context: OutputContext) -> None:
    """For the first hooks of an output. Raises `ModelRetry` within `has_output_function`."""
    if (found := _found.get()) is not None:
        found.append(output_context.has_function)
        raise ModelRetry("this output only looks for an output function")


def leaves_of(root: AbstractCapability[Any]) -> Iterator[AbstractCapability[Any]]:
    """All capabilities in a tree, also those that a wrapper stands for."""
    leaves: list[AbstractCapability[Any]] = []
    root.apply(leaves.append)
    for leaf in leaves:
        yield leaf
        if isinstance(leaf, capabilities.WrapperCapability):
            yield from leaves_of(leaf.wrapped)


def hooks_of(capability: AbstractCapability[Any]) -> set[str]:
    """The hooks with which a capability may reject or change an answer."""
    hooks = {name for name in _HOOKS if _is_foreign(getattr(capability, name))}
    if isinstance(capability, _JUDGES):
        hooks.add("after_model_request")
    if isinstance(capability, capabilities.Hooks):
        try:  # nothing else shows which functions it has
            hooks.update(
                literal_eval(capabilities.Hooks.__repr__(capability).removeprefix("Hooks"))
            )
        except (SyntaxError, TypeError, ValueError):
            hooks.update(_HOOKS)
    return hooks & _HOOKS


def _is_foreign(hook: object) -> bool:
    return not f"{getattr(hook, '__module__', '')}.".startswith(("pydantic_ai.", "paxos_ray."))


class _Allowed(Exception):
    """The library has begun to read a `_Probe`."""


class _Probe(Sequence[Any]):
    """An output type that ends a run before it has begun."""

    def __len__(self) -> int:
        raise _Allowed

    def __getitem__(self, index: object) -> NoReturn:
        raise _Allowed


async def _has_validators(ctx: RunContext[Any]) -> bool:
    """An agent refuses another output type for a run if, and only if, it has output validators. The
    given model and id keep the attempt from choosing or drawing its own."""
    assert ctx.agent is not None
    given = {"model": ctx.model, "deps": ctx.deps, "run_id": ctx.run_id, "infer_name": False}
    try:
        async with Agent.iter(ctx.agent, output_type=_Probe(), **given):
            return True
    except Exception as error:  # noqa: BLE001 - any other error leaves a doubt
        return not isinstance(error, _Allowed)
