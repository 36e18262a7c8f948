"""Benchmarks durable actors against a plain Ray actor or another baseline in the same run."""

import os
import pickle
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import count, cycle
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

import ray
from rich.console import Console

import paxos_ray
from benchmarks.actor_bytes import measure_bytes
from benchmarks.bare_chain import Plain
from benchmarks.counters import (
    CITIZENS,
    coordinator_pid,
    leader_pid,
    local_ray,
    p50_ms,
    processor_s,
    rate,
)
from benchmarks.peers.system import each_ms
from benchmarks.report import Report
from paxos_ray.machines.actors.schema.keys import SLOTS, encode_key, slot_of

PIPELINED = 20_000
PLAIN_PIPELINED = 1_500
HOPS = 200
COMPUTE_S = 0.005
FEW = 10_000
"""The size of the small group that the large group is compared with."""

HOT = 250
"""The number of actors that are called round-robin and therefore stay in memory."""

CHEAP = 3
"""The trial multiplier for single calls, which are the noisiest and fastest to measure."""

_APPENDED = 10_000  # items per call when filling a history
_STRIDE = 7_919  # a prime, which spreads consecutive numbers over all keys


class History:
    """An actor with a collection."""

    def __init__(self) -> None:
        self.lines = paxos_ray.DurableList[bytes]()

    def append(self, count: int = 1) -> None:
        """Append 200-byte items."""
        self.lines.extend(os.urandom(200) for _ in range(count))

    @paxos_ray.query
    def latest(self) -> list[bytes]:
        """Return the last ten items."""
        return self.lines[-10:]


def tally_class(version: int) -> type[object]:
    """Return the actor class, whose code differs for each version."""

    class Tally:
        def __init__(self) -> None:
            self.total = 0

        def increment(self, by: int) -> int:
            self.total += by
            return self.total

        def hop(self, left: int) -> None:
            context = paxos_ray.context()
            if left:
                context.actors[left % 50].hop.send(left - 1)
            else:
                context.island.queue("arrived").offer.send(None)

        def compute(self, seconds: float) -> None:
            until = time.thread_time() + seconds
            while time.thread_time() < until:
                pass

        def version(self) -> int:
            return version

    return Tally


def measure(console: Console, trials: int, kills: int, many: int) -> Report:
    """Run the benchmark on a new local Ray instance."""
    report = Report()
    part = partial(report.part, console)
    with TemporaryDirectory(dir=".", ignore_cleanup_errors=True) as directory, local_ray():
        remote: Any = ray.remote(num_cpus=0)
        plain = remote(Plain).remote()
        storage = Path(directory).resolve()
        with part("on a stored island"), launched("stored", storage=storage) as island:
            actor = island.actors("tallies", tally_class(0))[0]
            calls = {"stored_call": lambda: p50_ms(lambda: actor.increment(1))}
            compare(report, CHEAP * trials, lambda: plain_ms(plain), "over_plain", calls)
        with launched("actors") as island:
            actors = island.actors("tallies", tally_class(0))
            with part("calls and messages"):
                _calls(report, trials, island, actors, plain)
            with part("killing, scaling and replacing hosts"):
                report.figures["actors.host_killed_ms"] = [
                    failover_ms(actors) for _ in range(kills)
                ]
                _changes(report, trials, island, actors)
            with part(f"{many:,} actors"):
                _sizes(report, trials, island, many)
        with part("large states"):
            measure_bytes(report, trials)
        with part(f"a history of {many:,} items"), launched("histories") as island:
            _histories(report, trials, island, plain, many)
    return report


@contextmanager
def launched(name: str, **options: Any) -> Iterator[paxos_ray.Island]:
    """Launch an island and shut it down on exit."""
    island = paxos_ray.launch(name, CITIZENS, progress=False, **options)
    try:
        yield island
    finally:
        island.shutdown()


