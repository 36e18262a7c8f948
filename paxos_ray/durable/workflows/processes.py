"""The processes that executed a run, as recorded in its journal."""

from typing import NamedTuple, Self

from paxos_ray.durable.workflows.journal import PackedProcess
from paxos_ray.machines.actors.schema.step_rows import AttemptRecord

EMBEDDED_NODE = "embedded"
"""The node ID and address of an embedded island."""


class Process(NamedTuple):
    """A process, identified by its node's `address` and its `pid`.

    `worker` is a prefix of Ray's worker ID, which is needed because PIDs are reused. Both Ray IDs
    are hexadecimal, and are empty on a test island.
    """

    address: str
    pid: int
    node_id: str = ""
    worker: str = ""

    def pack(self) -> PackedProcess:
        """Return the form stored in `Entry.process`."""
        return self.address, self.pid, bytes.fromhex(self.node_id), bytes.fromhex(self.worker)

    @classmethod
    def unpack(cls, packed: PackedProcess) -> Self:
        """Rebuild a process from the output of `pack`."""
        address, pid, node_id, worker = packed
        return cls(address, pid, node_id.hex(), worker.hex())

    def claimant(self, token: str) -> str:
        """Return this process's `AttemptRecord.claimant`, given a random token."""
        return f"{token}/{self.node_id}/{self.worker}"

    @classmethod
    def of_claim(cls, record: AttemptRecord) -> Self:
        """Return the process that claimed a detached attempt.

        Claimants stored before release 0.13 contain only a token.
        """
        _, *ids = record.claimant.split("/")
        return cls(record.node, record.pid, *ids)
