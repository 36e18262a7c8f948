"""Assigns the IDs that Ray workers use to identify loaded classes and remote functions.

A worker keeps the first pickle it sees for each function ID, and one class for each class ID. By
default, a loaded class would get a random ID, while a function would keep its ID from the deploying
program. A task would then use different classes than its arguments, or code from another version.
This module derives both IDs from the deployment alone, so they are the same on all hosts and differ
between versions.
"""

import sys
import threading
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from itertools import count
from typing import Any, Final
from uuid import UUID
from weakref import WeakValueDictionary

from paxos_ray.system.fork_safety import module_lock
from paxos_ray.wire.ray_versions import uses_private_ray

_CLOUDPICKLE: Final = "ray.cloudpickle.cloudpickle"  # this package must not import Ray
_PREFIX: Final = "paxos_ray "

_in_use: WeakValueDictionary[str, RayIds] = WeakValueDictionary()
_lock = module_lock(globals(), "_lock", threading.Lock)


class RayIds:
    """The Ray IDs for the code that `identity` represents.

    While this object exists, other copies of the code in this process (on a test island, for
    example) get different IDs. `variant` distinguishes only functions.
    """

    def __init__(self, identity: bytes, variant: str = "") -> None:
        digest = blake2b(identity, digest_size=16).hexdigest()
        with _lock:
            prefixes = (f"{_PREFIX}{digest} {copy} " for copy in count())
            self._prefix = next(each for each in prefixes if each not in _in_use)
            _in_use[self._prefix] = self
        self._variant = variant
        self._given: set[str] = set()

    def assign(self, classes: Mapping[type, str], values: Iterable[Any]) -> None:
        """Assign IDs to a pickle's new `classes` (mapped to their pickled IDs) and `values`."""
        cloudpickle: Any = sys.modules.get(_CLOUDPICKLE)
        if cloudpickle is None:
            return
        for cls, pickled_id in classes.items():
            if pickled_id not in self._given:  # a local class can be loaded twice
                self._given.add(pickled_id)
                _track(cloudpickle, cls, self._prefix + pickled_id)
        for value in values:
            kind = type(value)
            if (kind.__module__, kind.__name__) == ("ray.remote_function", "RemoteFunction"):
                self._assign_to_function(value)
            elif (kind.__module__, kind.__name__) == ("ray.actor", "_ActorClassMetadata"):
                self._assign_to_actor_class(value)

    def is_of_other_code(self, cls: type) -> bool:
        """Return whether a class belongs to another deployment or another copy of this one."""
        tracker = getattr(sys.modules.get(_CLOUDPICKLE), "_DYNAMIC_CLASS_TRACKER_BY_CLASS", {})
        id: str = tracker.get(cls, "")
        return id.startswith(_PREFIX) and not id.startswith(self._prefix)

    @uses_private_ray("tell the versions of a remote function apart")
    def _assign_to_function(self, function: Any) -> None:
        function._uuid = UUID(self._derived(function._uuid))  # noqa: SLF001
        function._last_export_cluster_and_job = None  # noqa: SLF001 - the program may have called it

    @uses_private_ray("tell the versions of a remote class apart")
    def _assign_to_actor_class(self, metadata: Any) -> None:
        if not metadata.is_cross_language:
            old = metadata.actor_creation_function_descriptor
            metadata.actor_creation_function_descriptor = type(old)(
                old.module_name, old.function_name, old.class_name, self._derived(old.function_hash)
            )
            metadata.last_export_cluster_and_job = None

    def _derived(self, pickled_id: object) -> str:
        text = f"{self._prefix}{self._variant} {pickled_id}"
        return blake2b(text.encode(), digest_size=16).hexdigest()


@uses_private_ray("give a class the same identity in all Ray tasks", lambda *_: None)
def _track(cloudpickle: Any, cls: type, id: str) -> None:
    with cloudpickle._DYNAMIC_CLASS_TRACKER_LOCK:  # noqa: SLF001 - there is no public API
        cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS[cls] = id  # noqa: SLF001
        cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID[id] = cls  # noqa: SLF001
