"""The identity of handles, which are only names and are copied when their holder is reloaded."""

import asyncio
from typing import TYPE_CHECKING

from paxos_ray.client.home import is_same_island
from paxos_ray.machines.classes.running_method import in_workflow, level_of_method
from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.by_value import is_unpacking

if TYPE_CHECKING:
    from paxos_ray.client.client import Client


class Comparable:
    """A handle that equals another if they have the same island, target and options."""

    __slots__ = ()

    if TYPE_CHECKING:  # `typing.get_type_hints` must work on the public subclasses
        _client: Client

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Comparable) or _compares_by_identity():
            return NotImplemented
        return (
            self._referent() == other._referent()
            and self._given_options() == other._given_options()
            and is_same_island(self._client, other._client)
        )

    def __hash__(self) -> int:
        return hash(self._referent())

    def _referent(self) -> tuple[object, ...]:
        """Return the kind of handle, and the names and keys of what it refers to."""
        raise NotImplementedError

    def _given_options(self) -> tuple[object, ...]:
        """Return the settings that make calls through this handle behave differently."""
        return ()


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


def _compares_by_identity() -> bool:
    """Return whether the running code must see handles as 0.18 did, each equal only to itself."""
    if is_unpacking():  # a stored set or dict may have equal handles, and must not lose one
        return True
    if in_workflow():  # a replay must take the same branches
        return not getattr(asyncio.get_running_loop(), "has_equal_handles", True)
    return level_of_method() < Feature.EQUAL_HANDLES
