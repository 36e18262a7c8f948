"""Fault injection errors."""

from paxos_ray.core.errors import PaxosError


class FaultRefused(PaxosError, RuntimeError):
    """A requested fault is not possible on this cluster. The message says what it needs."""


class DriverFailed(PaxosError, RuntimeError):
    """The driver that injects network and node failures has failed."""


class FaultSkipped(PaxosError, RuntimeError):
    """A fault is not possible in the island's current state.

    The fault is skipped, and the report says why.
    """
