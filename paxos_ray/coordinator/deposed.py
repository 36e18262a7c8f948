"""Stops a relay that was cut off while it was replaced, or its island was shut down or recovered.

`ray.kill` cannot reach such a process. When its node returns, it finds the other relays and the
citizens dead and would start them again, under names that the island's next launch needs.
"""

import os

import ray

from paxos_ray.system.logs import log
from paxos_ray.transport.lookup import holds_name
from paxos_ray.transport.worker_process import in_worker


def exit_if_deposed(island: str) -> None:
    """Exit this relay's process unless it still holds its name. May raise Ray errors.

    Call this before starting a process without first hearing from a majority.
    """
    if not in_worker():
        return
    context = ray.get_runtime_context()
    name = str(context.get_actor_name())
    if not holds_name(island, context.current_actor, name):
        log.warning("island %s: this %s has been shut down and is exiting", island, name)
        os._exit(0)