def compare(
    report: Report,
    trials: int,
    baseline: Callable[[], float],
    suffix: str,
    cases: Mapping[str, Callable[[], float]],
    prefix: str = "actors",
) -> None:
    """Measure each case between two baseline measurements, after one warm-up trial."""
    ratios, values = defaultdict(list), defaultdict(list)
    before = baseline()
    for _ in range(trials + 1):
        measured = {name: case() for name, case in cases.items()}
        after = baseline()
        for name, value in measured.items():
            ratios[name].append(2 * value / (before + after))
            values[name].append(value)
            values[f"{name}.baseline"].append((before + after) / 2)
        before = after
    report.figures.update({f"{prefix}.{name}_{suffix}": each[1:] for name, each in ratios.items()})
    report.details.update({f"{prefix}.{name}": median(each[1:]) for name, each in values.items()})


def plain_ms(plain: Any) -> float:
    """Return the median latency of a plain Ray actor call."""
    return p50_ms(lambda: ray.get(plain.increment.remote(1)))


def _pipeline(methods: Iterable[Any], argument: object = 1) -> None:
    for response in [method.remote(argument) for method in methods]:
        response.result()


def _calls(report: Report, trials: int, island: paxos_ray.Island, actors: Any, plain: Any) -> None:
    def hop_ms() -> float:
        began = time.perf_counter()
        actors[0].hop.send(HOPS)
        with island.queue("arrived").taking():
            return 1e3 * (time.perf_counter() - began) / HOPS

    def per_s(keys: int) -> float:
        return rate(lambda n: _pipeline(actors[i % keys].increment for i in range(n)), PIPELINED)

    def call_plain(calls: int) -> None:
        ray.get([plain.increment.remote(1) for _ in range(calls)])

    def plain_per_s() -> float:
        return rate(call_plain, PLAIN_PIPELINED)

    latencies = {"call": lambda: p50_ms(lambda: actors[0].increment(1)), "message": hop_ms}
    compare(report, CHEAP * trials, lambda: plain_ms(plain), "over_plain", latencies)
    rates = {"many_pipelined": lambda: per_s(1_000), "one_pipelined": lambda: per_s(1)}
    compare(report, trials, plain_per_s, "over_plain", rates)
    with _processor_us(report, "many_pipelined", island, actors, trials * PIPELINED):
        for _ in range(trials):
            _pipeline(actors[i % 1_000].increment for i in range(PIPELINED))

    def computing_per_s(group: Any) -> float:
        return rate(lambda n: _pipeline((group[i].compute for i in range(n)), COMPUTE_S), 256)

    alone = island.actors("alone", tally_class(0), hosts=1)
    two = {"two_hosts": lambda: computing_per_s(actors)}
    compare(report, trials, lambda: computing_per_s(alone), "over_one", two)
    island.retire("alone")


@contextmanager
def _processor_us(
    report: Report, name: str, island: paxos_ray.Island, actors: Any, calls: int
) -> Iterator[None]:
    """Report the CPU time per call for each kind of process."""
    pids = {
        "leader": [leader_pid(island)],
        "coordinator": [coordinator_pid(island)],
        "hosts": [host.pid for host in actors.status().hosts],
        "caller": [os.getpid()],
    }
    before = {kind: processor_s(each) for kind, each in pids.items()}
    yield
    report.details[f"actors.{name}_processor_us"] = {
        kind: 1e6 * (processor_s(each) - before[kind]) / calls for kind, each in pids.items()
    }


def _keys_of_all_slots() -> list[int]:
    keys: dict[int, int] = {}
    for key in count():
        keys.setdefault(slot_of(encode_key(key)), key)
        if len(keys) == SLOTS:
            break
    return list(keys.values())


