"""Replicated state machines, the sessions that make retries safe, and log entry bodies.

Like the core, this package is pure and deterministic: the same entries produce the same state in
every process.
"""

# Release 0.18 reads this name in a relay's process, to check whether that relay is too old.
from paxos_ray.machines.level import LEVEL as LEVEL
