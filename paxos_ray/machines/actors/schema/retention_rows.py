"""How long runs, keys and idle actors are retained, and by whom. See `turns.retention`."""

from hashlib import blake2b
from math import inf
from typing import Final, NamedTuple

KEEP_RUNS: Final = "keep_runs_s"
KEEP_FAILED_RUNS: Final = "keep_failed_runs_s"
KEEP_IDLE_ACTORS: Final = "keep_idle_actors_s"

DEFAULT_KEEP_S: Final = {KEEP_RUNS: 86_400.0, KEEP_FAILED_RUNS: inf, KEEP_IDLE_ACTORS: inf}


class Override(NamedTuple):
    """A retention period set without the class while deployment `version` was current."""

    keep_s: float
    version: int


class RetentionSummary(NamedTuple):
    """The status of one retention period.

    Attributes:
        keep_s: The period that applies now.
        planned_s: The period that will apply once the current deployment succeeds.
        inherited_s: The value for the next deployment if it does not specify this period, or None
            to omit the field.
        deleted: The number of runs or actors deleted under this setting.
    """

    keep_s: float
    planned_s: float
    inherited_s: float | None
    deleted: int


# -- idle actors ---------------------------------------------------------------------------
#
# Idle-actor definitions shared by hosts and the store. See `runs.idle_actors`.

MAX_KEEP_MS: Final = 1 << 50


def keep_ms_of(keep_s: float) -> int:
    """Convert an opt-in retention period to milliseconds, with 0 meaning forever."""
    return 0 if keep_s == inf else int(min(1000 * keep_s, MAX_KEEP_MS))


def slack_ms(keep_ms: int) -> int:
    """Return the tolerance for a retention period. Part of `Feature.RETENTION`."""
    return keep_ms // 20 + 1


class IdleCheck(NamedTuple):
    """When the store next checks an actor (see `Schedule`).

    The actor's runs with IDs below `next_run` are known to be completed or cancelled.
    """

    number: int
    due: int
    every: None
    next_run: str


class Watch(NamedTuple):
    """Records that a slot's owners have reported actor activity without a gap.

    Attributes:
        keep_ms: The retention period that they report for.
        ready: The stamp at which they will have reported for long enough.
        vacant_since: If the slot has no owner, the stamp at which it became vacant.
    """

    keep_ms: int
    ready: int
    vacant_since: int = 0


# -- holders -------------------------------------------------------------------------------
#
# *Holders*, which retain idempotency keys and runs (rule "lifetimes").
#
# A step retains the keys of its calls and the runs that those calls started. A run retains the runs
# that it started with `start`. Nothing expires while it is retained. A holder releases everything
# when the step's result is recorded, or when the run completes, is cancelled, is deleted or
# continues as new.
#
# A holder is a string: the group's tag, then the run's tag and, for a step, the step's tag. A run's
# holder is therefore a prefix of its steps' holders. A key ends with its holder, so the two reach
# the island together whichever path the call takes.
#
# All of this is part of the stored state since `Feature.JOURNALS_2`.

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
