"""Singleton restart support that Ray does not provide.

A singleton needs arguments that outlive the program that passed them, and retries when its
constructor raises.
"""

import os
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NoReturn

import ray

from paxos_ray.handles.island_objects import IslandObjects
from paxos_ray.machines.errors import format_error
from paxos_ray.retry import Backoff
from paxos_ray.system.logs import log
from paxos_ray.transport.object_refs import Arguments
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.worker_process import was_restarted
from paxos_ray.wire.errors import IslandShutDown
from paxos_ray.wire.large_values import PackedValue

INLINE_BYTES = 64 << 10
"""Arguments larger than this are stored on the island.

At 100 KiB or more, Ray would put them in its object store, where they are lost when the program
that created the actor exits.
"""

FAILURES = "failed singletons"
"""The name of the map that tracks singletons whose constructor raised on the last start.

Each entry holds the number of consecutive failures and whether the constructor has ever succeeded.
"""

FIRST_ATTEMPTS = 3
"""How many attempts a constructor gets if it has never succeeded."""

_BACKOFF = Backoff(0.25, 30.0)
_FAILURES_TTL_MS = 3_600_000
_TIMEOUT_S = 30.0
_STORE_TIMEOUT_S = 600.0


class Start:
    """The startup steps that wrap one singleton's constructor.

    This object is pickled with the actor's class, so later releases must keep its name, methods and
    attributes. `may_restart` indicates whether Ray restarts the actor.
    """

    def __init__(self, objects: IslandObjects, name: str, may_restart: bool) -> None:
        self._objects, self._name, self._may_restart = objects, name, may_restart
        self._key = f"{name} {uuid.uuid4().hex}"  # a later singleton can have the same name

    def store(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Arguments | None:
        """Return the arguments to pass through Ray, with ObjectRefs resolved.

        Large arguments are stored on the island instead, and the result is None.
        """
        args = tuple(map(_value_of, args))
        kwargs = {name: _value_of(value) for name, value in kwargs.items()}
        try:
            packed = PackedValue((args, kwargs))
        except Exception as error:
            reason = f"the arguments of {self._name} cannot be pickled: {format_error(error)}"
            raise TypeError(reason) from error
        if packed.content.size <= INLINE_BYTES:
            return args, kwargs
        stored = self._objects.large_map(self._name)
        stored.put(self._key, (args, kwargs), timeout_s=_STORE_TIMEOUT_S)
        return None

    def load(self, passed: Arguments | None) -> Arguments:
        """Return the arguments for which `store` returned `passed`.

        Also deletes the stored arguments of earlier singletons with this name, so the caller must
        hold the lock.
        """
        stored = self._objects.large_map(self._name)
        for key in stored.sizes(timeout_s=_TIMEOUT_S).keys() - {self._key}:
            stored.delete(key, timeout_s=_TIMEOUT_S)
        arguments: Arguments | None = passed or stored.get(self._key, timeout_s=_STORE_TIMEOUT_S)
        if arguments is None:
            raise LookupError(
                f"the arguments were deleted from the large map {self._name!r}: stop the actor "
                "with ray.kill and create the singleton again"
            )
        return arguments

    def pause(self) -> None:
        """Back off exponentially after failed starts."""
        record = self._objects.map(FAILURES).get(self._key, timeout_s=_TIMEOUT_S)
        if record is not None:
            time.sleep(_BACKOFF.delay_s(record[0] - 1))

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Wrap one start attempt, exiting the process on failure so that Ray restarts it.

        Ray never restarts an actor whose constructor raised. Exiting also stops any threads and
        frees any ports that the failed constructor left behind.
        """
        failures = self._objects.map(FAILURES)
        try:
            yield
        except Exception:
            if self._may_restart and self._count_failure():
                self._exit()
            raise
        with suppress(Exception):  # the key also expires
            if failures.contains(self._key, timeout_s=_TIMEOUT_S):
                failures.delete(self._key, timeout_s=_TIMEOUT_S)

    def _count_failure(self) -> bool:
        """Record a failed start. Returns whether to try again."""
        failures = self._objects.map(FAILURES)
        try:
            record = failures.get(self._key, timeout_s=_TIMEOUT_S)
            count, has_run = record or (0, was_restarted())
            failures.put(self._key, (count + 1, has_run), _FAILURES_TTL_MS, timeout_s=_TIMEOUT_S)
        except IslandShutDown:
            return False
        except Exception:  # noqa: BLE001 - island errors must not stop the singleton
            time.sleep(_BACKOFF.first_s)
            return True
        return bool(has_run or count + 1 < FIRST_ATTEMPTS)

    def _exit(self) -> NoReturn:
        try:
            log.exception("%s failed to start and will be restarted", self._name)
        finally:
            os._exit(1)


def _value_of(argument: Any) -> Any:
    return call_ray(ray.get, argument) if isinstance(argument, ray.ObjectRef) else argument
