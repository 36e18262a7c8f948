"""Building blocks for reductions that refer only to the standard library."""

from typing import Any


class Reduced:
    """A stand-in that is pickled as this reduction."""

    def __init__(self, *reduction: Any) -> None:
        self._reduction = reduction

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduction
