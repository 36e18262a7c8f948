"""How a coordinator recognizes the citizens that `launch` started alongside it.

A process takes over a second to start, so `launch` does not wait for the coordinator to launch a
new island's citizens. It creates their actors itself, right after the coordinator's. These are the
*early* citizens (see `island.early_launch`).

On startup, a coordinator normally gives each citizen that it finds a short time to respond, and
replaces any that are missing. Early citizens may still be starting, and some may not even have an
actor yet. The coordinator therefore leaves them alone until `launch` calls `found`, and then treats
them as if it had launched them itself.

An older release would reject an extra argument to the coordinator. Instead, the early citizens' IDs
are derived from the coordinator's actor ID. No other coordinator, such as the one from a stored
island's next launch, can then mistake them for its own early citizens.
"""

from collections.abc import Sequence
from hashlib import blake2b

import ray

from paxos_ray.coordinator.membership.joining import FOUNDER
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.transport.worker_process import was_restarted


def early_ids(coordinator: str, citizens: int) -> list[str]:
    """Derive the IDs of an island's early citizens from its coordinator's actor ID.

    The citizens must be launched in this order. The founder has the same ID in every island, so it
    can be recognized only alongside another early citizen.
    """
    names = (f"{coordinator}/{number}".encode() for number in range(1, citizens))
    return [*(blake2b(name, digest_size=4).hexdigest() for name in names), FOUNDER]


def early_among(listed: Sequence[Member], citizens: int) -> list[Member]:
    """Return the members of `listed` that are this process's early citizens.

    `citizens` is the island's size. A process that Ray restarted has no early citizens, because the
    island may already have been founded.
    """
    if not listed:
        return []
    ids = early_ids(str(ray.get_runtime_context().get_actor_id()), citizens)
    early = [member for member in listed if member.id in ids]
    if all(member.id == FOUNDER for member in early) or was_restarted():
        return []
    return early
