"""Draws bursts of work for a stored island on Ray: sizes up to each limit, fan-outs, nested calls,
failing and hanging methods, and changes of the hosts meanwhile.

Each call must end with its result or its typed error, memory must stay bounded, the island must
work afterwards, and it must not be `healthy` while work is stalled.

    python -m tests.hosting.bursts FIRST_SEED COUNT
    python -m tests.hosting.bursts BURST…            # each alone, at its full size
"""

import asyncio
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
import ray

import paxos_ray
from paxos_ray import context, query
from paxos_ray.durable.activity import STALL_S
from paxos_ray.retry import Deadline

LIMIT_S = 240
MIB = 1 << 20
HOST_BYTES, CITIZEN_BYTES = 1_024 * MIB, 2_048 * MIB
NOTICE_S = STALL_S + 10
"""A stall of this length must show in the health."""


class Worker:
    def count(self, name):
        context().island.counter(name).increment.send()
        context().delete()

    def at(self, when, method, *args):
        context().at(when, method, *args)

    def descend(self, name, depth):
        if depth:
            context().actors[f"{context().key}/"].descend(name, depth - 1)
            context().delete()
        else:
            self.count(name)

    def spread(self, name, count):
        for key in range(count):
            context().actors[f"{name}/{key}"].count.send(name)

    def echo(self, data):
        return data

    def grow(self, size):
        self.data = bytes(size)

    @query
    def read(self, size):
        return bytes(size)

    def fail(self, size):
        raise KeyError("with data", bytes(size))

    def block(self, until=None):
        time.sleep(3_600 if until is None else max(until - time.time(), 0))
        context().delete()

    async def sleep(self, until=None):
        await asyncio.sleep(3_600 if until is None else until - time.time())
        context().delete()

    async def spawn(self):
        return await (await asyncio.create_subprocess_exec("true")).wait()

    def step(self, name, left, time_s):
        context().island.counter(f"{name} runs").increment()  # a call, so each run counts
        time.sleep(time_s)
        self.count(name)
        if left > 1:
            context().actors[context().key].step.send(name, left - 1, time_s)


def deploy(island, **options):
    return island.actors("workers", Worker, state_bytes=8 * MIB, cache_bytes=64 * MIB, **options)


def until(condition):
    deadline = Deadline(LIMIT_S)
    while not condition():
        assert not deadline.expired, "waited in vain"
        time.sleep(0.1)


def results(responses):
    """Makes all calls, and keeps no result."""
    responses = list(responses)[::-1]
    while responses:
        yield responses.pop().result(LIMIT_S)


class Burst:
    """One burst, at this `share` of its full size. Its public methods are the kinds."""

    def __init__(self, island, name, share):
        self.island, self.workers = island, island.actors("workers")
        self.name, self.share, self.random = name, share, Random(name)

    def _part(self, full):
        return max(1, round(full * self.share))

    def _actors(self, full):
        return [self.workers[f"{self.name}/{key}"] for key in range(self._part(full))]

    def _await_count(self, count):
        counter = self.island.counter(self.name)
        until(lambda: counter.value(timeout_s=LIMIT_S) >= count)
        assert counter.value() == count

    def _timers(self, full, depth):
        actors, when = self._actors(full), datetime.now(UTC) + timedelta(seconds=3 * self.share)
        list(results(actor.at.remote(when, "descend", self.name, depth) for actor in actors))
        self._await_count(len(actors))

    def timers(self):
        self._timers(10_000, 1)

    def deep_calls(self):
        self._timers(3_000, 6)

    def fan_out(self):
        self.workers[self.name].spread(self.name, self._part(7_000), timeout_s=LIMIT_S)
        self._await_count(self._part(7_000))

    def large_write(self):
        values, size = self.island.map("values"), self._part(64 * MIB - 1_000)
        values.put(self.name, "x" * size, timeout_s=LIMIT_S)
        assert len(values.get(self.name, timeout_s=LIMIT_S)) == size
        values.delete(self.name, timeout_s=LIMIT_S)

    def large_queries(self):
        calls = (actor.read.remote(MIB) for actor in self._actors(30) * 20)
        assert set(map(len, results(calls))) == {MIB}

    def large_calls(self):
        data = bytes(4 * MIB - 1_000)
        assert all(got == data for got in results(a.echo.remote(data) for a in self._actors(20)))

    def large_states(self):
        actors = self._actors(12)
        list(results(actor.grow.remote(8 * MIB - 1_000) for actor in actors))
        with pytest.raises(paxos_ray.TooLarge):
            actors[0].grow(8 * MIB, timeout_s=LIMIT_S)
        list(results(actor.count.remote(self.name) for actor in actors))

    def failures(self):
        for size in (0, self._part(20 * MIB)):
            with pytest.raises((KeyError, paxos_ray.OperationFailed), match="with data"):
                self.workers[self.name].fail(size, timeout_s=LIMIT_S)

    def sleepers(self):
        for method in ("sleep", "block"):
            end = time.time() + 3 * self.share
            list(results(getattr(actor, method).remote(end) for actor in self._actors(1_800)))

    def subprocesses(self):
        assert set(results(actor.spawn.remote() for actor in self._actors(400))) == {0}

    def hanging(self):
        actor = self.workers[self.name]
        hung = getattr(actor, self.random.choice(("block", "sleep"))).remote()
        behind = actor.echo.remote(1)
        if self.share == 1:
            time.sleep(NOTICE_S)
            assert self.island.status().health != "healthy"
        until(lambda: self.workers.cancel(self.name, timeout_s=LIMIT_S))
        with pytest.raises(paxos_ray.TurnCancelled):
            hung.result(LIMIT_S)
        assert behind.result(LIMIT_S) == 1

    def deployment(self):
        actors, steps = self._actors(300), 5
        for actor in actors:
            actor.step.send(self.name, steps, self.random.uniform(3, 5) * max(self.share, 0.1))
        began = time.monotonic()
        deploy(self.island, attempts=self.random.randrange(10, 10**9))
        print(f"  deployed in {time.monotonic() - began:.1f} s")  # noqa: T201
        self._await_count(len(actors) * steps)
        assert self.island.counter(f"{self.name} runs").value() == len(actors) * steps


