"""Loads the methods of standard objects, such as `stock.put`, that releases 0.3 to 0.5 stored.

Their pickles contain the method's whole declaration, of which only the name is still needed.
`released_names` lists the names that lead here.
"""

from copy import copy
from typing import Any

from paxos_ray.handles.standard import MachineMethod


class _Namespace(type):
    def __getattr__(cls, name: str) -> type:
        if name.startswith("__"):
            raise AttributeError(name)
        return cls


class FormerPart(metaclass=_Namespace):
    """Stands in for a class, function or type variable in a declaration, and is then discarded."""

    def __init__(self, *arguments: Any) -> None:
        pass


class FormerMethod(MachineMethod[..., Any]):
    """A declaration, which `__setstate__` turns into this release's."""


class FormerCall:
    """Forwards to this release's call, whose class depends on the method."""

    def __setstate__(self, state: tuple[None, dict[str, Any]]) -> None:
        slots = dict(state[1])
        owner, name = slots.pop("_verb")._attribute  # noqa: SLF001 - a companion class
        self._call = getattr(owner(slots["_client"], slots["_object"]), name)
        for option in slots.keys() & {"_key", "consistency", "patience_s"}:
            setattr(self._call, option, slots[option])

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Make the call and wait for its result."""
        return self._call(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def __reduce__(self) -> tuple[Any, ...]:
        return copy, (self._call,)
