"""The checkpoint of a step as the store keeps it: see `StepContext.checkpoint`.

An attempt that goes on from a checkpoint skips the work before it. So besides the user's value, a
checkpoint says how many calls and how much output that work has had. Without the first, a new call
that equals an earlier one would get that one's idempotency key. Without the second, followers could
not be told which part of the earlier output is still valid.
"""

from __future__ import annotations

import pickle
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from paxos_ray.client.home import AtHome
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflow_contexts.step_calls import MAX_KEYS
from paxos_ray.machines.classes.call_digest import content_digest
from paxos_ray.machines.errors import (
    InvalidArguments,
    TooLarge,
    format_error,
)

MAX_CHECKPOINT_BYTES: Final = 1 << 20

MAX_CHECKPOINT_CALLS: Final = 2 * MAX_KEYS
"""The most different calls and starts that a checkpoint counts, over all attempts."""


class Checkpoint(NamedTuple):
    """The checkpoint of a step. It is stored as a plain tuple, from which earlier releases have
    left out the fields that have defaults."""

    payload: bytes
    """The pickle of the user's value."""
    generation: int
    """The generation of the code that has pickled the value."""
    calls: dict[str, int] | None = None
    """How often the step has made each call so far, by the call's digest."""
    outputs: int | None = None
    """How many values it has emitted so far; None if that is not known."""

    def pack(self) -> bytes:
        """The checkpoint as it is stored. Raises `TooLarge` if it counts too many calls."""
        if len(self.calls or ()) > MAX_CHECKPOINT_CALLS:
            raise TooLarge(
                f"a checkpoint can follow {MAX_CHECKPOINT_CALLS:,} different calls that get "
                "idempotency keys or start runs: use several steps"
            )
        return pickle.dumps(tuple(self), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Checkpoint:
        """The inverse of `pack`. It ignores the fields that later releases append."""
        return cls(*pickle.loads(packed)[: len(cls._fields)])


def pickle_value(code: ActorClass, value: Any) -> bytes:
    """The `Checkpoint.payload` for a value. Raises `InvalidArguments`, `TooLarge`."""
    try:
        payload = code.pack_value(value)
    except Exception as error:
        why = f"the checkpoint cannot be pickled: {format_error(error)}"
        raise InvalidArguments(why) from error
    if len(payload) > MAX_CHECKPOINT_BYTES:
        raise TooLarge(
            f"the checkpoint has {len(payload):,} bytes, and the limit is "
            f"{MAX_CHECKPOINT_BYTES:,}. Save the data in a file or a large_map, and its "
            "name as the checkpoint"
        )
    return payload


def value_digest(code: ActorClass, value: Any, payload: bytes) -> bytes:
    """A digest by which the store sees whether a detached step has made progress since its last
    checkpoint. Equal values can have different pickles, so the `payload` is only a fallback."""
    try:
        with AtHome(code.client):
            return content_digest("", ([], {}), (value,), {})  # as the only argument of a call
    except Exception:  # noqa: BLE001 - it can be pickled, but not be compared
        return blake2b(payload).digest()
