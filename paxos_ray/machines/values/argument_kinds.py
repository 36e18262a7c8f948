"""The argument kinds that standard object methods declare, and their validators."""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar, get_origin, get_type_hints

from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, MAX_PARTS, is_plain

V = TypeVar("V")
"""The handles' methods that releases up to 0.18 stored refer to this name."""


class ArgumentKind(NamedTuple):
    """An argument kind: its description in errors, its validator and its maximum depth.

    The depth is 0 for numbers, strings and booleans.
    """

    description: str
    fits: Callable[[Any], bool]
    depth: int = 0


def maybe(kind: ArgumentKind) -> ArgumentKind:
    """Return a kind that accepts `kind` or None."""
    fits = kind.fits
    return ArgumentKind(f"{kind.description} or None", lambda value: value is None or fits(value))


def list_of(kind: ArgumentKind) -> ArgumentKind:
    """Return a kind that accepts a list of `kind`."""
    fits = kind.fits
    return ArgumentKind(
        f"a list, each {kind.description}",
        lambda values: type(values) is list and all(map(fits, values)),
    )


def rows_of(shape: type[tuple[Any, ...]]) -> ArgumentKind:
    """Return a kind for lists of plain tuples with exactly the field types of `shape`."""
    types = tuple(get_origin(hint) or hint for hint in get_type_hints(shape).values())
    names = ", ".join(kind.__name__ for kind in types)

    def fits(rows: Any) -> bool:
        if type(rows) is not list:
            return False
        for row in rows:  # noqa: SIM110 - `all` would cost a call per row
            if type(row) is not tuple or (*map(type, row),) != types:
                return False
        return True

    return ArgumentKind(f"a list, each ({names})", fits)


# The descriptions are part of replicated errors: they change only with a feature level.
TEXT = ArgumentKind("text", lambda value: type(value) is str)
BYTES = ArgumentKind("bytes", lambda value: type(value) is bytes)
INTEGER = ArgumentKind("an integer", lambda value: type(value) is int)
POSITIVE = ArgumentKind("a positive integer", lambda value: type(value) is int and value > 0)
NATURAL = ArgumentKind("an integer, not below 0", lambda value: type(value) is int and value >= 0)
DELAY = ArgumentKind(
    "a whole number of milliseconds, not below 0", lambda value: type(value) is int and value >= 0
)
TUPLE = ArgumentKind("a tuple", lambda value: type(value) is tuple)
FLAG = ArgumentKind("True or False", lambda value: type(value) is bool)
PLAIN = ArgumentKind(
    f"a plain value, nested at most {MAX_DEPTH} deep, of at most {MAX_PARTS:,} parts and "
    f"{MAX_BYTES >> 20} MiB",
    is_plain,
    MAX_DEPTH,
)
SEVERAL = ArgumentKind(
    f"a list of plain values, {PLAIN.description.partition(', ')[2]}",
    lambda value: type(value) in (list, tuple) and is_plain(value),
    MAX_DEPTH,
)
