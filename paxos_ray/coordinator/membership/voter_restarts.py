"""Restarts a stored island's dead voters from their files, where Ray could not."""

import asyncio
import math
from collections.abc import Callable

from paxos_ray.coordinator.deposed import exit_if_deposed
from paxos_ray.coordinator.membership.nodes import Nodes
from paxos_ray.coordinator.membership.stored_files import list_files, start_again
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.core.government import Government
from paxos_ray.retry import Backoff
from paxos_ray.storage.inventory import plan_restart
from paxos_ray.transport.probes import silent_among
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.settings import TargetSize

_LARGE_FILE_BYTES = 1 << 30  # the size at which a dead voter's file is worth searching for
_FIRST_SEARCH_DELAY_S = 0.5  # the initial backoff between searches for a stored island's files
_MAX_SEARCH_DELAY_S = 5.0  # the maximum backoff; each search starts a task on every node


class VoterRestarts:
    """Searches the nodes for the files of dead voters. `target` returns the latest target size."""

    def __init__(self, router: Router, target: Callable[[], TargetSize], nodes: Nodes) -> None:
        self._router = router
        self._target = target
        self._nodes = nodes
        self._search_at = -math.inf  # when to search for files again, if too few citizens are left
        self._searched: set[tuple[str, str]] = set()  # dead voters, and the nodes searched for them
        self._search_backoff = Backoff(_FIRST_SEARCH_DELAY_S, _MAX_SEARCH_DELAY_S)

    async def restart_if_large(self, government: Government, file_bytes: int) -> None:
        """If the state is large, restart dead voters whose files survive, as after a reboot.

        Call this while there is a majority. `file_bytes` is the size of the largest file. Each node
        is searched once per dead voter. Replacements do not wait for the search.

        A file written without fsync may have lost its tail in a power failure, so it gets no vote.
        """
        router = self._router
        self._search_backoff.reset()
        if file_bytes < _LARGE_FILE_BYTES or not router.settings.storage_sync:
            return
        living = {member.id for member in router.members.values() if not member.dead}
        dead = {*government.parliament} - living
        places = {(id, node.id) for id in dead for node in self._nodes.all}
        if not places <= self._searched:
            self._searched |= places
            self._search_at = -math.inf
            await self.restart(government)

    def search_again(self, node: str) -> None:
        """Let `restart_if_large` search this node once more, because its disk has recovered."""
        self._searched = {(id, searched) for id, searched in self._searched if searched != node}

    async def restart(self, government: Government | None) -> None:
        """Restart a stored island's permanently dead voters on the nodes with their files.

        Ray may have tried to restart them elsewhere, because a restarted node has a new ID.
        `government` is None if no citizen knows it.
        """
        router, now = self._router, asyncio.get_running_loop().time()
        storage = router.settings.storage
        living = [member.id for member in router.members.values() if not member.dead]
        if storage is None or now < self._search_at:
            return
        if government is None:
            if living or not was_restarted():  # the island is being launched, or a citizen is alive
                return
        elif {*government.parliament} <= {*living}:
            return
        self._search_at = now + self._search_backoff.next_s()
        # Listing a silent node would hold up all replacements for a minute.
        silent = await silent_among({node.id for node in self._nodes.all} - {self._nodes.here})
        needs = self._nodes.needs
        _, files = await asyncio.to_thread(
            list_files, storage, needs, living=living, without=silent
        )
        if government is None:
            restart = plan_restart(router.island, files)
            files = list(restart.returning) if restart is not None and restart.enough else []
        for file in files:
            is_listed = government is None or government.lists(file.id, file.cookie)
            if is_listed and not file.problem and file.id not in living:
                await asyncio.to_thread(exit_if_deposed, router.island)
                id, text = file.id, f"Replica {file.id} is restarting from its file."
                router.events.record(
                    "restarted", "warning", text, citizen=id, node_id=file.node, subject=id
                )
                arguments = router.island, file, router.settings, self._target(), router.credentials
                router.on_restarted(await asyncio.to_thread(start_again, *arguments))
