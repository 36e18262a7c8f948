"""The *holders* of idempotency keys and of runs: rule "lifetimes".

A step retains the keys of its calls, and the runs that these calls have started. A run retains
those that it has started with `start`. Nothing expires while it is retained. A holder lets go when
the step's result is recorded, or when the run completes, is cancelled, is deleted or continues as
new.

A holder is a text: the tag of a group, followed by that of a run, and for a step by its own. So the
holder of a run is a prefix of those of its steps. A key ends with its holder, which therefore
reaches the island together with the key, by whatever way the call takes.

All of this is part of the stored state, from `Feature.JOURNALS_2` on.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

TAG_LENGTH: Final = 20

RUN_HOLDER_LENGTH: Final = 2 * TAG_LENGTH

STEP: Final = ""
"""In place of an object among the spent keys of a run. The key is the tag of a step that lets
go."""

RESULT_GONE: Final = b"the result of this call is not stored any more"
"""In place of the digest of a call, which is shorter."""

_MARK: Final = "\0 step "
_SUFFIX_LENGTH: Final = len(_MARK) + RUN_HOLDER_LENGTH + TAG_LENGTH


def tag_of(name: str) -> str:
    """A part of a holder."""
    return blake2b(name.encode("utf-8", "surrogatepass"), digest_size=TAG_LENGTH // 2).hexdigest()


def tag_of_run(key: str, id: str) -> str:
    """The part of a holder that stands for the run `id` of the actor `key`."""
    return tag_of(f"{len(key)} {key}{id}")


def holder_of_run(group_id: str, key: str, id: str) -> str:
    """The holder that stands for the run `id` of the actor `key`."""
    return tag_of(group_id) + tag_of_run(key, id)


def with_holder(key: str, holder: str) -> str:
    """The idempotency key that a step retains. Without a `holder`, it is just `key`."""
    return key + _MARK + holder if holder else key


def holder_in(key: str) -> str:
    """The holder of an idempotency key; empty if it has none."""
    if len(key) < _SUFFIX_LENGTH or not key.startswith(_MARK, -_SUFFIX_LENGTH):
        return ""
    return key[len(_MARK) - _SUFFIX_LENGTH :]


def id_of_keyed_run(key: str, digest: bytes) -> str:
    """The id of the run that a call with this idempotency key starts. Each retry must find it."""
    call = digest[:16]  # the half that all releases compute: see `call_digest`
    return blake2b(call + key.encode("utf-8", "surrogatepass"), digest_size=16).hexdigest()
