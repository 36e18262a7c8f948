"""Stops a coordinator that was cut off while its island was shut down or recovered.

`ray.kill` cannot reach such a process. When its node returns, it finds the deputy and the citizens
dead and would start them again, under names that the island's next launch needs.
"""

from __future__ import annotations

import logging
import os

import ray

from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.worker_process import in_worker

log = logging.getLogger("paxos_ray")


def exit_if_deposed(island: str) -> None:
    """Exit this process unless it is still the island's coordinator. May raise Ray errors.

    Call this before starting a process without first hearing from a majority.
    """
    if in_worker() and not holds_name(island, ray.get_runtime_context().current_actor):
        log.warning("island %s: this coordinator has been shut down and is exiting", island)
        os._exit(0)