KINDS = [name for name in vars(Burst) if not name.startswith("_")]


def peak_bytes(processes):
    """The most memory that any of these has had; 0 where the system does not tell."""
    peaks = [0]
    for process in processes:
        with suppress(OSError):
            status = Path(f"/proc/{process.pid}/status").read_text()
            peaks += [1_024 * int(kib) for kib in re.findall(r"VmHWM:\s*(\d+)", status)]
    return max(peaks)


def run(island, name, shares):
    """Run bursts together, by kind. Returns the peaks of the memory of hosts and of citizens."""
    workers, probes, hosts = island.actors("workers"), island.counter("probes"), 0
    with ThreadPoolExecutor(len(shares)) as pool:
        bursts = [
            pool.submit(getattr(Burst(island, f"{name} {kind}", share), kind))
            for kind, share in shares.items()
        ]
        while wait(bursts, 0.5).not_done:
            for probe in (probes.increment.remote(), workers["probe"].echo.remote(1)):
                with suppress(paxos_ray.TimedOut):
                    probe.result(NOTICE_S)
                assert probe.done() or island.status().health != "healthy" or probe.done()
            hosts = max(hosts, peak_bytes(workers.status().hosts))
    for burst in bursts:
        burst.result()
    until(lambda: island.status().health == "healthy" and not workers.waiting())
    assert workers["probe"].echo(name, timeout_s=LIMIT_S) == name and not workers.dead()
    hosts = max(hosts, peak_bytes(workers.status().hosts))
    citizens = peak_bytes(island.status().citizens)
    assert hosts < HOST_BYTES and citizens < CITIZEN_BYTES, (hosts, citizens)
    return hosts, citizens


def draw(seed):
    """Three kinds, each with its share of the full size."""
    random = Random(seed)
    return {kind: random.choices((0.02, 0.2, 1), (5, 4, 1))[0] for kind in random.sample(KINDS, 3)}


def main():
    """Run seeds or kinds on one island, until one fails."""
    if sys.argv[1].isdigit():
        first, count = map(int, sys.argv[1:])
        plans = {f"seed {seed}": draw(seed) for seed in range(first, first + count)}
    else:
        plans = {kind: {kind: 1} for kind in sys.argv[1:]}
    ray.init(address="local", num_cpus=2, include_dashboard=False)
    with TemporaryDirectory() as folder:
        island = paxos_ray.launch("bursts", 3, storage=folder)
        deploy(island)
        for name, shares in plans.items():
            began = time.monotonic()
            hosts, citizens = run(island, name, shares)
            print(  # noqa: T201
                f"{name}: {shares} in {time.monotonic() - began:.1f} s; a host had {hosts // MIB} "
                f"MiB, a citizen {citizens // MIB}; government {island.government().number}"
            )
        island.shutdown()


if __name__ == "__main__":
    main()
