"""Lets the objects of one replica share their class.

A loaded class takes about 30 KB, many times as much as a small object. So objects that were
deployed with the same pickle of a class use one copy of it, if they cannot tell:

* Methods cannot change its constants, or the guard (see `constant_guard`) undoes each change before
  another object runs. Below feature level 2 there is no guard.
* The guard has no known blind spots in this class (see `blind_spots`).

Every other object has a copy of its own. Classes that arrive with the arguments of calls are never
shared: they are part of one object's state. Replicas share nothing, as they may run in different
threads.
"""

from __future__ import annotations

from weakref import WeakValueDictionary

from paxos_ray.machines.classes.deployed_class import DeployedClass


class ClassCache:
    """The shared classes of one replica. A class is freed with the last object that uses it."""

    __slots__ = ("_shared",)

    def __init__(self) -> None:
        # The fingerprint alone is no key: it leaves out the names of modules, for example.
        self._shared: WeakValueDictionary[tuple[str, bytes], DeployedClass] = WeakValueDictionary()

    def load(self, fingerprint: str, packed: bytes, *, guarded: bool) -> DeployedClass:
        """The class for one more object. `guarded` says whether that object is forbidden to change
        constants. Raises `InvalidClass`."""
        code = self._shared.get((fingerprint, packed))
        if code is None or not (guarded or code.constants is None):
            code = DeployedClass(fingerprint, packed, guarded=guarded)
            if not code.has_blind_spots and (guarded or code.constants is None):
                self._shared[fingerprint, packed] = code
        return code
