"""*Holders*, which retain idempotency keys and runs (rule "lifetimes").

A step retains the keys of its calls and the runs that those calls started. A run retains the runs
that it started with `start`. Nothing expires while it is retained. A holder releases everything
when the step's result is recorded, or when the run completes, is cancelled, is deleted or continues
as new.

A holder is a string: the group's tag, then the run's tag and, for a step, the step's tag. A run's
holder is therefore a prefix of its steps' holders. A key ends with its holder, so the two reach the
island together whichever path the call takes.

All of this is part of the stored state since `Feature.JOURNALS_2`.
"""

from hashlib import blake2b
from typing import Final

TAG_LENGTH: Final = 20

RUN_HOLDER_LENGTH: Final = 2 * TAG_LENGTH

STEP: Final = ""
"""A sentinel object name in a run's spent keys.

Its key is the tag of a step that is releasing what it retains.
"""

NOTES: Final = "\0 notes"
"""A sentinel object name among a step's keys. Its keys are the notes of the step's attempts."""

RESULT_GONE: Final = b"the result of this call is not stored any more"
"""A sentinel that replaces a call's digest. No real digest has its length."""

_MARK: Final = "\0 step "
_SUFFIX_LENGTH: Final = len(_MARK) + RUN_HOLDER_LENGTH + TAG_LENGTH


def tag_of(name: str) -> str:
    """Hash a name into a tag, which is one component of a holder."""
    return blake2b(name.encode("utf-8", "surrogatepass"), digest_size=TAG_LENGTH // 2).hexdigest()


def tag_of_run(key: str, id: str) -> str:
    """Return the tag for the run `id` on the actor `key`."""
    return tag_of(f"{len(key)} {key}{id}")


def holder_of_run(group_id: str, key: str, id: str) -> str:
    """Return the holder for the run `id` on the actor `key`."""
    return tag_of(group_id) + tag_of_run(key, id)


def with_holder(key: str, holder: str) -> str:
    """Append a step's `holder`, if there is one, to an idempotency `key`."""
    return key + _MARK + holder if holder else key


def holder_in(key: str) -> str:
    """Return an idempotency key's holder, or an empty string if it has none."""
    if len(key) < _SUFFIX_LENGTH or not key.startswith(_MARK, -_SUFFIX_LENGTH):
        return ""
    return key[len(_MARK) - _SUFFIX_LENGTH :]


def id_of_keyed_run(key: str, digest: bytes) -> str:
    """Derive a run ID from a call's idempotency key, so that every retry finds the run."""
    call = digest[:16]  # the form that all releases compute: see `call_digest`
    return blake2b(call + key.encode("utf-8", "surrogatepass"), digest_size=16).hexdigest()
