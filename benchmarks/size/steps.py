"""The steps to run on an island with a large object.

Each step returns when it is done, and raises an error if the island misbehaves.
"""

import os
import signal
from collections.abc import Callable
from time import perf_counter, sleep
from typing import Any, NamedTuple

import paxos_ray
from benchmarks.size.kinds import Kind
from benchmarks.size.memory import Memory
from paxos_ray.coordinator.relaying.members import find
from paxos_ray.machines.operations import encode_pass
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_calls import named
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.settings import COORDINATOR

CITIZENS = 3
POLL_INTERVAL_S = 0.1
QUIET_S = 5.0
TOGETHER = 5


class Wrong(Exception):
    """The island did not behave as expected."""


class Scene(NamedTuple):
    """A step's arguments.

    The step adds the IDs of killed and replaced citizens to `gone`, and remarks to `notes`.
    """

    island: paxos_ray.Island
    kind: Kind
    parts: int
    memory: Memory
    gone: set[str]
    notes: list[str]


class Step(NamedTuple):
    """A step with its name and timeout."""

    name: str
    run: Callable[[Scene, float], None]
    limit_s: float


def _rest(scene: Scene, limit_s: float) -> None:
    """Do nothing, as a baseline."""
    sleep(QUIET_S)


def _replace(scene: Scene, limit_s: float) -> None:
    """Kill the last citizen, which causes no election."""
    victim = scene.island.status().citizens[-1]
    if victim.pid is None:
        raise Wrong(f"{victim.id} is not responding")
    scene.gone.add(victim.id)
    os.kill(victim.pid, signal.SIGKILL)  # a worker in the benchmark's own Ray
    await_whole(scene.island, limit_s, without=victim.id)


def _renew(scene: Scene, limit_s: float) -> None:
    scene.gone.update(scene.island.government().citizens)
    scene.island.renew(timeout_s=limit_s, progress=False)


def _pages(scene: Scene, limit_s: float) -> None:
    scene.kind.pages(limit_s)


def _whole(scene: Scene, limit_s: float) -> None:
    """Read everything in one call, and add a note if it is rejected with `TooLarge`."""
    try:
        _check(scene.kind.whole(limit_s), scene.parts)
    except paxos_ray.TooLarge as refused:
        scene.notes.append(f"TooLarge: {refused}")


def _refuse(scene: Scene, limit_s: float) -> None:
    _await_refusals([scene.kind.refuse()], limit_s)


def _refuse_together(scene: Scene, limit_s: float) -> None:
    _await_refusals([scene.kind.refuse() for _ in range(TOGETHER)], limit_s)


def _audit(scene: Scene, limit_s: float) -> None:
    """Run an audit, as the coordinator does: write an entry that asks each citizen for digests."""
    name, credentials = scene.island.name, scene.island.credentials
    deadline = perf_counter() + limit_s
    coordinator: Any = Peer(named(COORDINATOR, name), credentials)
    answer = unseal(coordinator.write.remote(encode_pass(audit=True)).get(limit_s))
    present = scene.island.government().citizens
    reported = []
    for member in find(name, credentials):
        if member.id not in present:
            continue
        while (digests := member.citizen.audited.remote(answer.position).get(limit_s)) is None:
            if perf_counter() > deadline:
                raise Wrong(f"no digests in {limit_s:g} s")
            sleep(POLL_INTERVAL_S)
        reported.append(digests.parts)
    if (
        len(reported) != CITIZENS
        or not reported[0]
        or any(parts != reported[0] for parts in reported)
    ):
        raise Wrong(
            f"{len(reported)} citizens have {len({str(parts) for parts in reported})} digests"
        )


def _empty(scene: Scene, limit_s: float) -> None:
    _check(scene.kind.empty(limit_s), scene.parts)
    _check(scene.kind.count(limit_s), 0)


STEPS = (
    Step("nothing", _rest, 60.0),
    Step("replaced", _replace, 300.0),
    Step("renewed", _renew, 600.0),
    Step("read in pages", _pages, 300.0),
    Step("read whole", _whole, 120.0),
    Step("refused", _refuse, 120.0),
    Step("five refused", _refuse_together, 300.0),
    Step("compared", _audit, 300.0),
    Step("deleted", _empty, 120.0),
)
REPLACED = STEPS[1].name


def await_whole(island: paxos_ray.Island, limit_s: float, without: str = "") -> None:
    """Wait until the island is at full size and all citizens have the state.

    The citizen named by `without` must have left. Raises `Wrong` after `limit_s` seconds.
    """
    deadline = perf_counter() + limit_s
    while True:
        government = island.government(timeout_s=limit_s)
        whole = len(government.acclimated) == len(government.parliament) == CITIZENS
        if whole and len(government.citizens) == CITIZENS and without not in government.citizens:
            return
        if perf_counter() > deadline:
            raise Wrong(f"incomplete after {limit_s:g} s: {island.status().underway}")
        sleep(POLL_INTERVAL_S)


def _await_refusals(calls: list[paxos_ray.Response[Any]], limit_s: float) -> None:
    for call in calls:
        try:
            call.result(limit_s)
        except ValueError, paxos_ray.WrongValue, paxos_ray.NotHeld:
            continue
        raise Wrong("the call was not rejected")


def _check(count: int, expected: int) -> None:
    if count != expected:
        raise Wrong(f"{count:,} parts instead of {expected:,}")
