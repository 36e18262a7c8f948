"""The rows for features that a program uses through blocking calls. See `rows`."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import paxos_ray
from benchmarks.wide.bench import Bench
from benchmarks.wide.rows import Pair, row
from benchmarks.wide.subjects import Item, ReplicatedMirror, items, records

CARRY = "a write + pickling"
CONCURRENT = "a write per coroutine"
PIPELINE = "pipelined writes"
REPEAT = "sequential writes"


def filled_map(bench: Bench, size: int) -> str:
    """Return the name of a new map with this many keys."""
    name = bench.new_name()
    put = bench.island.map(name).put
    paxos_ray.gather(*(put.remote(str(number), number) for number in range(size))).result()
    return name


def finished_runs(bench: Bench, size: int) -> str:
    """Return the key of a new job with this many finished runs."""
    key = bench.new_name()
    paxos_ray.gather(*(bench.jobs[key].echo.remote([]) for _ in range(size))).result()
    return key


# -- standard objects and replicated classes ------------------------------------------------------


@row(100, CARRY)
def typed_map(bench: Bench, size: int) -> Pair:
    """Put this many dataclasses under one key."""
    values, value = bench.island.map("typed", of=list[Item]), items(size)
    return partial(values.put, "key", value), partial(bench.carry, value)


@row(100, CARRY)
def map_scan(bench: Bench, size: int) -> Pair:
    """Read this many keys."""
    scan = bench.island.map(filled_map(bench, size)).scan
    return lambda: list(scan()), partial(bench.carry, list(scan()))


@row(10, PIPELINE)
def map_transaction(bench: Bench, size: int) -> Pair:
    """Put this many keys atomically."""
    values, calls = bench.island.map(bench.new_name()), [("put", str(n), n) for n in range(size)]
    return partial(values.transaction, [], calls), partial(bench.pipeline, size)


@row(10, PIPELINE)
def map_watch(bench: Bench, size: int) -> Pair:
    """Make this many changes, and receive their events."""
    values = bench.island.map(bench.new_name())

    def watch() -> None:
        with values.watch() as events:
            for number in range(size):
                values.put.remote("key", number)
            for _ in range(size):
                next(events)

    return watch, partial(bench.pipeline, size)


@row(100, CARRY)
def set_members(bench: Bench, size: int) -> Pair:
    """Read a set with this many members."""
    members, values = bench.island.set(bench.new_name()), [str(number) for number in range(size)]
    members.add_many(values)
    return members.members, partial(bench.carry, values)


@row(1, REPEAT)
def queue_items(bench: Bench, size: int) -> Pair:
    """Put this many items, and then take and acknowledge each."""
    queue = bench.island.queue(bench.new_name())

    def work() -> None:
        queue.put_many(list(range(size)))
        for _ in range(size):
            with queue.taking():
                pass

    return work, partial(bench.repeat, 1 + 2 * size)


@row(1, REPEAT)
def lock(bench: Bench, size: int) -> Pair:
    """Acquire and release a lock this many times."""
    till = bench.island.lock("till")

    def work() -> None:
        for _ in range(size):
            till.release(till.acquire())

    return work, partial(bench.repeat, 2 * size)


def _contend(bench: Bench, size: int, work: Callable[[], Awaitable[object]]) -> Callable[[], None]:
    """Return a call that runs this many copies of `work` concurrently."""

    async def run() -> None:
        await asyncio.gather(*(work() for _ in range(size)))

    return lambda: bench.runner.run(run())


@row(1, REPEAT)
def semaphore_waiters(bench: Bench, size: int) -> Pair:
    """Let this many coroutines take turns with two permits."""
    permits = bench.island.semaphore(bench.new_name(), 2)

    async def work() -> None:
        async with permits.held():
            pass

    return _contend(bench, size, work), partial(bench.repeat, 2 * size)


@row(1, REPEAT)
def election_candidates(bench: Bench, size: int) -> Pair:
    """Let this many coroutines campaign at once, and resign as soon as they lead."""
    election = bench.island.election(bench.new_name())

    async def work() -> None:
        async with election.leading("candidate"):
            pass

    return _contend(bench, size, work), partial(bench.repeat, 2 * size)


@row(3, CONCURRENT)
def barrier_parties(bench: Bench, size: int) -> Pair:
    """Let this many coroutines meet."""
    wait = partial(bench.island.barrier(bench.new_name()).wait_async, size)
    return _contend(bench, size, wait), _contend(bench, size, bench.write)


def _loose_limiter(bench: Bench) -> Any:
    """Return a new rate limiter that makes nobody wait, and remembers each grant."""
    return bench.island.rate_limiter(bench.new_name(), 10**9, period_s=3_600)


@row(1, REPEAT)
def rate_limiter(bench: Bench, size: int) -> Pair:
    """Get this many grants, one after another."""
    acquire = _loose_limiter(bench).acquire
    return lambda: [acquire() for _ in range(size)], partial(bench.repeat, size)


@row(3, CONCURRENT)
def rate_limiter_keys(bench: Bench, size: int) -> Pair:
    """Get a grant for each of this many new keys concurrently."""
    acquire = _loose_limiter(bench).acquire_async
    calls = _contend(bench, size, lambda: acquire(key=bench.new_name()))
    return calls, _contend(bench, size, bench.write)


@row(100, CARRY)
def class_call(bench: Bench, size: int) -> Pair:
    """Pass this many dicts to a replicated object, which returns them."""
    mirror, value = bench.island.deploy(bench.new_name(), ReplicatedMirror), records(size)
    return partial(mirror.echo, value), partial(bench.carry, value)


# -- durable actors -------------------------------------------------------------------------------


@row(300, CARRY)
def actor_write(bench: Bench, size: int) -> Pair:
    """Replace an actor's state with this many dataclasses."""
    return partial(bench.new_shelf().fill, size), lambda: bench.carry(items(size))


