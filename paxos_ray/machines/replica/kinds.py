"""The kinds of standard objects.

A replica imports this module while it applies an entry, where a failure would make it diverge. The
package's own modules load from memory, so these must need no library that the replica does not.
"""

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
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.machines.standard.semaphore import Semaphore
from paxos_ray.machines.standard.sequence import Sequence
from paxos_ray.machines.standard.set import Set

STANDARD: tuple[type[Standard], ...] = (
    *(Barrier, Election, Lock, Map, Queue, Semaphore, Sequence),
    *(List, Set, RateLimiter),
)
"""The user-facing kinds whose methods are declared in tables (see `Standard`)."""

_DECLARED: tuple[type[Standard], ...] = (*STANDARD, ActorStore)

KINDS: dict[str, Callable[[], Machine]] = {
    "counter": Counter,
    **{machine.kind: machine for machine in _DECLARED},
}
"""All kinds, by name."""

_LEVEL_BY_KIND = {machine.kind: machine.since for machine in _DECLARED}


def new(kind: str, level: int = LEVEL) -> Machine:
    """Create an object of the given kind.

    Raises `InvalidArguments` if the kind does not exist at this feature level.
    """
    known = [name for name in KINDS if _LEVEL_BY_KIND.get(name, FIRST) <= level]
    if kind not in known:
        raise InvalidArguments(f"there is no kind {kind!r}, only {', '.join(known)}")
    return KINDS[kind]()
