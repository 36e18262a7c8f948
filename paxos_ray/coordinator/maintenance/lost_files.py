"""Deletes the files that a stored island's lost citizens left behind on the nodes."""

import asyncio
import logging
from collections.abc import Callable

from ray.exceptions import RayError

from paxos_ray.coordinator.maintenance.foreign_files import ForeignFiles
from paxos_ray.coordinator.maintenance.large_values import LargeValueRepair
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.stored_files import TASK_LIMIT_S, run_on_node
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.retry import within
from paxos_ray.storage.directory import Citizens, sweep
from paxos_ray.wire.reports import Node

log = logging.getLogger("paxos_ray")

INTERVAL_S = 1.0
"""The interval between checks for files to delete, in seconds."""


async def delete_lost_files(
    router: Router,
    membership: Membership,
    values: LargeValueRepair,
    is_new: Callable[[], bool],
    foreign_files: ForeignFiles,
) -> None:
    """Run forever, sweeping the storage directory on all nodes when needed.

    A sweep runs once the island is complete again after citizens or nodes have changed. While any
    large value is lost, all copies of values are kept. `is_new` returns whether this process
    founded the island, in which case there are no earlier leftovers.

    The `foreign_files` check runs in the same loop, because a sweep skips open files.
    """
    storage, seen_changes = router.settings.storage, -1
    known_ids: set[str] = set()
    swept: object = None
    while storage is not None:
        seen_changes = await router.changed.wait(seen_changes, INTERVAL_S)
        if router.government is not None:
            await foreign_files.check(membership.nodes.all, storage)
        government = router.government
        if government is None:
            continue
        known_ids.update(government.citizens)
        if not membership.shaped or not values.can_spare(False):
            continue
        present, with_values = {*government.citizens, *router.members}, not values.describe()
        former = known_ids - present
        situation = former, with_values, {node.id for node in membership.nodes.all}
        if situation != swept and (former or not is_new()):
            swept = situation
            citizens = Citizens(router.republic, government.number, present, former)
            nodes = membership.nodes.all
            await asyncio.gather(*(_sweep(node, storage, citizens, with_values) for node in nodes))


async def _sweep(node: Node, storage: str, citizens: Citizens, values: bool) -> None:
    try:
        task = await asyncio.to_thread(run_on_node, node.id, sweep, storage, citizens, values)
        await within(task, TASK_LIMIT_S)
    except (RayError, TimeoutError) as error:
        why = str(error) or f"the node did not respond within {TASK_LIMIT_S:g} s"
        log.warning("unused files in %s on %s were not deleted: %s", storage, node.address, why)
