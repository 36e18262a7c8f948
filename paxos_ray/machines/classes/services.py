"""The services that a citizen offers to the objects of its replica.

They decide where and when work is done, never its result. Without them, as in the simulator, an
object does everything in the calling thread.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord
from paxos_ray.machines.context import Reading
from paxos_ray.machines.replies import Reply


class ObjectProcess(Protocol):
    """Another process, which runs one large object. Its methods wait for the result. If that
    process has died, this one must end, too, as it cannot stay equal to the other replicas."""

    due: int | None
    """When the object's hook `tick` is due next."""

    def run(self, record: CallRecord) -> CallOutcome:
        """Call a method or a hook."""
        ...

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """Call a query."""
        ...

    def upgrade(self, successor: tuple[Any, ...], record: CallRecord) -> tuple[CallOutcome, bytes]:
        """Let an object of another class, a `Successor`, take over the state. `record` has the
        place in the log. Also returns the new checkpoint. If it fails, the old object continues."""
        ...

    def start_checkpoint(self) -> Callable[[], bytes]:
        """Begin to make a checkpoint of the present state, while the object serves further calls.
        Returns a function that waits for it, in any thread. Both raise `CannotSnapshot`."""
        ...

    def start_digest(self) -> Callable[[], bytes]:
        """Begin to make the digest of the present state, in the manner of `start_checkpoint`."""
        ...


@dataclass(slots=True)
class ObjectServices:
    """The services for all objects of one replica."""

    start_process: Callable[[str, dict[str, Any]], ObjectProcess | None] | None = None
    """Loads a large object in a process of its own, given its name and snapshot. If this is None,
    or returns None, the object is loaded here."""

    run_in_fork: Callable[[Callable[[], bytes]], bytes] | None = None
    """Runs a function in a forked copy of this process, and returns or raises its result. Other
    threads continue meanwhile."""

    clock: Callable[[], float] = lambda: 0.0
    """Seconds of work. The time of a call only decides when and where a checkpoint is made."""

    on_stale: Callable[[Any], None] | None = None
    """Called with a `DeployedObject` that should get a new checkpoint, or a process of its own. If
    None, a call makes the checkpoint itself."""
