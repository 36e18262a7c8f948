"""Pickles the arguments, results and states of durable actors. Most are plain, which is quick."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from io import BytesIO
from typing import Any, NoReturn

from paxos_ray.client.home import AtHome
from paxos_ray.machines.classes.decorators import ARGUMENT_BYTES
from paxos_ray.machines.classes.deployed_class import argument_size
from paxos_ray.machines.errors import InvalidArguments, TooLarge, format_error
from paxos_ray.machines.pickling.by_value import Catalogue, pack
from paxos_ray.machines.pickling.converted import reduce_converted
from paxos_ray.machines.values.scalar_types import ATOMS

MESSAGE_BYTES = 4 * ARGUMENT_BYTES
"""The limit for the pickled arguments of a call, for its result, and for all that it sends."""


class _NotPlain(Exception):
    pass


class _PlainPickler(pickle.Pickler):
    def reducer_override(self, value: object) -> NoReturn:
        raise _NotPlain


def plain_pickle(value: Any) -> bytes | None:
    """The pickle of a value that consists of built-in types only; None for any other."""
    if type(value) in ATOMS:
        return pickle.dumps(value, 5)
    buffer = BytesIO()
    try:
        _PlainPickler(buffer, 5).dump(value)
    except _NotPlain:
        return None
    return buffer.getvalue()


def pack_arguments(
    client: Any,
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    known: Callable[[], Catalogue | None] = lambda: None,
    *,
    may_be_large: bool = False,
) -> bytes:
    """The pickled arguments of a call of an actor on the island of `client`. `known` returns the
    classes that the actor has. Raises `InvalidArguments`, and `TooLarge` unless they
    `may_be_large`."""
    arguments = args, kwargs
    try:
        if not kwargs and ATOMS.issuperset(map(type, args)):
            payload = pickle.dumps(arguments, 5)
        else:
            with AtHome(client):
                payload = plain_pickle(arguments) or pack(arguments, known(), reduce_converted)
    except Exception as error:
        why = f"the arguments of {method} cannot be pickled: {format_error(error)}"
        raise InvalidArguments(why) from error
    size = argument_size(payload, args, kwargs)
    if size > MESSAGE_BYTES and not may_be_large:
        raise too_large(f"the arguments of {method} have", size)
    return payload


def too_large(subject: str, size: int, limit: int = MESSAGE_BYTES) -> TooLarge:
    """The error for a value above its `limit`. `subject` ends with its verb."""
    return TooLarge(
        f"{subject} {size:,} bytes, and the limit is {limit:,}: put large values into a "
        "large_map, and pass their keys"
    )
