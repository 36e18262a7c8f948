"""A simulated step function that saves checkpoints, in a host or its own process."""

import pickle
from collections.abc import Callable
from functools import partial
from typing import Final

from paxos_ray.durable.runtime.detached.attempt_watch import name_of
from paxos_ray.durable.workflows.journal import CHECKPOINT, OUTPUT, RESULT, Entry
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.errors import TurnCancelled
from tests.simulator.workloads.actor_island import Process
from tests.simulator.workloads.actor_ledger import GROUP
from tests.simulator.workloads.coroutines import ask, sleep
from tests.simulator.workloads.step_ledger import Checkpoint
from tests.simulator.workloads.workflow_ledger import StepResult, WorkflowIsland
from tests.simulator.workloads.workflow_methods import Work

_CHECK_INTERVAL_MS: Final = 20


class LongStep:
    """An attempt that runs in `process` and uses `report` as a `StepContext` would."""

    def __init__(
        self,
        island: WorkflowIsland,
        process: Process,
        attempt: Attempt,
        report: Callable[[Entry], None],
    ) -> None:
        self._island = island
        self._process = process
        self._attempt = attempt
        self._name = name_of(attempt)
        self._report = report

    async def run(self) -> Entry:
        """Run the attempt and return its outcome."""
        attempt = self._attempt
        work: Work = attempt.step.call()
        self._island.ledger.limits.begin(attempt, self._process)
        self._island.pay(attempt, work.job_id)
        try:
            entry = Entry(RESULT, attempt.step.key, pickle.dumps(tuple(await self._work(work)), 5))
        except (ConnectionError, TurnCancelled) as error:
            # The size of a traceback differs between installations.
            entry = error_entry(attempt.step, type(error)(work.name))
        if attempt.is_over:  # it may have been replaced, and its run may be gone
            self._island.pay(attempt, work.job_id)
        self._island.ledger.limits.end(attempt)
        return entry

    async def _work(self, work: Work) -> StepResult:
        random, happens = self._island.random, self._island.ledger.happens
        last = await self._last_checkpoint()
        tokens = last.tokens
        for stage in range(last.stages, last.stages + random.randint(1, 2)):
            if random.random() < 0.6:
                self._check_wanted()
                tokens += (random.getrandbits(30),)
                self._report(Entry(OUTPUT, payload=b"%d" % tokens[-1]))
            if random.random() < 0.4:
                key = self._attempt.step.key
                await self._save(Checkpoint(self._name.number, stage + 1, key, tokens))
            await sleep(self._process, random.choice((0, 5, 40)) + 600 * happens("slow step"))
        if work.may_fail and happens("step fails"):
            raise ConnectionError(work.name)
        return StepResult(work.name, tokens, is_resumed=last.number > 0)

    async def _last_checkpoint(self) -> Checkpoint:
        if self._name.number == 1:
            return Checkpoint.unpack(b"")
        query = query_of(GROUP, Store.last_checkpoint, *self._name[:3])
        last = Checkpoint.unpack(await ask(self._process, query))
        self._island.ledger.counts["step goes on from a checkpoint"] += last.number > 0
        return last

    async def _save(self, checkpoint: Checkpoint) -> None:
        self._check_wanted()
        self._attempt.on_saved = partial(self._island.steps.acknowledge, self._name, checkpoint)
        self._report(Entry(CHECKPOINT, payload=checkpoint.pack()))
        while self._attempt.on_saved is not None:
            self._check_wanted()
            await sleep(self._process, _CHECK_INTERVAL_MS)

    def _check_wanted(self) -> None:
        if self._attempt.is_over:
            self._attempt.has_noticed = True
            raise TurnCancelled("the step was cancelled")
