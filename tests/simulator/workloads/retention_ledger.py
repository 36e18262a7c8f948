"""Checks for the `retention` workload: automatic deletion and failure handler messages."""

from collections.abc import Callable
from math import inf
from random import Random
from typing import Any, Final, cast

from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.answers import ListedMessage, ListedTimer
from paxos_ray.machines.actors.schema.rows import IDLE, Commit, named
from paxos_ray.machines.actors.schema.run_rows import FAILED, FINAL, RunRecord, RunRow
from paxos_ray.machines.context import Event
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.backlog import ListedLetter
from tests.simulator.workloads.actor_ledger import GROUP, WALL_OFFSET_MS
from tests.simulator.workloads.workflow_ledger import HANDLER, WorkflowIsland, WorkflowLedger
from tests.simulator.world.monitor import Violation

IN_USE: Final = "no actor in use is deleted"
FAILED_KEPT: Final = "failed runs are kept for their time"
REPORTED: Final = "one message for each failure"
"""The names of the checks."""


class RetentionIsland(WorkflowIsland):
    """An island that also checks failed runs after each entry, and idle actor deletions."""

    def __init__(
        self,
        random: Random,
        ledger: WorkflowLedger,
        delay_ms: int,
        publish: Callable[[Event], None],
        note: Callable[[str], None] | None,
    ) -> None:
        self.deleted_by_hand: set[int] = set()
        """The run numbers of manually deleted runs."""
        self._failed: dict[int, RunRecord] = {}  # keyed by number
        self._failures = 0
        self._reports: set[str] = set()  # IDs of handler messages
        self._unhandled: dict[int, set[str]] = {}  # IDs of pending handler messages, by run
        self._keep_failed_ms = inf  # as of before the current entry, like the other fields
        self._existing: set[str] = set()
        self._used_ms: dict[str, int] = {}
        self._expired_until: dict[int, float] = {}  # by state: when the actor's idle period began
        self._reads: list[tuple[int, int]] = []
        super().__init__(random, ledger, delay_ms, publish, note)

    def note_read(self, state: int, made_ms: int) -> None:
        """Record that a query made at `made_ms` returned `state`."""
        self._reads.append((state, made_ms))

    def check_reads(self) -> None:
        """Check that each query kept its actor from expiring."""
        for state, made_ms in self._reads:
            if made_ms > self._expired_until.get(state, inf):
                raise Violation(IN_USE, f"the state {state} was read at {made_ms}, and expired")

    def append(self, body: bytes, operation: Operation | None = None) -> Any:
        """See `ActorIsland.append`."""
        applied = super().append(body, operation)
        if GROUP in self.replica.objects():
            self._check_failures()
        return applied

    def dead_payloads(self, after: int = 0) -> dict[int, bytes]:
        """See `ActorIsland.dead_payloads`. Omits handler messages, which have no job."""
        found = super().dead_payloads(after)
        return {id: payload for id, payload in found.items() if payload.isdigit()}

    def check_commit(self, commit: Commit, accepted: list[int], runs: list[RunRow]) -> None:
        """See `ActorIsland.check_commit`."""
        super().check_commit(commit, accepted, runs)
        for slot, caller, _, numbers, _ in commit.replies:
            for number in numbers if slot in accepted else ():
                if job := self.ledger.numbered.get((caller, slot, number)):
                    self._used_ms[job.key] = max(self._used_ms.get(job.key, 0), job.made_ms)
        for row in commit.states:
            if row.slot in accepted:
                self._used_ms[row.key] = self.clock.now
        before = self._existing
        self._existing = set(self.ask(Store.keys, "", None, 100))
        for order in commit.timers:
            if order.action == IDLE and order.slot in accepted and order.key in before:
                self.ledger.counts["idle actor stays"] += order.key in self._existing
                if order.key not in self._existing:
                    self._check_expiry(order.key)

    def _check_expiry(self, key: str) -> None:
        self.ledger.counts["idle actor is deleted"] += 1
        unused_since = self.clock.now - self._setting_ms("keep_idle_actors_s")
        if self._used_ms[key] > unused_since:
            raise Violation(IN_USE, f"{key} expires, though it was used at {self._used_ms[key]}")
        inspection = self.ask(Store.inspect, key)
        timers = [each for each in named(ListedTimer, inspection["timers"]) if each.name]
        runs = [run for run in self.runs() if run.key == key and run.state not in FINAL]
        dead = [
            each for each in named(ListedLetter, self.ask(Store.dead, 1_000)) if each.target == key
        ]
        if timers or runs or dead:
            raise Violation(IN_USE, f"{key} expires with {[*timers, *runs, *dead]}")
        *earlier, _ = self.ledger.history[key]
        while earlier and (state := earlier.pop()):
            self._expired_until.setdefault(state, unused_since)

    def _check_failures(self) -> None:
        runs = {run.number: run for run in self.runs()}
        for number, run in self._failed.items():
            if number not in runs and number not in self.deleted_by_hand:
                self._check_expired_run(run)
        failed = {number: run for number, run in runs.items() if run.state == FAILED}
        new = [run for number, run in failed.items() if number not in self._failed]
        self._failures += len(new)
        if not (failed or self._failed):
            return
        self._failed = failed
        self._keep_failed_ms = self._setting_ms("keep_failed_runs_s")
        waiting: dict[str, str] = {}  # the actor of each message
        for key in self.ledger.history:
            inspection = self.ask(Store.inspect, key)
            messages = named(ListedMessage, inspection["messages"])
            for id, message in zip(inspection["ids"], messages, strict=True):
                if message.method == HANDLER:
                    waiting[id] = key
        for run in new:
            ids = {id for id, key in waiting.items() if key == run.key}
            self._unhandled[run.number] = ids - self._reports
        self._unhandled = {n: ids for n, ids in self._unhandled.items() if ids <= waiting.keys()}
        self._reports.update(waiting)
        counted = self.ask(Store.summary).get("failures", 0)
        if not self._failures == counted == len(self._reports):
            detail = f"{self._failures} failures, {counted} counted, {len(self._reports)} messages"
            raise Violation(REPORTED, detail)

    def _check_expired_run(self, run: RunRecord) -> None:
        self.ledger.counts["failed run expires"] += 1
        self.steps.release(run.key, run.id)
        age_ms = WALL_OFFSET_MS + self.clock.now - run.changed_ms
        if age_ms < self._keep_failed_ms or run.number in self._unhandled:
            raise Violation(FAILED_KEPT, f"{run} expires after {age_ms} ms, or before its handler")

    def _setting_ms(self, name: str) -> float:
        """Return a retention time. A shorter one applies only once its deployment succeeds."""
        keep_s = max(cast(float, each[name]) for each in self.ask(Store.deployments, [name]))
        return 1000 * keep_s - 1  # the store rounds down
