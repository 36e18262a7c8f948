"""The `retention` workload: `workflows` with failure handlers and fast expiration.

Failed runs and idle actors expire within milliseconds, and each release may change these times.
Some hosts do not report activity, like hosts of an earlier release. After the faults, all failed
runs and all actors must be deleted.
"""

import pickle
from collections.abc import Callable
from math import inf
from typing import Any, Final, cast

from paxos_ray.client.response import Response
from paxos_ray.durable.data.protocol import decode_reply
from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import MailEvent
from paxos_ray.machines.actors.schema.rows import named
from paxos_ray.machines.actors.schema.run_rows import FAILED, RunRecord
from paxos_ray.machines.context import Event
from paxos_ray.machines.replies import RESULT
from paxos_ray.machines.standard.backlog import ListedLetter
from tests.simulator.workloads.actor_ledger import CALL, GROUP, MESSAGE, QUERY, Job
from tests.simulator.workloads.actor_processes import TICK_MS, CallerProcess
from tests.simulator.workloads.actor_schedule import FAULTS_MS, REST_MS
from tests.simulator.workloads.retention_ledger import RetentionIsland
from tests.simulator.workloads.workflow_ledger import HANDLER, LEFT, WORKFLOW
from tests.simulator.workloads.workflow_processes import WorkflowCaller, WorkflowHost
from tests.simulator.workloads.workflow_schedule import WorkflowSchedule
from tests.simulator.world.monitor import Violation

_TIMES_S: Final = 1 / 64, 1 / 16, 1 / 8
_RATES: Final = {"handler retries": 1.0, "constructor raises": 1.0}
_FIXED_RATES: Final = {
    "step fails": 0.8,
    "host of an earlier release": 0.3,
    "use meets a question": 0.6,
}


class _Reader(CallerProcess):
    """A program that reports its queries to the island."""

    island: RetentionIsland

    def _on_done(self, job: Job, response: Response[Any]) -> None:
        super()._on_done(job, response)
        is_read = job.kind == QUERY and response.error is None
        if is_read and decode_reply(response.result()).status is RESULT:
            self.island.note_read(pickle.loads(response.result()), job.made_ms)


class RetentionSchedule(WorkflowSchedule):
    """A seed's `retention` schedule. `note` is called with a line for each event."""

    island_type = RetentionIsland
    _island: RetentionIsland

    def __init__(self, seed: int, note: Callable[[str], None] | None = None) -> None:
        super().__init__(seed, note)
        self._deployment |= {"fingerprint": "code", "on_failure": {"code": {WORKFLOW: HANDLER}}}

    def _draw_rates(self, highest: dict[str, float]) -> dict[str, float]:
        return super()._draw_rates(highest | _RATES) | _FIXED_RATES

    def _choose_keys(self) -> None:
        del self._keys[3:]

    def _deploy(self, replaces: int, hosts: int) -> None:
        times_s = (*_TIMES_S, inf) if self._ledger.lively else _TIMES_S
        for name in ("keep_idle_actors_s", "keep_failed_runs_s"):
            if self._deployment.get(name) not in times_s or self._random.random() < 0.3:
                self._deployment = {**self._deployment, name: self._random.choice(times_s)}
        super()._deploy(replaces, hosts)

    def _new_host(self, id: str, version: int) -> WorkflowHost:
        keep_s = cast(float, self._island.ask(Store.deployment_of, version)["keep_idle_actors_s"])
        if self._ledger.happens("host of an earlier release"):
            keep_s = inf
            dismissal = change_of(GROUP, Store.dismiss, [id])
            self._clock.after(self._random.randint(50, 400), self._island.apply, dismissal)
        self._settings = self._settings._replace(keep_idle_actors_s=keep_s)
        return super()._new_host(id, version)

    def _plan(self) -> None:
        super()._plan()
        random = self._random
        reader = _Reader(self._island, "q", self._hosts)
        self._callers.append(reader)
        caller = self._callers[0]
        assert isinstance(caller, WorkflowCaller)
        for key in self._keys:
            caller.after(random.randrange(FAULTS_MS // 2), caller.start, "start", key)
            reader.after(random.randrange(100), reader.make, CALL, key)
            for kind in random.choices((QUERY, CALL, MESSAGE), (6, 2, 1), k=random.randint(2, 12)):
                reader.after(random.randrange(FAULTS_MS), reader.make, kind, key)

    def _publish(self, event: Event) -> None:
        """Publish an event, and maybe use an actor just as the store asks about it.

        Random timing rarely hits that moment.
        """
        super()._publish(event)
        mail = MailEvent.parse(event.value).mail if event.key in self._hosts else None
        if mail is None or mail.method or mail.timer_id:
            return
        if self._ledger.happens("use meets a question"):
            reader = self._callers[-1]
            kind = self._random.choice((QUERY, QUERY, CALL, MESSAGE))
            delay_ms = self._random.choice((0, self._island.delay()))
            reader.after(delay_ms, reader.make, kind, mail.key)

    def _issue_order(self, order: str, run: RunRecord) -> None:
        if order == "delete_run" and run.state == FAILED:
            self._island.deleted_by_hand.add(run.number)
        super()._issue_order(order, run)

    def _unblock_run(self, run: RunRecord) -> None:
        """Unblock a run, but leave a failed run to expire if it can."""
        if run.state != FAILED or self._current("keep_failed_runs_s") == inf:
            super()._unblock_run(run)

    def _current(self, name: str) -> Any:
        return self._island.ask(Store.deployment, [name])[name]

    def _check_end(self) -> None:
        island = self._island
        self._inject("new version")  # with both times set, and hosts that report activity
        deadline_ms = self._clock.now + REST_MS
        while True:
            self._clock.run(self._clock.now + TICK_MS)
            self._heal()
            dead = named(ListedLetter, island.ask(Store.dead, 1_000))
            for letter in dead:
                if letter.method == HANDLER:
                    island.change(Store.drop, letter.id)
            left = set(island.ask(Store.keys, "", None, 100)) - {letter.target for letter in dead}
            if not left and not any(letter.method == HANDLER for letter in dead):
                break
            if self._clock.now > deadline_ms:
                raise Violation(LEFT, f"the actors {sorted(left)} do not expire")
        island.check_reads()
        self._deployment = {**self._deployment, "keep_idle_actors_s": inf}
        super()._deploy(self._current("version"), 1)
        self._clock.run(self._clock.now + TICK_MS)
        super()._check_end()
