"""Identifies queries that may have large results.

Clients send these separately from other queries, and citizens serve them in steps (see
`long_answers`).
"""

from typing import Any

from paxos_ray.machines.operations import Operation

PIECE = 1_000
"""How many map entries or queue items to read per step, which takes about a millisecond."""

RANGE, PREFIX, PEEK = "map.range", "map.prefix", "queue.peek"
_DEFAULTS: dict[str, tuple[Any, ...]] = {
    RANGE: ("", None, None, False),
    PREFIX: (None, None, None),
    PEEK: (1,),
}
LIMIT_INDEX = {RANGE: 2, PREFIX: 1, PEEK: 0}  # the index of the limit among the arguments


def may_be_long(query: Operation) -> bool:
    """Return whether the result may have more than `PIECE` map entries or queue items."""
    if query[1] not in LIMIT_INDEX:
        return False
    limit = with_defaults(query)[LIMIT_INDEX[query[1]]]
    return limit is None or (type(limit) is int and limit > PIECE)


def with_defaults(query: Operation) -> list[Any]:
    """Return the arguments of one of the queries above, with defaults filled in."""
    _, method, arguments = query
    return [*arguments, *_DEFAULTS[method][len(arguments) :]]
