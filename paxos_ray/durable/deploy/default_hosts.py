"""Chooses the number of hosts for a group whose program passes none."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.durable.workflows.attempts.step_orders import resources_in
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.requests import CountPlaces

DEFAULT_HOSTS: Final = 2
"""With two hosts, actors fail over immediately when one dies."""

_ANSWER_TIMEOUT_S: Final = 30.0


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
