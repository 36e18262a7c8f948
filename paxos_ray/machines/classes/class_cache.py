"""Lets the objects in a replica share one loaded copy of their class.

A loaded class takes about 30 KB, many times more than a small object. Objects deployed with the
same pickled class therefore share it, as long as the sharing is unobservable:

* Methods cannot modify its constants, or the guard (see `constant_guard`) rolls back each change
  before another object runs. There is no guard below feature level 2.
* The guard has no known blind spots in the class (see `blind_spots`).

Any other object gets its own copy. Classes that arrive in call arguments are never shared, because
they are part of one object's state. Replicas share nothing, because they may run in different
threads.
"""

from weakref import WeakValueDictionary

from paxos_ray.machines.classes.deployed_class import DeployedClass


class ClassCache:
    """The shared classes of one replica. A class is freed with the last object that uses it."""

    __slots__ = ("_shared",)

    def __init__(self) -> None:
        # The fingerprint alone is not a sufficient key: it omits module names, for example.
        self._shared: WeakValueDictionary[tuple[str, bytes], DeployedClass] = WeakValueDictionary()

    def load(self, fingerprint: str, packed: bytes, *, guarded: bool) -> DeployedClass:
        """Return the class for a new object, or raise `InvalidClass`.

        `guarded` indicates whether the object is forbidden to modify constants.
        """
        code = self._shared.get((fingerprint, packed))
        if code is None or not (guarded or code.constants is None):
            code = DeployedClass(fingerprint, packed, guarded=guarded)
            if not code.has_blind_spots and (guarded or code.constants is None):
                self._shared[fingerprint, packed] = code
        return code
