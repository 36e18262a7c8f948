"""Runs an embedded island's detached steps, with one thread per attempt.

On Ray, an attempt's process is killed before the next attempt starts. A thread cannot be killed, so
here the next attempt waits for it.
"""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, override
from weakref import WeakKeyDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.core.position import Position
from paxos_ray.durable.host.steps.step_queue import OUTAGE_S
from paxos_ray.durable.runtime.step_processes import StepJob
from paxos_ray.durable.workflows.journal import name_in
from paxos_ray.embedding.opening import NODE
from paxos_ray.local.processes import LocalProcesses, LocalStepProcess
from paxos_ray.machines.operations import encode_close
from paxos_ray.retry import Deadline
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

POLL_INTERVAL_S = 0.5
"""How often a step and its host poll the attempt record when there are few steps."""

_STEPS_PER_INTERVAL = 25  # with more, the interval grows in proportion
_MAX_POLL_INTERVAL_S = 10.0  # steps detect cancellation by polling
_MAX_HOST_POLL_INTERVAL_S = OUTAGE_S / 3  # with rarer polls, `silence_s` would never expire

EARLIER_THREAD_TIMEOUT_S = 60.0
"""An attempt fails if an earlier attempt's thread does not exit within this time."""

_START_RETRY_DELAY_S = 0.05

_running_tags: dict[str, set[str]] = {}
"""Tags of the steps that have a thread, by cluster ID.

The cluster ID is needed because a restored copy has the same tags. A thread can outlive its island,
which may then be embedded again.
"""


class StepThreads(LocalProcesses):
    """The `StepProcesses` of the embedded island whose cluster ID is `republic`."""

    def __init__(self, republic: str, new_client: Callable[[], Client]) -> None:
        super().__init__(NODE, new_client, POLL_INTERVAL_S)
        self.running_tags = _running_tags.setdefault(republic, set())
        self.ends: dict[str, asyncio.Event] = {}
        """An event for each live process, set when it exits."""
        # The sessions of closed clients.
        self._sessions: WeakKeyDictionary[Client, Position] = WeakKeyDictionary()
        self._steps_with_options: set[str] = set()

    @override
    def named(self, name: str) -> _StepThread:
        return _StepThread(self, name)

    @override
    def start(self, name: str, job: StepJob) -> None:
        self.ends[name] = asyncio.Event()
        self._adapt_interval()
        self.running_tags.add(job.name.tag)
        try:
            super().start(name, job)
        except BaseException:
            self.running_tags.discard(job.name.tag)
            self.end(name)
            raise

    @override
    def end(self, name: str) -> None:
        client = self.clients.get(name)
        if client is not None and (session := client.session) is not None:
            self._sessions[client] = session.name
        super().end(name)
        if (end := self.ends.pop(name, None)) is not None:
            self._adapt_interval()
            shared_loop().call_soon_threadsafe(end.set)

    def note_options(self, job: StepJob) -> None:
        """Log once per step that its `ray_options` are ignored."""
        step = name_in(job.step)
        if step not in self._steps_with_options:
            self._steps_with_options.add(step)
            log.warning(
                "the ray_options of the step %s have no effect on an embedded island, where it "
                "runs in a thread. To restrict its concurrency, give it a limit",
                step,
            )

    @override
    def _on_thread_end(self, name: str, job: StepJob, client: Client) -> None:
        """Clean up after a thread exits.

        A disconnected thread keeps its locks until this point, unless its session has expired.
        """
        self.end(name)
        try:
            if (session := self._sessions.pop(client, None)) is not None:
                client.link.relay.write.remote(encode_close(session))
        finally:
            self.running_tags.discard(job.name.tag)

    def _adapt_interval(self) -> None:
        factor = max(1.0, len(self.ends) / _STEPS_PER_INTERVAL)
        self.poll_s = min(POLL_INTERVAL_S * factor, _MAX_POLL_INTERVAL_S)


class _StepThread(LocalStepProcess):
    """One attempt. Until it has a thread, it acts like a process waiting for resources."""

    _processes: StepThreads

    def __init__(self, processes: StepThreads, name: str) -> None:
        super().__init__(processes, name)
        self._waiting_job: StepJob | None = None
        self._deadline = Deadline(EARLIER_THREAD_TIMEOUT_S)

    @override
    async def start(self, options: Mapping[str, Any], job: StepJob) -> None:
        if options:
            self._processes.note_options(job)
        self._waiting_job = job
        self._deadline = Deadline(EARLIER_THREAD_TIMEOUT_S)
        self._try_start()

    @override
    async def exists(self) -> bool:
        return self._waiting_job is not None or await super().exists()

    @override
    async def wait(self) -> str:
        if self._waiting_job is not None:
            has_earlier_thread = self._waiting_job.name.tag in self._processes.running_tags
            await asyncio.sleep(
                _START_RETRY_DELAY_S if has_earlier_thread else self._processes.poll_s
            )
            self._try_start()
            return ""
        if (end := self._processes.ends.get(self._name)) is not None:
            interval_s = min(self._processes.poll_s, _MAX_HOST_POLL_INTERVAL_S)
            with suppress(TimeoutError):
                # All waits end together, so that the host's reads share a batch.
                async with asyncio.timeout(interval_s - real_time.monotonic() % interval_s):
                    await end.wait()
        return "" if await self.exists() else "its thread has ended"

    @override
    async def kill(self) -> None:
        self._waiting_job = None
        await super().kill()

    def _try_start(self) -> None:
        job = self._waiting_job
        if job is None or self._name in self._processes.clients:
            self._waiting_job = None
        elif job.name.tag not in self._processes.running_tags:
            with suppress(RuntimeError):  # the system is out of threads for now
                self._processes.start(self._name, job)
                self._waiting_job = None
        elif self._deadline.expired:
            self._waiting_job = None
            raise InvalidArgument(
                f"an earlier attempt at the step {name_in(job.step)} was stopped, but has not "
                "returned, and an embedded island cannot kill its thread. Let the step check "
                "context().is_cancelled, and give its calls a timeout"
            )
