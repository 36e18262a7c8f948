"""Base class for handles that workflows distinguish by their target."""

from paxos_ray.handles.comparable import Comparable


class Identified(Comparable):
    """A handle that contributes its `_identifiers` to a step or message digest.

    Any other object from this package contributes only its class name.
    """

    __slots__ = ()

    def _identifiers(self) -> tuple[object, ...]:
        """Return the names and keys of the handle's target.

        Only strings, integers and UUIDs count. Journals store digests of these values, so a release
        that changed them would pause its users' open runs. `tests/released/test_jobs.py` guards
        against this.
        """
        raise NotImplementedError

    def _referent(self) -> tuple[object, ...]:
        return type(self), *self._identifiers()
