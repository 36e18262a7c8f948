"""A real host, extended so that a test can wait for it or kill it at a step."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from math import ceil, inf
from typing import override

from paxos_ray.client.client import Client
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.host.turns.turn_results import Outcome
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.service import HostService
from paxos_ray.durable.runtime.step_processes import StepProcesses
from paxos_ray.durable.workflows.journal import PROGRESS, Entry
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.local.hosts import disconnect
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.standard.backlog import OVER_QUOTA
from paxos_ray.system import real_time
from paxos_ray.system.process_changes import Hold
from paxos_ray.testing.local.plan import Plan
from paxos_ray.testing.local.replays import LocalActivations


class LocalService(HostService):
    """A host of a test island. Create it in the task that runs it, with a client of its own."""

    def __init__(
        self,
        client: Client,
        name: str,
        id: str,
        deployment: Deployed,
        processes: StepProcesses,
        plan: Plan,
        is_full: Callable[[], bool],
    ) -> None:
        self._is_full = is_full
        self._plan = plan
        activations = partial(LocalActivations, plan)
        super().__init__(client, name, id, deployment, processes, activations)
        self._task = asyncio.current_task()
        self._is_killed = False
        self.deadlines: dict[tuple[Attempt, str, float], int] = {}
        """When each attempt's timeouts expire, by the island's clock.

        A timeout is identified by its option name and a number that changes whenever it resets.
        """

    @property
    def name(self) -> str:
        """The name of the host's group."""
        return self._name

    @property
    def client(self) -> Client:
        """The client of the host and of its actors."""
        return self._client

    def full(self) -> dict[str, int]:
        """Return fullness using the current quota verdict, so tests do not need to wait for it."""
        full = {**self.host.full, OVER_QUOTA: int(self._is_full())}
        return {name: fullness for name, fullness in full.items() if fullness}

    def is_committing(self) -> bool:
        """Return whether the host awaits a commit, after which it may report a failure."""
        with self._lock:
            return self.host.store.is_writing

    def kill(self) -> None:
        """Stop the host as if its process had crashed. Call this in the event loop."""
        assert self._task is not None
        if not self._client.closed:
            self._has_joined = False  # otherwise callers could see the closed client's errors
            self._task.cancel()
            disconnect(self._client)  # before any `finally` block can release a lock

    def steps_if_idle(self, slots: Mapping[int, int], now_ms: int) -> list[Attempt] | None:
        """Time out overdue steps, then return the steps in progress if the host is idle.

        The host is idle if it has no other work and has seen each slot's messages up to the number
        given in `slots`.
        """
        with self._lock:
            self._end_late_steps(now_ms)
            owned, steps = self.host.slots, self.host.turns.runs.steps
            seen = all(index in owned and owned[index].cursor >= n for index, n in slots.items())
            is_postponed = steps.postponed or self.host.turns.runs.growing.postponed
            will_begin = steps.startable or (is_postponed and OVER_QUOTA not in self.full())
            is_idle = seen and self.host.idle and not (will_begin or self._is_killed)
            under_way = [*steps.running, *steps.reading_callees, *steps.stopped.awaited()]
            return under_way if is_idle else None

    def following_undos(self) -> list[Attempt]:
        """Return the undos that are waiting for callees or processes."""
        with self._lock:
            undos = self.host.turns.runs.steps.behind_callees
            return [each for each in undos if each.is_following and not each.is_over]

    def awaits_hint(self, name: ActorName, depth: int) -> bool:
        """Return whether the host owns this actor and has yet to hurry it at this depth."""
        slot = self.host.slots.get(slot_of(name.key)) if name.group == self._name else None
        actor = None if slot is None else slot.actors.get(name.key)
        return actor is not None and actor.depth < depth

    def _end_late_steps(self, now_ms: int) -> None:
        steps = self.host.turns.runs.steps
        limits = [(each, "timeout_s", each.began) for each in steps.running]
        limits += [(each, "silence_s", each.reports) for each in steps.running]
        limits += [(each, "grace_s", 0) for each in steps.stopped.deadlines]
        self.deadlines = {
            (each, option, since): self.deadlines.get(
                (each, option, since), now_ms + ceil(1000 * s)
            )
            for each, option, since in limits
            if (s := getattr(each.step.options, option)) < inf
        }
        if late := [limit for limit, due_ms in self.deadlines.items() if due_ms <= now_ms]:
            for attempt, option, _ in late:
                if option == "grace_s":
                    steps.stopped.abandon(attempt)
                elif option == "timeout_s":
                    attempt.began = -inf
                else:
                    attempt.last_progress = -inf
            steps.tick(real_time.monotonic())
            self._wake()

    @override
    def _runner_for(self, deployment: Deployed) -> Runner:
        with Hold():  # importing an earlier version can outlive the turn and the island
            return self._plan.patches.load(partial(super()._runner_for, deployment))

    @override
    def _run_turn(self, turn: Turn) -> Outcome:
        with Hold():  # a method can outlive its island
            return super()._run_turn(turn)

    @override
    def _run_step(self, attempt: Attempt) -> Entry | None:
        self._plan.patches.apply()
        with Hold():  # a step can outlive its island
            entry = None if self._is_killed else super()._run_step(attempt)
        return None if entry is None or self._dies_at(attempt) else entry

    @override
    def _report(self, attempt: Attempt, entry: Entry) -> None:
        if entry.kind in PROGRESS or not self._dies_at(attempt):
            super()._report(attempt, entry)

    def _dies_at(self, attempt: Attempt) -> bool:
        with self._lock:
            if not (self._is_killed or attempt.is_over) and self._plan.take_kill(attempt):
                self._is_killed = True
                self._loop.call_soon_threadsafe(self.kill)
            return self._is_killed
