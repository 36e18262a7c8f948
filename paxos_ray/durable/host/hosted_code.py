"""The interface between the pure host and whatever runs the users' code for it."""

from __future__ import annotations

from paxos_ray.durable.host.slots import HostedCode

__all__ = ["HostedCode"]
