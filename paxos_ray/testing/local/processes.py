"""The processes of detached steps on an island in this process. Each is a thread with a client of
its own."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from paxos_ray.client.client import Client
from paxos_ray.durable.runtime.step_processes import StepJob
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.process_changes import Hold
from paxos_ray.testing.local.patches import Patches
from paxos_ray.testing.local.server import CITIZEN
from paxos_ray.wire.errors import IslandShutDown

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.detached import AttemptProcess
    from paxos_ray.durable.runtime.runner import Runner

_POLL_S = 0.005


class LocalProcesses:
    """The `StepProcesses` of a test island. `new_client` makes a client of it."""

    def __init__(self, new_client: Callable[[], Client], patches: Patches) -> None:
        self.patches = patches
        self.new_client = new_client
        self.clients: dict[str, Client] = {}
        """The clients of the living processes, by their names."""
        self.attempts: dict[str, AttemptProcess] = {}
        """The attempts of the living processes, by the names of these."""

    def named(self, name: str) -> _LocalProcess:
        """See `StepProcesses.named`."""
        return _LocalProcess(self, name)

    async def names(self) -> list[str]:
        """See `StepProcesses.names`."""
        return list(self.clients)

    def end(self, name: str) -> None:
        """Cut a process off. Its thread cannot be stopped, but its step is cancelled."""
        self.attempts.pop(name, None)
        if (client := self.clients.pop(name, None)) is not None:
            client.close(IslandShutDown("this process of the test island has ended"))


class _LocalProcess:
    """A `StepProcess`."""

    def __init__(self, processes: LocalProcesses, name: str) -> None:
        self._processes = processes
        self._name = name

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        from paxos_ray.durable.runtime.detached import AttemptProcess

        processes = self._processes

        class PatchedProcess(AttemptProcess):
            def run(self, owns_process: bool = False) -> None:
                with Hold():  # its thread can outlast the island
                    super().run(owns_process)

            def _load_code(self) -> Runner:
                return processes.patches.load(super()._load_code)

        if self._name not in processes.clients:
            client = processes.clients[self._name] = processes.new_client()
            place = Process(CITIZEN, os.getpid())
            process = PatchedProcess(
                client, place, job, lambda _: processes.end(self._name), _POLL_S
            )
            processes.attempts[self._name] = process
            threading.Thread(target=process.run, name=job.step, daemon=True).start()

    async def exists(self) -> bool:
        return self._name in self._processes.clients

    async def wait(self) -> str:
        await asyncio.sleep(_POLL_S)
        return "" if await self.exists() else "its process has ended"

    async def kill(self) -> None:
        self._processes.end(self._name)
