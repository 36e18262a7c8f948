"""`Island.singleton`: an actor that Ray keeps alive, with at most one running instance.

Ray restarts the actor when its process or node is lost, but Ray can declare a node lost while it is
still running. The actor therefore holds an island lock for its whole lifetime, and exits when it
can no longer be sure that it holds the lock. Its successor starts only after acquiring the lock.
"""

import asyncio
import contextlib
import faulthandler
import os
import threading
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from inspect import getmembers, iscoroutinefunction, isfunction, isroutine, unwrap
from types import new_class
from typing import Any

import ray
from ray.actor import ActorClass
from ray.exceptions import RayError
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from paxos_ray.client.event_loop import shared_loop
from paxos_ray.handles.background import write_first
from paxos_ray.handles.grants import GrantId
from paxos_ray.handles.island_objects import IslandObjects
from paxos_ray.handles.locks import Lock
from paxos_ray.island.singleton_start import Start
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.user_code.annotations import annotations_of, signature_of
from paxos_ray.system import process_identity
from paxos_ray.transport.object_refs import Arguments
from paxos_ray.transport.ray_calls import as_remote, call_ray, find_named
from paxos_ray.transport.ray_internals import send_annotations
from paxos_ray.wire.errors import (
    InvalidArgument,
    IslandShutDown,
    OutcomeUnknown,
    Overloaded,
    TimedOut,
)
from paxos_ray.wire.settings import namespace

NAME_PREFIX = "singleton "
"""The name prefix for the actor and its lock."""

LEASE_MS = 10_000
"""How long the lock outlives its last renewal; less if sessions are shorter."""

RENEWALS_PER_LEASE = 4
"""How many times the lock is renewed per lease period."""

LEASE_FRACTION = 0.8
"""A process exits if it cannot renew the lock for this fraction of the lease.

The remainder allows for clock drift.
"""

_OWN_OPTIONS = frozenset(("name", "namespace", "lifetime", "get_if_exists"))
_LOCK_TIMEOUT_S = 2.0
_PROCESS_CHECK_TIMEOUT_S = 30.0  # to check whether a predecessor's process has exited
_STDERR = 2


def singleton(
    island: str,
    objects: IslandObjects,
    name: str,
    cls: type,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    options: Mapping[str, Any],
    session_ms: int,
) -> Any:
    """Implement `Island.singleton`. `island` is the name of the island behind `objects`."""
    if isinstance(cls, ActorClass):
        raise InvalidArgument(
            "singleton takes a plain class, without @ray.remote; pass the options of the actor as "
            "ray_options"
        )
    if not isinstance(cls, type):
        raise InvalidArgument(f"singleton takes a class, not {cls!r}")
    reserved = _OWN_OPTIONS.intersection(options)
    if reserved:
        raise InvalidArgument(f"ray_options cannot contain {', '.join(sorted(reserved))}")
    existing = find_named(NAME_PREFIX + name, island)
    if existing is not None:
        return existing
    signature_of(_constructor(cls)).bind(None, *args, **kwargs)  # raises TypeError, as Ray would
    actor_options = {"max_restarts": -1, **options}
    start = Start(objects, NAME_PREFIX + name, may_restart=bool(actor_options["max_restarts"]))
    lock, lease_ms = objects.lock(NAME_PREFIX + name), min(LEASE_MS, session_ms)
    _evaluate_annotations(cls)
    remote: Any = ray.remote(_guarded(cls, lock, lease_ms, start))
    if actor_options.get("scheduling_strategy") is None and "placement_group" not in actor_options:
        actor_options["scheduling_strategy"] = (
            "DEFAULT"  # it must outlive the caller's placement group
        )
    actor = remote.options(
        **actor_options,
        name=NAME_PREFIX + name,
        namespace=namespace(island),
        lifetime="detached",
        get_if_exists=True,
    )
    # The actor is the user's, so it belongs to the caller's trace.
    context = copy_context()
    context.run(send_annotations)
    return call_ray(context.run, actor.remote, start.store(args, kwargs))


def _evaluate_annotations(cls: type) -> None:
    """Replace undefined names in the annotations of methods, whose signatures Ray reads."""
    for _, method in getmembers(cls, isroutine):
        for function in filter(isfunction, (getattr(method, "__func__", method), unwrap(method))):
            function.__annotations__ = annotations_of(function)


