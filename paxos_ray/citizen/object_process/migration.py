"""Moves an object that has grown large from the citizen's process to a separate one."""

import gc
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from paxos_ray.citizen.object_process.proxy import ProcessProxy
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.paging.deferred_free import release

_PARTS_PER_STEP = 500

_TAKE: dict[type, Callable[[Any], Any]] = {
    dict: dict.popitem,
    defaultdict: dict.popitem,
    OrderedDict: OrderedDict.popitem,
    list: list.pop,
    set: set.pop,
    deque: deque.pop,
}
"""How to remove one item from a large container. Other types are taken apart in one step."""


def prepare_move(
    deployed: DeployedObject, lock: AbstractContextManager[None]
) -> Callable[[], None]:
    """Prepare to move the object and return a function that performs the move.

    The returned function is meant to run in its own thread, and raises any error that prevents the
    move. Hold the citizen's `lock` for this call, but not for the returned function. This process
    keeps serving calls to the object during the move.
    """
    snapshot, journal = deployed.snapshot(), deployed.checkpoints.journal

    def move() -> None:
        proxy = ProcessProxy(deployed.name, snapshot)
        known = _catch_up(proxy, journal, len(snapshot["journal"]))
        with lock:
            if deployed.checkpoints.journal is journal and deployed.should_move:
                proxy.repeat(journal[known:])
                proxy.take_over()
                release(Garbage([deployed.move_to(proxy)]))

    return move


def _catch_up(proxy: ProcessProxy, journal: list[Any], known: int) -> int:
    """Replay recent calls in the new process for as long as the backlog keeps halving.

    `known` is the number of journal calls that the new process has already applied. Returns the
    updated number. The caller replays the rest with the lock held.
    """
    left = len(journal) - known
    while left:
        proxy.repeat(journal[known : known + left])
        known += left
        before, left = left, len(journal) - known
        if left > before // 2:
            break
    return known


class Garbage:
    """Values that are freed incrementally (see `release`).

    Freeing them all at once would block other threads for 0.2 s per million small lists. Values
    that are still referenced elsewhere are left intact.
    """

    def __init__(self, parts: list[Any]) -> None:
        self._parts = parts

    def let_go(self) -> bool:
        """Free some of the values. Returns False if none are left."""
        parts = self._parts
        for _ in range(_PARTS_PER_STEP):
            if not parts:
                return False
            part, unshared = parts.pop(), object()
            # Whether the argument counts as a reference depends on the Python version.
            if sys.getrefcount(part) > sys.getrefcount(unshared):
                continue
            take = _TAKE.get(type(part))
            if take is not None and len(part) > _PARTS_PER_STEP:
                parts.append(part)
                parts.extend([take(part) for _ in range(_PARTS_PER_STEP)])
            else:
                parts.extend(gc.get_referents(part))
        return True
