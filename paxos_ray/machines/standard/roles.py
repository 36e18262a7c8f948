"""Roles, which tell clients what a standard object's method does.

Each method that changes an object declares one with `@change`. Clients derive their treatment of a
call from it, never from the name of the method or its parameters: whether a step's call gets an
idempotency key, whether it can be sent as a message, what the session holds afterward, and whether
an erased actor may still make it. Citizens ignore roles, so changing one needs no feature level.

Pick the constant that fits, and use `dataclasses.replace` for the differences.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final

Arguments = Mapping[str, Any]
"""A call's arguments by parameter name, without those that the caller omitted."""


class Action(Enum):
    """The purpose of a method. A *number* is a ticket, token, term or delivery."""

    WRITE = auto()
    """Changes data. A step's call gets an idempotency key and keeps its order on a full island."""

    MANAGE = auto()
    """Configures or coordinates. A retried step repeats the call."""

    REQUEST = auto()
    """Requests something for the session, and returns `(is_granted, number, …)`."""

    USE = auto()
    """Uses the session's number that is its first argument."""

    RENEW = auto()
    """Renews the lease of the session's number that is its first argument."""

    RELEASE = auto()
    """Gives up the session's number that is its first argument."""

    REVOKE = auto()
    """Ends the number that is its first argument, for any session. Returns whether it was held."""

    END_WAIT = auto()
    """Ends the wait of the session's ticket that is its first argument.

    Returns `"cancelled"`, `"passed"`, `"gone"`, or anything else if the grant is now held.
    """


class Ends(Enum):
    """Which of the session's holdings in the object a call gives up, unless it is itself held."""

    NOTHING = auto()
    FIRST_ARGUMENT = auto()
    ANY = auto()


class Effect(Enum):
    """What a write does to the values of a queue, list or set."""

    OTHER = auto()
    CLEAR = auto()
    ADD = auto()
    ADD_MANY = auto()


@dataclass(frozen=True, slots=True)
class Role:
    """What a method does, as far as clients must know.

    Attributes:
        is_repeatable: Whether a second application is harmless, so that a call without an
            idempotency key needs no warning.
        is_key_optional: Whether the call counts toward a step's separate limit of keys for queues.
            In a run with a journal version below 5, only such calls can continue past their limit.
        is_per_key: Whether the call changes only the key that is its first argument.
        is_cleanup: Whether the call stores none of the caller's data, and other callers may depend
            on it. A method or step can still make it after its actor was erased.
        holds_if: Returns whether a call leaves something that belongs to the session. By default,
            only requests do.
        holds_key: Whether what such a call leaves is the key that is its first argument.
        effect: Lets a step that runs again with other values repeat its `clear`.
        lease: The parameter that contains the length of the grant's lease.
    """

    action: Action
    is_repeatable: bool = False
    is_key_optional: bool = False
    is_cleanup: bool = False
    holds_if: Callable[[Arguments], bool] | None = None
    holds_key: bool = False
    ends: Ends = Ends.NOTHING
    lease: str | None = None
    effect: Effect = Effect.OTHER
    is_per_key: bool = False


WRITE: Final = Role(Action.WRITE)
"""A write that must not be applied twice, such as an append."""

SET: Final = replace(WRITE, is_repeatable=True)
"""A write that is harmless to repeat, such as setting a key."""

DELETE: Final = replace(SET, is_cleanup=True)
"""A write that only removes data, and is harmless to repeat."""

MANAGE: Final = Role(Action.MANAGE)
"""A call that a retried step must repeat, such as closing a gate."""

CONFIGURE: Final = replace(MANAGE, is_cleanup=True)
"""A call that is made whenever a handle is created."""

REQUEST: Final = Role(Action.REQUEST, lease="lease_ms")
USE: Final = Role(Action.USE)
RENEW: Final = Role(Action.RENEW, is_cleanup=True, lease="lease_ms")
RELEASE: Final = Role(Action.RELEASE, is_cleanup=True, ends=Ends.FIRST_ARGUMENT)
REVOKE: Final = Role(Action.REVOKE, is_cleanup=True, ends=Ends.FIRST_ARGUMENT)
CANCEL: Final = Role(Action.END_WAIT, is_cleanup=True, ends=Ends.FIRST_ARGUMENT)
