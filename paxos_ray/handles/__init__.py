"""Handles of replicated objects, and iterators over their events and over the log."""

from typing import TYPE_CHECKING

from paxos_ray import lazy

if TYPE_CHECKING:  # `lazy.export` reads these imports
    from paxos_ray.handles.barrier import Barrier as Barrier
    from paxos_ray.handles.determinism import warn_if_not_deterministic as warn_if_not_deterministic
    from paxos_ray.handles.election import Election as Election
    from paxos_ray.handles.large_map import LargeMap as LargeMap
    from paxos_ray.handles.list import List as List
    from paxos_ray.handles.locks import Lock as Lock
    from paxos_ray.handles.locks import Semaphore as Semaphore
    from paxos_ray.handles.map import Map as Map
    from paxos_ray.handles.objects import Handle as Handle
    from paxos_ray.handles.objects import deploy as deploy
    from paxos_ray.handles.objects import find as find
    from paxos_ray.handles.objects import list_objects as list_objects
    from paxos_ray.handles.objects import retire as retire
    from paxos_ray.handles.objects import upgrade as upgrade
    from paxos_ray.handles.queue import Queue as Queue
    from paxos_ray.handles.rate_limiter import RateLimiter as RateLimiter
    from paxos_ray.handles.sequence import Sequence as Sequence
    from paxos_ray.handles.set import Set as Set
    from paxos_ray.handles.shares import Share as Share

lazy.export(globals())