def _guarded(cls: Any, lock: Lock, lease_ms: int, start: Start) -> type:
    """Return a subclass of `cls` that acquires the lock before initializing.

    Its constructor takes the result of `start.store`.

    The class is pickled by value and refers to this module's functions by name. Singletons from
    earlier releases can restart only if `_hold` and `_initialise` keep their names.
    """

    def prepare(self: Any, passed: Arguments | None) -> Arguments:
        with ThreadPoolExecutor(1) as executor:  # this thread may run an event loop
            executor.submit(start.pause).result()
            self.fencing_token = executor.submit(_hold, lock, lease_ms).result()
            return executor.submit(start.load, passed).result()

    constructor = _constructor(cls)
    if iscoroutinefunction(constructor):

        async def initialise(self: Any, passed: Arguments | None) -> None:
            with start.attempt():
                args, kwargs = prepare(self, passed)
                await constructor(self, *args, **kwargs)

    else:

        def initialise(self: Any, passed: Arguments | None) -> None:  # type: ignore[misc]
            with start.attempt():
                args, kwargs = prepare(self, passed)
                constructor(self, *args, **kwargs)

    initialise.__name__ = "__init__"
    attributes = {key: getattr(cls, key) for key in ("__doc__", "__module__", "__qualname__")}
    return new_class(
        cls.__name__, (cls,), {}, lambda names: names.update(attributes, __init__=initialise)
    )


def _constructor(cls: Any) -> Any:
    return cls.__init__ if isfunction(cls.__init__) else _initialise


def _initialise(self: Any) -> None:
    """The default initializer for a class that does not define one."""


def _hold(lock: Lock, lease_ms: int) -> int:
    """Acquire the lock, hold it until this process exits, and return the fencing token."""
    label = [ray.get_runtime_context().get_node_id(), *process_identity(os.getpid())]
    renew_s = lease_ms / 1_000 / RENEWALS_PER_LEASE
    while True:
        _release_dead(lock)
        with contextlib.suppress(TimeoutError, OutcomeUnknown, Overloaded, NotHeld):
            token = lock.acquire(timeout_s=renew_s, lease_ms=lease_ms, label=label)
            _renew(lock, token, lease_ms)
            break
    renew = partial(_keep_renewing, lock, token, lease_ms)
    threading.Thread(target=renew, name=lock.name, daemon=True).start()
    return token


def _keep_renewing(lock: Lock, token: int, lease_ms: int) -> None:
    while True:
        time.sleep(lease_ms / 1_000 / RENEWALS_PER_LEASE)
        try:
            _renew(lock, token, lease_ms)
        except IslandShutDown, NotHeld:
            os._exit(1)  # after `NotHeld`, a successor exists or soon will
        except Exception:  # noqa: BLE001 - retried until the lease runs out, whatever the error
            continue


def _renew(lock: Lock, token: int, lease_ms: int) -> None:
    """Renew the lease and reset the watchdog that kills this process if renewals stop.

    The watchdog thread does not need the GIL.
    """

    async def renew() -> None:
        # The singleton's own calls may have used up the client's capacity.
        renewal = GrantId(lock.machine.kind, lock.name, token).call("renew", lease_ms)
        await write_first(lock.client, renewal)

    began = time.monotonic()
    renewing = asyncio.run_coroutine_threadsafe(renew(), shared_loop())
    renewing.result(lease_ms / 1_000 / RENEWALS_PER_LEASE)
    left_s = began + LEASE_FRACTION * lease_ms / 1_000 - time.monotonic()
    faulthandler.dump_traceback_later(max(0.001, left_s), exit=True, file=_STDERR)


def _release_dead(lock: Lock) -> None:
    """Revoke the lock before its lease expires if the holder has definitely exited."""
    with contextlib.suppress(TimedOut, OutcomeUnknown, Overloaded, RayError):
        holder = lock.holder(timeout_s=_LOCK_TIMEOUT_S)
        if holder is None or not isinstance(holder[1], list):
            return
        token, (node, *process), *_ = holder
        on_node = NodeAffinitySchedulingStrategy(node, soft=False)
        task = as_remote(process_identity).options(num_cpus=0, scheduling_strategy=on_node)
        if ray.get(task.remote(process[0]), timeout=_PROCESS_CHECK_TIMEOUT_S) != process:
            lock.revoke(token, timeout_s=_LOCK_TIMEOUT_S)
