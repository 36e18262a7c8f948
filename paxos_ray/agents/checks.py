"""Detects whether anything can reject or change an agent's answer.

Pydantic AI does not expose this, so anything uncertain is treated as a check.
"""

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
"""Capability hooks that receive an answer and can raise or return a different one."""

_REJECTING_CAPABILITIES: Final = capabilities.ModelFallback, capabilities.RaiseContentFilterError
"""Built-in capabilities that can reject an answer.

Pydantic AI's other capabilities use these hooks only to observe or forward a call.
"""

_found: ContextVar[list[bool] | None] = ContextVar("paxos_ray output functions", default=None)


async def has_checks(ctx: RunContext[Any]) -> bool:
    """Return whether an output validator or a hook can reject or change the answer."""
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
    token = _found.set(found)
    try:
        for name in names:
            with suppress(ModelRetry, UserError):
                await ctx.submit_output(name, {"response": ""})
    finally:
        _found.reset(token)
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
