"""Benchmarks admission with tenants.

Measures an interactive run during another tenant's backlog, the store's admission time with many
tenants, and limit utilization.
"""

import asyncio
import time
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, cast

import ray
from rich.console import Console

import paxos_ray
from benchmarks import limits
from benchmarks.counters import CITIZENS, local_ray
from benchmarks.report import Report
from paxos_ray import Limit, step
from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.actors.calls import ChangeMethod, Store, change_of, query_of
from paxos_ray.machines.actors.schema.attribute_rows import GivenAttributes
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.limit_rows import Bounds
from paxos_ray.machines.actors.schema.rows import SlotCommit, plain_row
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, RUNNING, RunRow
from paxos_ray.machines.actors.turns.hosts import StoredDeployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import Operation, encode_batch, encode_open, encode_raise
from paxos_ray.machines.replica.replica import Replica

STEPS = 3
STEP_S = 0.2
MODEL = Limit(at_once=50, each_tenant=Limit(at_once=10))
FEW_TENANTS = 10
ADMISSIONS = 300
_FEW_RUNS = 100

_keys = count()


class Agent:
    """The workflow that is measured."""

    @paxos_ray.workflow
    async def answer(self) -> None:
        """Simulate a few model calls."""
        for _ in range(STEPS):
            await step.options(limit="model")(asyncio.sleep, STEP_S)


def measure(console: Console, trials: int, queued: int, tenants: int) -> Report:
    """Benchmark a single replica, then a stored island on a new local Ray instance."""
    report = Report()
    with report.part(console, "the store with many tenants"):
        few = _Store(FEW_TENANTS)
        many = _Store(tenants)
        ratios = [many.admission_ms() / few.admission_ms() for _ in range(trials)]
        report.figures["admission.store_many_over_few"] = ratios
        report.details["admission.store.baseline_ms"] = few.admission_ms()
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as name, local_ray():
        folder = Path(name).resolve()
        island = paxos_ray.launch("admission", CITIZENS, storage=folder / "island", progress=False)
        with report.part(console, "a full limit"):
            jobs = island.actors("jobs", limits.Job, limits={"once": Limit(at_once=limits.AT_ONCE)})
            uses = [limits.use(jobs, folder / f"use {trial}") for trial in range(trials)]
            report.figures["admission.use"] = uses
            island.retire("jobs")
        with report.part(console, "during another tenant's backlog"):
            _beside(report, island.actors("agents", Agent, limits={"model": MODEL}), queued)
    return report


def _interactive_s(agents: Any) -> float:
    began = time.perf_counter()
    agents[f"chat {next(_keys)}"].answer.options(tenant="chat").start().result()
    return time.perf_counter() - began


def _start_backlog(agents: Any, runs: int) -> None:
    """Start the backlog. Runs in a separate process, as another customer's program would."""

    async def start_all() -> None:
        await asyncio.gather(*(method.start_async() for method in others))

    first, *others = (agents[number].answer.options(tenant="batch") for number in range(runs))
    first.start()  # this connects the process
    asyncio.run(start_all())


def _is_starting(agents: Any) -> bool:
    """Return whether some runs have not reached the limit's queue yet.

    Once they all have, only a few can be running.
    """
    runs = agents.status().runs
    return bool(runs.get("queued") or runs.get("running", 0) > _FEW_RUNS)


def _beside(report: Report, agents: Any, queued: int) -> None:
    alone_s = median(_interactive_s(agents) for _ in range(7))
    starting = ray.remote(num_cpus=0)(_start_backlog).remote(agents, queued)
    while not agents.status().runs.get("queued") and not ray.wait([starting], timeout=0.01)[0]:
        pass
    during_s = [_interactive_s(agents)]
    while not ray.wait([starting], timeout=0)[0] or _is_starting(agents):
        during_s.append(_interactive_s(agents))
    ray.get(starting)
    after_s = [_interactive_s(agents) for _ in range(7)]
    report.figures["admission.starting_over_alone"] = max(during_s) / alone_s
    report.figures["admission.queued_over_alone"] = [each / alone_s for each in after_s]
    report.details["admission.starting_s"] = during_s
    report.details["admission.alone_s"] = alone_s
    report.details["admission.still_waiting"] = agents.status().limits["model"].waiting


class _Store:
    """A replica that has reached `max_runs`, with one queued run per tenant."""

    def __init__(self, tenants: int) -> None:
        self._replica = Replica()
        self._calls = 0
        self._commits = count(1)
        self._keys: dict[str, str] = {}  # tenants by key, in admission order
        self._append(encode_raise(LEVEL, ()))
        self._session = self._append(encode_open(1 << 40)).position
        deployment = {"class": "Agent", "methods": {}, "max_waiting": 1 << 30}
        self._change(Store.deploy, "h", 0, cast(StoredDeployment, deployment), 1)
        self._change(Store.join, "h-1", 1, "node", 1)
        self._change(Store.claim_slots, "h-1", [0])
        self._change(Store.set_bounds, (*Bounds(at_once=1), *Bounds(at_once=1)), {}, False)
        self._names = (key for key in map("s{}".format, count()) if slot_of(key) == 0)
        for number in range(tenants + 1):
            self._add(f"tenant {number}")

    def admission_ms(self) -> float:
        """Return the time to apply an entry that finishes a run and admits the next tenant's."""
        times_s = []
        for _ in range(ADMISSIONS):
            key = next(iter(self._keys))
            began = time.perf_counter()
            self._commit(key, COMPLETED)
            times_s.append(time.perf_counter() - began)
            self._add(self._keys.pop(key))
        counts = self._replica.query(*query_of("agents", Store.summary))["runs"]
        assert (counts["running"], counts["queued"]) == (1, len(self._keys) - 1), counts
        return 1e3 * median(times_s)

    def _add(self, tenant: str) -> None:
        key = next(self._names)
        self._change(
            Store.start_run,
            key,
            "id",
            "answer",
            b"",
            b"",
            True,
            attributes=plain_row(GivenAttributes(tenant, 0, ())),
        )
        self._commit(key, RUNNING)
        self._keys[key] = tenant

    def _commit(self, key: str, state: str) -> None:
        row = RunRow(0, key, "id", "", state).plain()
        commit = plain_row(SlotCommit(0, 1, next(self._commits)))
        self._change(Store.commit_turns, "h-1", [commit], runs=[row])

    def _change[**P](
        self, method: ChangeMethod[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        self._apply(change_of("agents", method, *args, **kwargs))

    def _apply(self, operation: Operation) -> None:
        self._calls += 1
        body = encode_batch(self._session, self._calls, self._calls - 1, [operation])
        value_of(self._append(body).replies[0])

    def _append(self, body: bytes) -> Any:
        last = self._replica.applied
        return self._replica.apply(Entry(Position(1, last.entry + 1), last, 0, body))
