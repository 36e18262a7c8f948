"""How a coordinator recognizes the citizens that `launch` has started together with it.

A process takes over a second to start. So `launch` does not wait for the coordinator to launch the
citizens of a new island, but creates their actors itself, right after the coordinator's. These are
the *early* citizens, see `island.early_launch`.

A starting coordinator normally gives each citizen that it finds a short time to answer, and
replaces those that are missing. Early citizens may still be starting, and some may not even have an
actor yet. So it leaves them alone until `launch` calls `found`, and from then on treats them as if
it had launched them itself.

An older release would refuse a further argument of the coordinator. Instead, the ids of the early
citizens are derived from the id of the coordinator's actor. So no other coordinator, such as that
of a stored island's next launch, takes them for its own early citizens.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b

import ray

from paxos_ray.coordinator.membership.joining import FOUNDER
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.transport.worker_process import was_restarted


def early_ids(coordinator: str, citizens: int) -> list[str]:
    """The ids of an island's early `citizens`, given the id of its `coordinator`'s actor. They must
    be launched in this order: the founder has the same id in every island, so it can only be
    recognized beside another one."""
    names = (f"{coordinator}/{number}".encode() for number in range(1, citizens))
    return [*(blake2b(name, digest_size=4).hexdigest() for name in names), FOUNDER]


def early_among(listed: Sequence[Member], citizens: int) -> list[Member]:
    """The early citizens of this process among those `listed`, in an island of that many
    `citizens`. A process that Ray has restarted has none: the island may have been founded."""
    if not listed:
        return []
    ids = early_ids(str(ray.get_runtime_context().get_actor_id()), citizens)
    early = [member for member in listed if member.id in ids]
    if all(member.id == FOUNDER for member in early) or was_restarted():
        return []
    return early
