"""The rows that make the same calls through each interface. See `rows`.

A blocking call is the floor for the other interfaces. A command's floor is the cheapest command.
"""

import json
from collections.abc import Callable
from functools import partial
from typing import Any

from benchmarks.wide.bench import ISLAND, Bench
from benchmarks.wide.features import CARRY, filled_map, finished_runs
from benchmarks.wide.rows import GROWTH, ROWS, Pair, Row, row
from benchmarks.wide.subjects import records

BLOCKING = "a blocking call"
COMMAND = "the cheapest command"

type Feature = Callable[[Bench, Any, Any], tuple[Any, tuple[Any, ...]]]
"""Given an island and a value, returns a method of one of the island's handles, and arguments."""


def _map_get(bench: Bench, island: Any, value: Any) -> tuple[Any, tuple[Any, ...]]:
    values = island.map(bench.new_name())
    values.put("key", value)
    return values.get, ("key",)


_FEATURES: dict[str, Feature] = {
    "map_put": lambda bench, island, value: (island.map(bench.new_name()).put, ("key", value)),
    "map_get": _map_get,
    "actor_call": lambda bench, island, value: (_echo(bench.mirrors, island), (value,)),
    "run": lambda bench, island, value: (_echo(bench.jobs, island), (value,)),
}


def _echo(group: Any, island: Any) -> Any:
    return island.actors(group.name)["a"].echo


def _call(feature: Feature, bench: Bench, island: Any, size: int) -> Callable[[], object]:
    method, arguments = feature(bench, island, records(size))
    return partial(method, *arguments)


def _blocking(feature: Feature, bench: Bench, size: int) -> Pair:
    return _call(feature, bench, bench.island, size), partial(bench.carry, records(size))


def _async(feature: Feature, bench: Bench, size: int) -> Pair:
    method, arguments = feature(bench, bench.island, records(size))

    async def call() -> Any:
        return await method.remote(*arguments)

    return lambda: bench.runner.run(call()), partial(method, *arguments)


def _gateway(feature: Feature, bench: Bench, size: int) -> Pair:
    far, near = bench.through_gateway, bench.island
    return _call(feature, bench, far, size), _call(feature, bench, near, size)


ROWS.update(
    (name + suffix, Row(partial(interface, feature), floor, (100, GROWTH * 100)))
    for name, feature in _FEATURES.items()
    for suffix, interface, floor in (
        ("_blocking", _blocking, CARRY),
        ("_async", _async, BLOCKING),
        ("_gateway", _gateway, BLOCKING),
    )
)


@row(100, BLOCKING)
def actor_call_http(bench: Bench, size: int) -> Pair:
    """Post this many dicts to an actor, which returns them."""
    value = records(size)
    post = partial(bench.http, "POST", "/mirrors/a/echo", json.dumps({"value": value}))
    return post, partial(bench.mirrors["a"].echo, value)


@row(100, BLOCKING)
def run_http(bench: Bench, size: int) -> Pair:
    """Start a run with this many dicts, and wait until it returns them."""
    value = records(size)
    post = partial(bench.http, "POST", "/jobs/a/echo", json.dumps({"value": value}))

    def call() -> None:
        bench.http("GET", json.loads(post())["url"] + "?wait_s=30")

    return call, partial(bench.jobs["a"].echo, value)


@row(10, BLOCKING)
def run_output_http(bench: Bench, size: int) -> Pair:
    """Read this many values of a finished run's output."""
    key = bench.new_name()
    run = bench.jobs[key].chatter.start(size)
    run.result()
    events = partial(bench.http, "GET", f"/jobs/{key}/runs/{run.id}/events")
    return events, lambda: list(run.follow())


def _command(bench: Bench, *words: str) -> Pair:
    cheapest = "map", "ls", ISLAND, filled_map(bench, 1)
    return partial(bench.command, *words), partial(bench.command, *cheapest)


@row(100, COMMAND)
def map_scan_command(bench: Bench, size: int) -> Pair:
    """List this many keys."""
    return _command(bench, "map", "ls", ISLAND, filled_map(bench, size))


@row(100, COMMAND)
def actor_inspect_command(bench: Bench, size: int) -> Pair:
    """Inspect an actor with this many dataclasses."""
    key = bench.new_name()
    bench.shelves[key].fill(size)
    return _command(bench, "actors", "inspect", ISLAND, "shelves", key)


@row(5, COMMAND)
def run_listing_command(bench: Bench, size: int) -> Pair:
    """List this many runs."""
    finished_runs(bench, size)
    return _command(bench, "runs", "ls", ISLAND, "jobs", "--count", str(size))


@row(10, COMMAND)
def run_output_command(bench: Bench, size: int) -> Pair:
    """Print this many values of a finished run's output."""
    key = bench.new_name()
    run = bench.jobs[key].chatter.start(size)
    run.result()
    return _command(bench, "runs", "follow", ISLAND, "jobs", key, run.id)
