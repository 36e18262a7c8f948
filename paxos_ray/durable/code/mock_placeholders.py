"""Replaces mocks in the code that a test island pickles.

A mock made with `autospec=True` cannot be pickled. The island's hosts call the test's own mocks
anyway (see `testing.local.patches`), so the pickle only has to keep the variable's place.
"""

import sys
from types import FunctionType
from typing import Any

from paxos_ray.machines.pickling.code_observers import on_packed


def reduce_autospec(value: Any) -> tuple[Any, ...] | None:
    """Reduce a mock with a spec while a test island is deploying. Otherwise return None."""
    if on_packed.get() is None:
        return None
    kind = getattr(sys.modules.get("unittest.mock"), "NonCallableMock", ())
    if type(value) is FunctionType:
        is_mock = issubclass(type(vars(value).get("mock")), kind)
        return (placeholder, (value.__name__,)) if is_mock else None
    # A mock with a spec claims to be an instance of that spec.
    if issubclass(type(value), kind) and value.__class__ is not type(value):
        return placeholder, (value.__class__.__name__,)
    return None


def placeholder(name: str) -> Any:
    """Return a function that stands in for a mock until a host applies the test's patches."""

    def unavailable(*_args: Any, **_kwargs: Any) -> None:
        raise TypeError(
            f"the mock of {name} was not a variable or attribute, so it did not reach the host. "
            "Deploy with source=True"
        )

    unavailable.__name__ = name
    return unavailable
