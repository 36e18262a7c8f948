"""Deletes the files that lost citizens left behind on the nodes, and finds other islands' files."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from ray.exceptions import RayError

from paxos_ray.coordinator.maintenance.large_values import LargeValueRepair
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.stored_files import TASK_LIMIT_S, run_on_node
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.retry import Deadline, within
from paxos_ray.storage.directory import Citizens, sweep
from paxos_ray.storage.file import citizen_id_of, file_name
from paxos_ray.storage.inventory import describe_file
from paxos_ray.storage.listing import browse
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.reports import Node
from paxos_ray.wire.signing import root_of

CHECK_INTERVAL_S = 5.0
RETRY_DELAY_S = 60.0


INTERVAL_S = 1.0
"""The interval between checks for files to delete, in seconds."""


class ForeignFiles:
    """Finds files that belong to another island with the same name.

    Such files appear when an island is created or restored while its predecessor's nodes are
    offline. They may hold the data that users expect, and they make the next launch fail.

    Checks each node once, and rechecks it while it has foreign files or the check fails.
    """

    def __init__(self, router: Router) -> None:
        self.found: dict[str, str] = {}
        """The path of one foreign file per node, by node ID."""
        self._router = router
        self._clean: set[str] = set()
        self._retries: dict[str, Deadline] = {}
        self._next_check = Deadline(CHECK_INTERVAL_S)
        self._opening = asyncio.Lock()  # nodes may share a disk, and opening a file locks it

    async def check(self, nodes: Sequence[Node], directory: str) -> None:
        """Update `found`, if a check is due."""
        if not self._next_check.expired:
            return
        ids = {node.id for node in nodes}
        self._clean &= ids
        self._retries = {id: retry for id, retry in self._retries.items() if not retry.expired}
        self.found = {id: path for id, path in self.found.items() if id in ids}
        due = ids - self._clean - self._retries.keys()
        await asyncio.gather(*(self._check_node(id, Path(directory)) for id in due))
        self._next_check = Deadline(CHECK_INTERVAL_S)

    async def _check_node(self, node: str, directory: Path) -> None:
        try:
            path = await self._find(node, directory)
        except (RayError, OSError) as error:
            log.info("%s on node %s could not be checked: %s", directory, node[:8], error)
            self._retries[node] = Deadline(RETRY_DELAY_S)
            return
        if path is None:
            self.found.pop(node, None)
            self._clean.add(node)
        else:
            self.found[node] = path

    async def _find(self, node: str, directory: Path) -> str | None:
        # List without opening: a starting citizen must not find its own file locked.
        name = directory.name
        listings = await _run(node, browse, str(directory.parent), name, (name,))
        paths = [file.path for listing in listings.values() for file in listing.citizens]
        if self.found.get(node) in paths:
            return self.found[node]
        for path in paths:
            if self._belongs_to_member(path):
                continue
            async with self._opening:
                file = await _run(node, describe_file, Path(path))
            if file.used:
                raise StorageError(path, file.problem)
            if file.governments and root_of(file.republic) != root_of(self._router.republic):
                return str(path)
        return None

    def _belongs_to_member(self, path: str) -> bool:
        """Return whether a file belongs to one of this island's citizens.

        Every island's founder has the same ID, so the incarnation must match too.
        """
        id, government = citizen_id_of(path), self._router.government
        if government is not None and id in government.citizens:
            return Path(path).name == file_name(id, str(government.citizens[id].cookie))
        return id in self._router.members


async def _run(node: str, function: Any, *arguments: Any) -> Any:
    task = await asyncio.to_thread(run_on_node, node, function, *arguments)
    return await within(task, TASK_LIMIT_S)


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

    The `ForeignFiles` check runs in the same loop, because a sweep skips open files.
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
        await _run(node.id, sweep, storage, citizens, values)
    except (RayError, TimeoutError) as error:
        why = str(error) or f"the node did not respond within {TASK_LIMIT_S:g} s"
        log.warning("unused files in %s on %s were not deleted: %s", storage, node.address, why)
