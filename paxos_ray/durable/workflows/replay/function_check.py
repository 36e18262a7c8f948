"""Compares step functions with the journal (rule "same function").

A step's key contains only the last part of its function's name. The journal therefore stores the
function origins of the first step with each name under that name. If a later step's origins differ,
they are stored under its key.
"""

from collections.abc import Container, Mapping
from functools import lru_cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from paxos_ray.durable.code.function_origins import Origin, OriginReader, PackedOrigin

Origins = tuple[PackedOrigin, ...]

_MAX_UPDATES: Final = 1_000  # maximum records per entry for functions that are still compatible

_readers: WeakKeyDictionary[type, OriginReader] = WeakKeyDictionary()


class FunctionCheck:
    """Checks the step functions in one run of the given actor class."""

    def __init__(self, actor: type) -> None:
        self._reader = _readers.get(actor) or _readers.setdefault(actor, OriginReader(actor))
        self._first: dict[str, Origins] = {}  # keyed by step name
        self.recorded: Mapping[str, Origins] = {}
        """See `History.functions`."""
        self.replaced: dict[str, str] = {}
        """An error message for each step whose function differs from the journal, by key."""
        self.unrecorded: list[tuple[str, Origins]] = []
        """The origins not yet recorded in `Entry.functions`."""

    def add_step(self, key: str, name: str, callables: list[Any]) -> None:
        """Check and record the functions that a step calls or passes."""
        origins = self._reader.read(callables)
        if not origins:
            return
        recorded = self.recorded
        if name not in self._first:
            self._first[name] = origins
            if recorded.get(name) != origins:
                self.unrecorded.append((name, origins))
        expected = recorded.get(key) or recorded.get(name, origins)
        if expected != origins and (error := _replacement(name, expected, origins)):
            self.replaced[key] = error
        if recorded.get(key, self._first[name]) != origins:
            is_update = key in recorded and key not in self.replaced
            if not is_update or len(self.unrecorded) < _MAX_UPDATES:
                self.unrecorded.append((key, origins))

    def misfit(self, binding: Container[str]) -> str:
        """Return the error for a step in `binding` whose function changed, or "" if none."""
        return next((error for key, error in self.replaced.items() if key in binding), "")


@lru_cache(maxsize=256)
def _replacement(step: str, recorded: Origins, present: Origins) -> str:
    """Return an error message if one of a step's functions was replaced, or else ""."""
    for new in map(Origin._make, present):
        namesakes = [old for old in map(Origin._make, recorded) if old.name == new.name]
        if namesakes and not any(map(new.succeeds, namesakes)):
            return (
                f"the journal has the step {step} with {namesakes[0]}, but the code has {new}, "
                "whose code differs. Keep the former for this run with context().patched, or pin "
                "a paused run. If you have both moved and changed a function, pass one at its old "
                "place that calls it"
            )
    return ""