@row(100, CARRY)
def actor_inspect(bench: Bench, size: int) -> Pair:
    """Inspect an actor with this many dataclasses."""
    key = bench.new_name()
    bench.shelves[key].fill(size)
    return partial(bench.shelves.inspect, key), partial(bench.carry, items(size))


@row(10, CARRY)
def actor_timers(bench: Bench, size: int) -> Pair:
    """Set this many timers in one turn."""
    postpone = bench.ledgers[bench.new_name()].postpone
    return partial(postpone, size), partial(bench.carry, records(size))


@row(100, CARRY)
def collection_write(bench: Bench, size: int) -> Pair:
    """Replace a collection with this many dataclasses."""
    return partial(bench.ledgers[bench.new_name()].replace, size), lambda: bench.carry(items(size))


@row(100, CARRY)
def collection_read(bench: Bench, size: int) -> Pair:
    """Read a collection of this many dataclasses in a query."""
    ledger = bench.ledgers[bench.new_name()]
    ledger.replace(size)
    return ledger.total, partial(bench.carry, items(size))


# -- workflows ------------------------------------------------------------------------------------


@row(100, CARRY)
def step_result(bench: Bench, size: int) -> Pair:
    """Run a step that returns this many dataclasses."""
    return lambda: bench.new_job().collect(size), lambda: bench.carry(items(size))


@row(2, REPEAT)
def sequential_steps(bench: Bench, size: int) -> Pair:
    """Run this many steps, one after another."""
    return lambda: bench.new_job().chain(size), partial(bench.repeat, 2 + size)


@row(10, PIPELINE)
def concurrent_steps(bench: Bench, size: int) -> Pair:
    """Run this many steps concurrently."""
    return lambda: bench.new_job().fan_out(size), partial(bench.pipeline, size)


@row(10, PIPELINE)
def run_signals(bench: Bench, size: int) -> Pair:
    """Send this many signals to a run, without waiting in between."""

    async def work() -> Any:
        run = await bench.new_job().listen.start_async(size)
        await asyncio.gather(*(run.signal_async("ping") for _ in range(size)))
        return await run

    return lambda: bench.runner.run(work()), partial(bench.pipeline, size)


@row(10, PIPELINE)
def run_output(bench: Bench, size: int) -> Pair:
    """Emit this many values, and follow them."""
    return lambda: list(bench.new_job().chatter.start(size).follow()), partial(bench.pipeline, size)


@row(10, CARRY)
def run_history(bench: Bench, size: int) -> Pair:
    """List this many steps of a run."""
    run = bench.new_job().fan_out.start(size)
    run.result()
    return run.steps, partial(bench.carry, run.steps())


@row(5, CARRY)
def run_listing(bench: Bench, size: int) -> Pair:
    """List this many runs."""
    runs = partial(bench.jobs.runs, key=finished_runs(bench, size), limit=size)
    return runs, partial(bench.carry, runs())
