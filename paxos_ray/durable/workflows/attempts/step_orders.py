"""Detached step options, and the orders that a host sends the store about attempts."""

from collections.abc import Mapping
from math import inf
from typing import Any, Final

from paxos_ray.durable.workflows.journal import OutputRow
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.step_rows import ASK, DROP, REPLACE, STOP, StepOrder
from paxos_ray.machines.values.checks import number, text
from paxos_ray.machines.values.reprs import byte_size
from paxos_ray.wire.errors import InvalidArgument

_RESOURCES: Final = {"num_cpus": "CPU", "num_gpus": "GPU", "memory": "memory"}
_RETRIES: Final = "max_restarts", "max_task_retries", "max_retries", "retry_exceptions"
_RESERVED: Final = "name", "namespace", "lifetime", "get_if_exists", "max_concurrency"
_MAX_GRACE_S: Final = 1e9


def check_ray_options(options: object) -> dict[str, Any]:
    """Validate and copy a step's `ray_options`.

    Raises `InvalidArgument`. Ray performs additional checks.
    """
    if not (isinstance(options, Mapping) and all(type(name) is str for name in options)):
        raise InvalidArgument(f'ray_options must be a dict like {{"num_gpus": 1}}, not {options!r}')
    for name in options:
        if name in _RETRIES:
            raise InvalidArgument(f"the ray_options of a step cannot have {name}: use attempts")
        if name in _RESERVED:
            raise InvalidArgument(
                f"the ray_options of a step cannot have {name}: paxos_ray sets it"
            )
    if not isinstance(options.get("resources") or {}, Mapping):
        raise InvalidArgument('ray_options: resources must be a dict like {"TPU": 4}')
    for name, amount in resources_in(options).items():
        text("ray_options: the name of a resource", name)
        if not number(f"ray_options: the amount of {name}", amount) >= 0:
            raise InvalidArgument(f"ray_options: the amount of {name} must not be below 0")
    return dict(options)


def describe_needs(amounts: Mapping[str, float], labels: Mapping[str, str]) -> str:
    """Describe Ray resources and a label selector, as in `1 GPU, the label zone=a`."""
    needs = [_describe_amount(name, amount) for name, amount in sorted(amounts.items()) if amount]
    needs += [f"the label {name}={value}" for name, value in sorted(labels.items())]
    return ", ".join(needs)


def order_to_begin(attempt: Attempt) -> StepOrder:
    """Return the order to commit when an attempt starts."""
    step = attempt.step
    options = step.options.ray_options or {}
    needs = describe_needs(resources_in(options), {})
    reset = OutputRow(step.key).pack()
    grace_ms = int(1000 * min(step.options.grace_s, _MAX_GRACE_S))
    return StepOrder(ASK, step.tag, attempt.number, reset, step.key, needs, grace_ms)


def order_to_end(attempt: Attempt) -> StepOrder:
    """Return the order to commit when the method stops waiting for an attempt."""
    action = DROP if attempt.is_gone else REPLACE if attempt.is_replaced else STOP
    return StepOrder(action, attempt.step.tag, attempt.number)


def _describe_amount(name: str, amount: float) -> str:
    if name == "memory" and amount < inf:
        return f"{byte_size(int(amount))} of memory"
    return name if name.startswith("accelerator_type:") else f"{amount:g} {name}"


def resources_in(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the amount of each resource requested in `ray_options`."""
    usual = {name: options.get(option) or 0 for option, name in _RESOURCES.items()}
    return usual | dict(options.get("resources") or {})
