"""Emulates detached step processes with threads, each with its own client."""

import asyncio
import os
import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from paxos_ray.client.client import Client
from paxos_ray.durable.runtime.step_processes import StepJob, StepProcess
from paxos_ray.durable.runtime.workers import outlasting_ray
from paxos_ray.durable.workflows.processes import Process
from paxos_ray.system.process_changes import Hold
from paxos_ray.wire.errors import IslandShutDown

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.detached.detached import AttemptProcess


class LocalProcesses:
    """The `StepProcesses` of an in-process island.

    `node` is the island's node name, and `new_client` creates a client. Hosts and steps poll for
    updates every `poll_s` seconds.
    """

    def __init__(self, node: str, new_client: Callable[[], Client], poll_s: float) -> None:
        self.new_client = new_client
        self.poll_s = poll_s
        self.clients: dict[str, Client] = {}
        """The client of each live process, by process name."""
        self.attempts: dict[str, AttemptProcess] = {}
        """The attempt of each live process, by process name."""
        self._node = node

    def named(self, name: str) -> StepProcess:
        """See `StepProcesses.named`."""
        return LocalStepProcess(self, name)

    async def names(self) -> list[str]:
        """See `StepProcesses.names`."""
        return list(self.clients)

    def start(self, name: str, job: StepJob) -> None:
        """Start an attempt in a new thread. Raises `RuntimeError` if out of threads."""

        def run() -> None:
            try:
                with Hold():  # the thread can outlive the island
                    process.run()
            finally:
                self._on_thread_end(name, job, client)

        client = self.clients[name] = self.new_client()
        place = Process(self._node, os.getpid())
        process = self._attempt_class()(client, place, job, lambda _: self.end(name), self.poll_s)
        self.attempts[name] = process
        try:
            threading.Thread(target=outlasting_ray(run), name=job.step, daemon=True).start()
        except RuntimeError:
            self.end(name)
            raise

    def end(self, name: str) -> None:
        """Disconnect a process. Its thread cannot be stopped, but its step is cancelled."""
        self.attempts.pop(name, None)
        if (client := self.clients.pop(name, None)) is not None:
            client.close(IslandShutDown("this attempt of a detached step has ended"))

    def _on_thread_end(self, name: str, job: StepJob, client: Client) -> None:
        """Run any cleanup, as the last call in a process's thread."""

    def _attempt_class(self) -> type[AttemptProcess]:
        from paxos_ray.durable.runtime.detached.detached import AttemptProcess

        return AttemptProcess


class LocalStepProcess:
    """A `StepProcess` backed by a thread."""

    def __init__(self, processes: LocalProcesses, name: str) -> None:
        self._processes = processes
        self._name = name

    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        """See `StepProcess.start`. Ray's options have no effect here."""
        if self._name not in self._processes.clients:
            self._processes.start(self._name, job)

    async def exists(self) -> bool:
        """See `StepProcess.exists`."""
        return self._name in self._processes.clients

    async def wait(self) -> str:
        """See `StepProcess.wait`."""
        await asyncio.sleep(self._processes.poll_s)
        return "" if await self.exists() else "its process has ended"

    async def kill(self) -> None:
        """See `StepProcess.kill`."""
        self._processes.end(self._name)
