"""Compares the first page of a run search in a large and a small state file, without Ray.

The runs are inserted directly into a store's tables, and checkpoints write them and their indexes
to a real file. They have no journals, output or actors, which a search does not read. Each search
is timed on a replica that has just opened the file, so its row cache is empty. The file is still in
the operating system's page cache.
"""

import pickle
from pathlib import Path
from random import Random
from statistics import median
from sys import maxsize
from tempfile import TemporaryDirectory
from time import perf_counter
from typing import Any, NamedTuple, cast

from rich.console import Console

from benchmarks.report import Report
from paxos_ray.machines.actors.calls import Store, change_of, query_of
from paxos_ray.machines.actors.schema.attribute_rows import NO_ATTRIBUTES, RunAttributes
from paxos_ray.machines.actors.schema.rows import fields_of, plain_row
from paxos_ray.machines.actors.schema.run_rows import COMPLETED, FAILED, RunRecord, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.actors.turns.hosts import StoredDeployment
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_batch, encode_open, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage.state_file import SqliteStateFile
from paxos_ray.testing.local_log import LocalLog

FEW_RUNS = 10_000
PAGE_RUNS = 100
RARE_RUNS = 125
"""The number of runs with each rare property, spread evenly and independent of the total."""

_GROUP = "agents"
_CACHE_BYTES = 64 << 20
_RUNS_PER_CHECKPOINT = 50_000
_WEEK_MS = 7 * 86_400_000  # the period over which the runs are created

SEARCHES = {
    "state": RunFilter(states=(FAILED,)),
    "rare_tenant": RunFilter(tenant="small"),
    "frequent_tenant": RunFilter(tenant="large"),
    "tag": RunFilter(tags=(("channel", "phone"),)),
    "key": RunFilter(key="sregular"),
    "method": RunFilter(method="audit"),
    "time": RunFilter(since_ms=_WEEK_MS // 7, until_ms=2 * _WEEK_MS // 7),
    "state_tenant_and_time": RunFilter((FAILED,), "large", since_ms=_WEEK_MS // 7),
}
"""Searches that each match at least a full page."""

DISJOINT = RunFilter(tenant="large", method="summarise")
"""The worst case: each condition matches a tenth of the runs, and no run matches both."""


class _Timing(NamedTuple):
    runs: int
    total_s: float
    longest_query_s: float


class _Filled:
    """A state file that contains `count` runs."""

    def __init__(self, path: Path, count: int) -> None:
        self.file = SqliteStateFile(path, create=True, sync=False)
        stored = StoredTables(self.file, _CACHE_BYTES)
        replica = _deployed(stored)
        store: Any = replica._objects.messages.stores[_GROUP]  # noqa: SLF001
        runs, tables = store._runs, store._tables  # noqa: SLF001
        random = Random(count)
        for number in range(1, count + 1):
            run, attributes = _generate_run(random, number, count)
            tables.runs.add((run.key, run.id), tuple(run))
            if attributes != NO_ATTRIBUTES:
                tables.run_attributes.put((run.key, run.id), attributes)
                runs.search.add(run, attributes)
            if number % _RUNS_PER_CHECKPOINT == 0 or number == count:
                checkpoint, head = replica.checkpoint()
                self._head = pickle.dumps(head)
                stored.write(checkpoint, [])
                stored.finish(checkpoint)

    def first_page(self, wanted: RunFilter) -> _Timing:
        """Fetch the first page with the same queries as `Actors.runs`."""
        replica = Replica(stored=StoredTables(self.file, _CACHE_BYTES))
        replica.restore(pickle.loads(self._head))
        before = maxsize
        count = 0
        times_s = []
        while before and count < PAGE_RUNS:
            query = query_of(
                _GROUP, Store.find_runs, plain_row(wanted), before, PAGE_RUNS - count, True
            )
            began = perf_counter()
            found = Found._make(replica.query(*query))
            times_s.append(perf_counter() - began)
            count += len(RunsWithOutput(*fields_of(found.runs)).records)
            before = found.before
        return _Timing(count, sum(times_s), max(times_s))


def _deployed(stored: StoredTables) -> Replica:
    replica = Replica(stored=stored)
    log = LocalLog("citizen")
    replica.apply(log.founding)
    replica.apply(log.append(encode_raise(LEVEL, ("citizen",))))
    replica.apply(log.append(encode_open(_WEEK_MS)))
    deployment = {"class": "Agent", "methods": {}, "max_waiting": 1}
    deploy = change_of(_GROUP, Store.deploy, "id", 0, cast(StoredDeployment, deployment), 1)
    replica.apply(log.append(encode_batch(log.top, 1, 0, [deploy])))
    return replica


def _generate_run(random: Random, number: int, count: int) -> tuple[RunRecord, RunAttributes]:
    """Generate a run. Most runs have their own actor and no attributes."""
    rare = number % (count // RARE_RUNS)
    key = "sregular" if rare == 1 else f"s{random.getrandbits(64):016x}"
    method = "audit" if rare == 2 else "summarise" if number % 10 == 5 else "answer"
    tenant = "small" if rare == 3 else "large" if number % 10 == 0 else ""
    tags = (("channel", "phone"),) if rare == 4 else ()
    state = FAILED if rare == 0 else COMPLETED
    created_ms = _WEEK_MS * number // count
    id = f"{random.getrandbits(128):032x}"
    run = RunRecord(key, id, number, method, bytes(16), created_ms, created_ms, state)
    return run, RunAttributes(tenant, tags=tags)


def measure(console: Console, runs: int, trials: int) -> Report:
    """Compare `runs` runs, rounded up to a multiple of `FEW_RUNS`, with `FEW_RUNS` runs."""
    report = Report()
    runs += -runs % FEW_RUNS
    with TemporaryDirectory() as folder:
        with report.part(console, f"filling files with {FEW_RUNS:,} and {runs:,} runs"):
            few = _Filled(Path(folder, "few"), FEW_RUNS)
            many = _Filled(Path(folder, "many"), runs)
        with report.part(console, "searches"):
            ratios = {}
            for name, wanted in SEARCHES.items():
                pairs = [(many.first_page(wanted), few.first_page(wanted)) for _ in range(trials)]
                assert {each.runs for pair in pairs for each in pair} == {PAGE_RUNS}, name
                ratios[name] = median(large.total_s / small.total_s for large, small in pairs)
                report.details[f"search.{name}_ms"] = 1e3 * median(t.total_s for t, _ in pairs)
            report.details["search.ratios"] = ratios
            report.figures["search.first_page_growth"] = max(ratios.values())
            disjoint = many.first_page(DISJOINT)
            report.details["search.disjoint_s"] = disjoint.total_s
            report.details["search.disjoint_longest_query_ms"] = 1e3 * disjoint.longest_query_s
        few.file.close()
        many.file.close()
    return report