def failover_ms(actors: Any) -> float:
    """Kill one of two hosts and return the time until an actor in every slot responds."""
    actors.scale(2)
    methods = [actors[key].increment for key in _keys_of_all_slots()]
    for _ in range(3):
        _pipeline(methods)
        time.sleep(0.3)
    os.kill(actors.status().hosts[0].pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
    killed = time.perf_counter()
    _pipeline(methods)
    return 1e3 * (time.perf_counter() - killed)


def _changes(report: Report, trials: int, island: paxos_ray.Island, actors: Any) -> None:
    scaling, replacing = [], []
    for trial in range(trials):
        actors.scale(2)
        scaling.append(_longest_wait_ms(actors, lambda: actors.scale(4)))
        actors.scale(2)
        new_code = tally_class(trial + 1)
        replacing.append(_longest_wait_ms(actors, partial(island.actors, "tallies", new_code)))
    report.figures["actors.scaling_wait_ms"] = scaling
    report.figures["actors.new_code_wait_ms"] = replacing


def _longest_wait_ms(actors: Any, change: Callable[[], object]) -> float:
    """Return the longest time it takes to call an actor in every slot during `change`."""
    methods, longest_s = [actors[key].increment for key in _keys_of_all_slots()], 0.0
    _pipeline(methods)
    changing = threading.Thread(target=change)
    changing.start()
    while changing.is_alive():
        began = time.perf_counter()
        _pipeline(methods)
        longest_s = max(longest_s, time.perf_counter() - began)
        time.sleep(0.02)
    return 1e3 * longest_s


def _sizes(report: Report, trials: int, island: paxos_ray.Island, many: int) -> None:
    """Compare call latency in a large and a small group, for cached and uncached actors."""
    island.retire("tallies")
    groups = {
        size: island.actors(f"{size} tallies", tally_class(0), cache_bytes=4 << 20)
        for size in (FEW, many)
    }

    def fill(size: int, keys: range) -> None:
        for first in keys[::PIPELINED]:
            last = min(first + PIPELINED, keys.stop)
            _pipeline(groups[size][key].increment for key in range(first, last))

    fill(FEW, range(FEW))
    fill(many, range(many // 5))  # also fills the citizens' buffers
    before = _citizen_bytes(island)
    # Pipelined calls to one actor share a state write. Here, each call needs its own.
    with _processor_us(report, "new_actor", island, groups[many], many - many // 5):
        fill(many, range(many // 5, many))
    grown = (_citizen_bytes(island) - before) / (many - many // 5)
    state_bytes = len(pickle.dumps({"total": 1}, 5))
    report.figures["actors.idle_bytes"] = grown - state_bytes

    def call_ms(size: int, keys: Iterator[int]) -> Callable[[], float]:
        return lambda: p50_ms(lambda: groups[size][next(keys) * _STRIDE % size].increment(1))

    for size, group in groups.items():
        _pipeline(group[key * _STRIDE % size].increment for key in range(HOT))
    for name, keys in (("hot", lambda: cycle(range(HOT))), ("cold", lambda: count(HOT))):
        large = {f"{name}_call_among_many": call_ms(many, keys())}
        compare(report, trials, call_ms(FEW, keys()), "over_few", large)


def _histories(
    report: Report, trials: int, island: paxos_ray.Island, plain: Any, many: int
) -> None:
    histories = island.actors("histories", History)
    for key, items in (("tiny", 100), ("short", 5_000), ("long", many)):
        for first in range(0, items, _APPENDED):
            histories[key].append(min(_APPENDED, items - first))
    appends: dict[str, Callable[[], float]] = {
        f"append_{key}": partial(p50_ms, histories[key].append) for key in ("short", "long")
    }
    compare(report, CHEAP * trials, lambda: plain_ms(plain), "over_plain", appends)

    histories.scale(1)  # so that one kill unloads both actors
    reads_ms: dict[str, list[float]] = {"long": [], "tiny": []}
    for trial in range(2 * trials):
        (host,) = histories.status().hosts
        assert host.pid is not None
        os.kill(host.pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
        # Exclude the time a new host takes to claim the slots, which would hide the difference.
        _pipeline(histories[key].append for key in _keys_of_all_slots())
        histories["short"].latest()
        for key in sorted(reads_ms, reverse=trial % 2 == 1):
            reads_ms[key] += each_ms(histories[key].latest, 1)
    pairs = zip(reads_ms["long"], reads_ms["tiny"], strict=True)
    report.figures["actors.first_read_long_over_tiny"] = [long / tiny for long, tiny in pairs]
    report.details["actors.first_read_ms"] = {key: median(each) for key, each in reads_ms.items()}


def _citizen_bytes(island: paxos_ray.Island) -> float:
    """Return the citizens' median resident memory."""
    pids = [citizen.pid for citizen in island.status().citizens]
    pages = [int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids]
    return median(pages) * os.sysconf("SC_PAGE_SIZE")
