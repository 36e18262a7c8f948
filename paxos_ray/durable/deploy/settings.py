"""Validates the settings that a program passes for an actor group, and fills in their defaults.

See `machines.actors.turns.retention` for the rules of retention periods.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final, cast

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.durable.actors import check_hosts
from paxos_ray.durable.code import deployment
from paxos_ray.durable.data.deployment_fields import Deployment
from paxos_ray.durable.data.values import MAX_STATE_BYTES
from paxos_ray.durable.workflows.attempts.step_orders import resources_in
from paxos_ray.machines.actors.schema.answers import Summary, retention_in
from paxos_ray.machines.actors.schema.retention_rows import (
    DEFAULT_KEEP_S,
)
from paxos_ray.machines.values.checks import integer, seconds
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, UpgradeNeeded
from paxos_ray.wire.requests import CountPlaces

MIN_KEEP_RUNS_S = 10

_RETENTION = "keep_failed_runs_s", "keep_idle_actors_s"


DEFAULT_HOSTS: Final = 2
"""With two hosts, actors fail over immediately when one dies."""

_ANSWER_TIMEOUT_S: Final = 30.0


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


def with_inherited_times(new: Deployment, summary: Summary, given: Mapping[str, Any]) -> Deployment:
    """Return `new` without the shorter periods set by a deployment that never succeeded."""
    fields: dict[str, Any] = dict(new)
    for name, time in retention_in(summary).items():
        if name in given:
            continue
        if time.inherited_s is None:
            fields.pop(name, None)
        else:
            fields[name] = time.inherited_s
    return cast(Deployment, fields)


def warn_of_shorter_times(group: str, summary: Summary, given: Mapping[str, Any]) -> None:
    """Warn if a group deletes data sooner than the `given` settings or their defaults imply."""
    shorter = [
        f"{name}={time.planned_s}"
        for name, time in retention_in(summary).items()
        if time.planned_s < given.get(name, DEFAULT_KEEP_S[name])
    ]
    if shorter:
        log.warning(
            "the actors %r still delete data after %s, which was set earlier and which this "
            "program does not pass. Pass the same value to confirm it. To stop deleting, pass "
            "math.inf to island.actors without the class",
            group,
            ", ".join(shorter),
        )


def default_hosts(client: Client, options: Mapping[str, Any], is_new: bool) -> int:
    """Return the host count for these `ray_options`: fewer if the cluster is short of GPUs.

    A new group counts the free GPUs. An existing one counts all, since its hosts may hold some.
    """
    if options.get("num_gpus"):
        # An island that is not on Ray has no handler, and invalid options are reported elsewhere.
        with suppress(UpgradeNeeded, CallFailed, TypeError, ValueError):
            request = CountPlaces(
                resources={name: float(amount) for name, amount in resources_in(options).items()},
                accelerator_type=options.get("accelerator_type"),
                label_selector=dict(options.get("label_selector") or {}),
                only_free=is_new,
            )
            places: int = client.link.query(request).wait(_ANSWER_TIMEOUT_S)
            return max(1, min(places, DEFAULT_HOSTS))  # an autoscaler may add a node for one
    return DEFAULT_HOSTS
