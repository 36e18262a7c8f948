"""Errors of the core. An invalid local call raises one; an invalid request of a peer is answered
`Denied`."""

from __future__ import annotations

from paxos_ray.released_names import keep_names


class PaxosError(Exception):
    """Base of all errors that this package raises."""


class InvalidCitizen(PaxosError, ValueError):
    """A citizen's description is malformed; the message names the field."""


class InvalidGovernment(PaxosError, ValueError):
    """A government breaks one of its rules; the message names the rule."""


class InvalidArgument(PaxosError, ValueError):
    """An argument has the wrong type or value. The call changed nothing."""


class AlreadyFounded(PaxosError, RuntimeError):
    """`bootstrap`, `refound` or `join` on a Legislator that already belongs to an island."""


class NotFounded(PaxosError, RuntimeError):
    """A call that needs an island, before `bootstrap`, `refound` or `join`."""


keep_names(__name__)
