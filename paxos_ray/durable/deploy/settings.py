"""Validates the settings that a program passes for an actor group."""

from collections.abc import Mapping
from typing import Any

from paxos_ray.durable.actors import check_hosts
from paxos_ray.durable.code import deployment
from paxos_ray.durable.data.values import MAX_STATE_BYTES
from paxos_ray.machines.values.checks import integer, seconds
from paxos_ray.wire.errors import InvalidArgument

MIN_KEEP_RUNS_S = 10

_RETENTION = "keep_failed_runs_s", "keep_idle_actors_s"


def checked_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return deployment fields for the settings that are not None. Raises `InvalidArgument`."""
    settings: dict[str, Any] = {}
    for name, value in given.items():
        if value is None:
            continue
        if name == "ray_options":
            if not isinstance(value, Mapping):
                raise InvalidArgument(f"ray_options must be a dict, not {value!r}")
            settings.update(deployment.describe_ray_options(value))
        elif name == "hosts":
            settings[name] = check_hosts(value)
        elif name.endswith("_s"):
            settings[name] = seconds(name, value)
        else:
            settings[name] = integer(name, value, 1)
    if settings.get("turn_timeout_s") == 0:
        raise InvalidArgument("turn_timeout_s must be greater than 0: pass math.inf for no limit")
    if settings.get("keep_runs_s", MIN_KEEP_RUNS_S) < MIN_KEEP_RUNS_S:
        raise InvalidArgument(
            f"keep_runs_s must be at least {MIN_KEEP_RUNS_S}: callers read the results of runs"
        )
    for name in _RETENTION:
        if settings.get(name, MIN_KEEP_RUNS_S) < MIN_KEEP_RUNS_S:
            raise InvalidArgument(
                f"{name} must be at least {MIN_KEEP_RUNS_S}: pass math.inf to keep them forever"
            )
    if settings.get("state_bytes", 0) > MAX_STATE_BYTES:
        raise InvalidArgument(
            f"state_bytes must be at most {MAX_STATE_BYTES:,}: each change writes the whole state"
        )
    return settings


def with_class_options(ray_options: Any, class_options: Mapping[str, Any]) -> Any:
    """Merge the user's `ray_options` over the `@ray.remote` options.

    Invalid values are returned as is, for `checked_settings` to reject.
    """
    passed = ray_options or {}
    if class_options and isinstance(passed, Mapping):
        return {**class_options, **passed}
    return ray_options
