"""Durable execution for Pydantic AI agents.

This package uses only the public APIs of Pydantic AI and paxos_ray.
"""

from importlib.util import find_spec

if find_spec("pydantic_ai") is None:
    raise ModuleNotFoundError(
        "paxos_ray.agents needs Pydantic AI: pip install 'pydantic-ai-slim>=2.86,<3'",
        name="pydantic_ai",
    )

from paxos_ray.agents.approvals import Approval
from paxos_ray.agents.capability import PaxosDurability

__all__ = ["Approval", "PaxosDurability"]
