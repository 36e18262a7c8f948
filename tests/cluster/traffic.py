"""A load of counters, durable actors and workflows that checks every result and times every call.

These functions run in a client on one of the machines, through `Client.call`.
"""

import threading
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import ray

import paxos_ray
from paxos_ray.machines.actors.schema.keys import SLOTS, encode_key, slot_of
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.transport.ray_internals import actor_id
from tests.support.soon import until

GROUP = "accounts"
SLOT_STRIDE = 23
"""The distance between the slots of the actors that are called, so that every host has some."""

TIMEOUT_S = 180.0
"""Long enough to outlast Ray's health checks, so that a benchmark can measure such a wait."""

_PAUSE_S = 0.1


def one() -> int:
    return 1


class Account:
    def __init__(self) -> None:
        self.total = 0

    def add(self) -> int:
        self.total += 1
        return self.total

    @paxos_ray.workflow
    async def deposit(self) -> int:
        self.total += await paxos_ray.step(one)
        return self.total


class Tally(NamedTuple):
    """The number of acknowledged calls to one counter or actor."""

    kind: str
    key: str
    total: int = 0


class _Caller:
    """Repeats a call whose result must grow by one, so that none is lost or repeated."""

    def __init__(self, tally: Tally, call: Callable[[str], int]) -> None:
        self.kind, self.key, self.total = tally
        self.times: list[tuple[float, float]] = []  # each call's start and end
        self._call = call

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(_PAUSE_S):
            began = time.monotonic()
            result = self._call(self.key)
            assert result == self.total + 1, (self.kind, result, self.total)
            self.total = result
            self.times.append((began, time.monotonic()))


def _key_in(slot: int) -> str:
    """Return an unused key that belongs to this slot."""
    keys = iter(lambda: uuid.uuid4().hex, None)
    return next(key for key in keys if slot_of(encode_key(key)) == slot)


class _Traffic:
    def __init__(self, name: str, tallies: list[Tally]) -> None:
        island = paxos_ray.attach(name)
        with_actors = any(tally.kind != "counters" for tally in tallies)
        accounts: Any = island.actors(GROUP) if with_actors else None
        calls: dict[str, Callable[[str], int]] = {
            "counters": lambda key: island.counter(key).increment(1, timeout_s=TIMEOUT_S),
            "actors": lambda key: accounts[key].add(timeout_s=TIMEOUT_S),
            "workflows": lambda key: accounts[key].deposit.start().result(TIMEOUT_S),
        }
        self.callers = [_Caller(tally, calls[tally.kind]) for tally in tallies]
        self.stop = threading.Event()
        pool = ThreadPoolExecutor(len(self.callers))
        self.threads = [pool.submit(caller.run, self.stop) for caller in self.callers]
        pool.shutdown(wait=False)


_running: dict[str, _Traffic] = {}


def deploy(name: str, hosts: int, **options: Any) -> None:
    """Deploy the actors that the load calls."""
    paxos_ray.attach(name).actors(GROUP, Account, hosts=hosts, progress=False, **options)


def begin(name: str, with_actors: bool = True) -> None:
    """Start the load, and wait until every caller has a result."""
    tallies = [Tally("counters", uuid.uuid4().hex)]
    for slot in range(0, SLOTS, SLOT_STRIDE) if with_actors else ():
        tallies += [Tally("actors", _key_in(slot)), Tally("workflows", _key_in(slot))]
    resume(name, tallies)


def resume(name: str, tallies: list[Tally]) -> None:
    """Continue a load from what `end` returned, and wait until every caller has a result."""
    _running[name] = _Traffic(name, tallies)
    pauses_s(name, time.monotonic())


def pauses_s(name: str, since: float) -> dict[str, float]:
    """Wait until every caller has completed a call that began after the monotonic time `since`.

    Returns the longest wait since then for each kind of call.
    """
    traffic, deadline = _running[name], time.monotonic() + TIMEOUT_S
    while not all(caller.times and caller.times[-1][0] > since for caller in traffic.callers):
        assert time.monotonic() < deadline, "the load did not resume"
        for thread in traffic.threads:
            if thread.done():
                thread.result()
        time.sleep(_PAUSE_S)
    pauses: dict[str, float] = {}
    for caller in traffic.callers:
        longest_s = max(end - max(start, since) for start, end in caller.times.copy())
        pauses[caller.kind] = max(longest_s, pauses.get(caller.kind, 0.0))
    return pauses


def end(name: str) -> list[Tally]:
    """Stop the load and return its tallies, or raise the error of any caller."""
    traffic = _running.pop(name)
    traffic.stop.set()
    for thread in traffic.threads:
        thread.result()
    return [Tally(caller.kind, caller.key, caller.total) for caller in traffic.callers]


def hosts(name: str) -> dict[str, int]:
    """Wait until all hosts are serving, and return each host's machine."""
    accounts = paxos_ray.attach(name).actors(GROUP)
    status = until(lambda: (seen := accounts.status()).settled and seen)
    return {host.id: machine_of_node(host.node_id) for host in status.hosts}


def machine_of_actor(name: str, prefix: str) -> int:
    """Wait until the island's only actor with this name or prefix runs, and return its machine."""

    def running() -> list[str]:
        actors = actors_of(name, prefix)
        ids = map(actor_id, [actors[""]] if "" in actors else actors.values())
        records = map(ray._private.state.actors, ids)
        return [each["Address"]["NodeID"] for each in records if each["State"] == "ALIVE"]

    (node,) = until(running)
    return machine_of_node(node)


def machine_of_leader(name: str) -> int:
    """Return the machine of the island's leader."""
    leader = paxos_ray.attach(name).status().leader
    assert leader is not None and leader.node_id is not None
    return machine_of_node(leader.node_id)


def machine_of_node(node: str) -> int:
    """Return the machine of the node with this ID."""
    (record,) = [each for each in ray.nodes() if each["NodeID"] == node]
    return int(record["NodeManagerAddress"].split(".")[2]) - 1


def node_ids() -> dict[int, str]:
    """Return the ID of each machine's live node."""
    ids = [record["NodeID"] for record in ray.nodes() if record["Alive"]]
    return {machine_of_node(id): id for id in ids}
