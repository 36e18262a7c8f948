"""Exceptions raised by the core.

Only invalid local calls raise. An invalid request from a peer gets a `Denied` reply.
"""

from paxos_ray.released_names import keep_names


class PaxosError(Exception):
    """Base class for all errors that this package raises."""


class InvalidCitizen(PaxosError, ValueError):
    """A citizen's description is malformed; the message names the field."""


class InvalidGovernment(PaxosError, ValueError):
    """A government violates an invariant, which the message names."""


class InvalidArgument(PaxosError, ValueError):
    """An argument has the wrong type or value. The call had no effect."""


class AlreadyFounded(PaxosError, RuntimeError):
    """The Legislator already belongs to an island, so it cannot found or join one.

    Raised by `bootstrap`, `refound` and `join`.
    """


class NotFounded(PaxosError, RuntimeError):
    """A method that needs an island was called before `bootstrap`, `refound` or `join`."""


keep_names(__name__)
