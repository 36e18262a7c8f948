"""The kinds of standard objects."""

from __future__ import annotations

from collections.abc import Callable

from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import FIRST, LEVEL
from paxos_ray.machines.machine import Machine
from paxos_ray.machines.standard.barrier import Barrier
from paxos_ray.machines.standard.base import Standard
from paxos_ray.machines.standard.counter import Counter
from paxos_ray.machines.standard.election import Election
from paxos_ray.machines.standard.list import List
from paxos_ray.machines.standard.lock import Lock
from paxos_ray.machines.standard.map import Map
from paxos_ray.machines.standard.queue import Queue
from paxos_ray.machines.standard.semaphore import Semaphore
from paxos_ray.machines.standard.sequence import Sequence
from paxos_ray.machines.standard.set import Set
from paxos_ray.machines.stored.tables import TablePlace

STANDARD: tuple[type[Standard], ...] = (
    *(Barrier, Election, Lock, Map, Queue, Semaphore, Sequence),
    *(List, Set),
)
"""The kinds whose methods are declared in tables (see `Standard`), and are called by users."""

_DECLARED: tuple[type[Standard], ...] = (*STANDARD, ActorStore)

KINDS: dict[str, Callable[[], Machine]] = {
    "counter": Counter,
    **{machine.kind: machine for machine in _DECLARED},
}
"""All kinds, by name."""

NEED_DEPLOYMENT = frozenset({ActorStore.kind})
"""The kinds whose objects only the deployment of a class creates. A held island refuses that."""

NEED_ROOM = frozenset({"counter", Sequence.kind, ActorStore.kind})
"""The kinds whose objects a full island does not create. The others check in their methods."""

_LEVEL_BY_KIND = {machine.kind: machine.since for machine in _DECLARED}


def new(kind: str, level: int = LEVEL, place: TablePlace | None = None) -> Machine:
    """A new object of this kind. Raises `InvalidArguments` if there is no such kind at this feature
    level. With a `place`, a store of actors has its large tables in a state file."""
    known = [name for name in KINDS if _LEVEL_BY_KIND.get(name, FIRST) <= level]
    if kind not in known:
        raise InvalidArguments(f"there is no kind {kind!r}, only {', '.join(known)}")
    return ActorStore(place) if kind == ActorStore.kind else KINDS[kind]()
