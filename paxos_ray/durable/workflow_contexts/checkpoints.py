"""The stored form of a step's checkpoint. See `StepContext.checkpoint`.

An attempt that resumes from a checkpoint skips the work before it, so a checkpoint records that
work's call and output counts along with the user's value. Without the call counts, a new call that
equals an earlier one would reuse its idempotency key. Without the output count, followers could not
be told which part of the earlier output is still valid.
"""

import pickle
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from paxos_ray.client.home import home
from paxos_ray.durable.calling.call_keys import MAX_KEYS
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.workflow_contexts.key_limit import Budget
from paxos_ray.machines.classes.call_digest import content_digest
from paxos_ray.machines.errors import (
    InvalidArguments,
    TooLarge,
    format_error,
)

MAX_CHECKPOINT_BYTES: Final = 1 << 20

MAX_CHECKPOINT_CALLS: Final = len(Budget) * MAX_KEYS
"""The maximum number of distinct calls and starts in a checkpoint, across all attempts."""


class Checkpoint(NamedTuple):
    """A step's checkpoint, stored as a plain tuple.

    Tuples written by earlier releases omit the fields that have defaults.
    """

    payload: bytes
    """The user's value, pickled."""
    generation: int
    """The generation of the code that pickled the value."""
    calls: dict[str, int] | None = None
    """How many times the step has made each call so far, keyed by call digest."""
    outputs: int | None = None
    """How many values the step has emitted so far, or None if unknown."""
    free_numbers: tuple[tuple[str, int, int], ...] = ()
    """A `FreeNumber` for each refused call that the step has not repeated yet."""
    rounds: dict[str, int] | None = None
    """The round of each object whose `clear` the step has repeated. See `RepeatedClears`."""
    overflows: int = 0
    """How many checkpoints have followed calls without keys. See `KeyLimit`."""

    def pack(self) -> bytes:
        """Serialize the checkpoint, or raise `TooLarge` if it tracks too many calls."""
        if len(self.calls or ()) > MAX_CHECKPOINT_CALLS:
            raise TooLarge(
                f"a checkpoint can track at most {MAX_CHECKPOINT_CALLS:,} different calls that "
                "get idempotency keys or start runs: use several steps"
            )
        return pickle.dumps(tuple(self), 5)

    @classmethod
    def unpack(cls, packed: bytes) -> Checkpoint:
        """Deserialize the result of `pack`, ignoring any fields that later releases append."""
        return cls(*pickle.loads(packed)[: len(cls._fields)])


def pickle_value(code: ActorClass, value: Any) -> bytes:
    """Pickle a value for `Checkpoint.payload`, or raise `InvalidArguments` or `TooLarge`."""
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
    """Return the digest that tells the store whether a detached step has made progress.

    Equal checkpoint values can have different pickles, so `payload` is only a fallback.
    """
    try:
        with home.set(code.client):
            return content_digest("", ([], {}), (value,), {})  # as the only argument of a call
    except Exception:  # noqa: BLE001 - the value can be pickled but not compared
        return blake2b(payload).digest()
