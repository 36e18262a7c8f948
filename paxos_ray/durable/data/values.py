"""Pickling for durable actor arguments, results and state, with a fast path for plain values."""

import pickle
from collections.abc import Callable
from io import BytesIO
from typing import Any, NoReturn

from paxos_ray.client.home import home
from paxos_ray.machines.classes.decorators import ARGUMENT_BYTES
from paxos_ray.machines.classes.deployed_class import argument_size
from paxos_ray.machines.classes.running_method import in_replicated_method, in_workflow
from paxos_ray.machines.errors import InvalidArguments, TooLarge, format_error
from paxos_ray.machines.user_code.by_value import Catalogue, LimitedBuffer, pack, refuse_object_ref
from paxos_ray.machines.user_code.reductions.common import reduce_converted
from paxos_ray.machines.values.scalar_types import ATOMS

MESSAGE_BYTES = 4 * ARGUMENT_BYTES
"""The size limit for a message and for all that a turn sends. Larger values bypass the log."""

MAX_STATE_BYTES = 2 * MESSAGE_BYTES
"""The highest `state_bytes` that a group can have."""


class _NotPlain(Exception):
    pass


class _PlainPickler(pickle.Pickler):
    def reducer_override(self, value: object) -> NoReturn:
        raise _NotPlain


def plain_pickle(value: Any) -> bytes | None:
    """Pickle a value made up only of built-in types. Returns None for any other value."""
    if type(value) in ATOMS:
        return pickle.dumps(value, 5)
    buffer = BytesIO()
    try:
        _PlainPickler(buffer, 5).dump(value)
    except _NotPlain:
        return None
    return buffer.getvalue()


def reduce_sent(value: Any) -> tuple[Any, ...] | None:
    """Reduce a part of an argument or a result. Raises `TypeError` for an ObjectRef."""
    try:
        refuse_object_ref(value)
    except TypeError:
        # Logs and journals from earlier releases have references, and must replay as they ran.
        if not (in_replicated_method() or in_workflow()):
            raise
    return reduce_converted(value)


def pack_arguments(
    client: Any,
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    known: Callable[[], Catalogue | None] = lambda: None,
    *,
    may_be_large: bool = False,
    max_bytes: int | None = None,
) -> bytes:
    """Pickle the arguments for a call to an actor on the client's island.

    `known` returns the classes that the actor already has. Raises `InvalidArguments`, or `TooLarge`
    unless `may_be_large` is set. Objects are pickled only up to `max_bytes`, if it is given.
    """
    arguments = args, kwargs
    buffer = None
    if max_bytes is not None:
        for argument in (*args, *kwargs.values()):  # copying gigabytes would take seconds
            if type(argument) is bytes and len(argument) > max_bytes:
                raise too_large(f"the arguments of {method} have over", max_bytes, max_bytes)
    try:
        if not kwargs and ATOMS.issuperset(map(type, args)):
            payload = pickle.dumps(arguments, 5)
        else:
            with home.set(client):
                payload = plain_pickle(arguments) or b""
                if not payload:
                    buffer = None if max_bytes is None else LimitedBuffer(max_bytes)
                    payload = pack(arguments, known(), reduce_sent, buffer)
    except Exception as error:
        if max_bytes is not None and buffer is not None and buffer.is_exceeded:
            raise too_large(f"the arguments of {method} have over", max_bytes, max_bytes) from None
        why = f"the arguments of {method} cannot be pickled: {format_error(error)}"
        raise InvalidArguments(why) from error
    size = argument_size(payload, args, kwargs)
    if size > MESSAGE_BYTES and not may_be_large:
        raise too_large(f"the arguments of {method} have", size)
    return payload


def too_large(subject: str, size: int, limit: int = MESSAGE_BYTES) -> TooLarge:
    """Build the error for a value that exceeds `limit`. `subject` must end with a verb."""
    advice = "put large values into a large_map, and pass their keys"
    if limit > MESSAGE_BYTES:
        advice = "split the data, or write it to files and pass their paths"
    return TooLarge(f"{subject} {size:,} bytes, and the limit is {limit:,}: {advice}")
