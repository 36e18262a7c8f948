"""The errors of fault injection."""

from __future__ import annotations

from paxos_ray.core.errors import PaxosError


class FaultRefused(PaxosError, RuntimeError):
    """A requested fault is not possible on this cluster. The message says what it needs."""


class DriverFailed(PaxosError, RuntimeError):
    """The driver, which breaks the network and nodes, has failed."""


class FaultSkipped(PaxosError, RuntimeError):
    """A fault is not possible in the present state of the island. It is skipped, and the report
    says why."""
