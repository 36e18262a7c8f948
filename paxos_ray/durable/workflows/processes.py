"""The processes in which a run has worked, as its journal records them."""

from __future__ import annotations

from typing import NamedTuple, Self

from paxos_ray.durable.workflows.journal import PackedProcess
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord

EMBEDDED_NODE = "embedded"
"""The id and the address of the node of an embedded island."""


class Process(NamedTuple):
    """The process `pid` on the node with this `address`. `worker` is the beginning of Ray's id for
    it, since pids are reused. Both of Ray's ids are in hex, and empty on a test island."""

    address: str
    pid: int
    node_id: str = ""
    worker: str = ""

    def pack(self) -> PackedProcess:
        """The process as `Entry.process` has it."""
        return self.address, self.pid, bytes.fromhex(self.node_id), bytes.fromhex(self.worker)

    @classmethod
    def unpack(cls, packed: PackedProcess) -> Self:
        """The inverse of `pack`."""
        address, pid, node_id, worker = packed
        return cls(address, pid, node_id.hex(), worker.hex())

    def claimant(self, token: str) -> str:
        """The process's `AttemptRecord.claimant`, with a random `token`."""
        return f"{token}/{self.node_id}/{self.worker}"

    @classmethod
    def of_claim(cls, record: AttemptRecord) -> Self:
        """The process that has claimed a detached attempt. Before release 0.13, a claimant is only
        a token."""
        _, *ids = record.claimant.split("/")
        return cls(record.node, record.pid, *ids)
