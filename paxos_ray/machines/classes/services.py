"""Services that a citizen provides to the objects in its replica.

They affect where and when work is done, but never its result. Without them, as in the simulator, an
object does all its work in the calling thread.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from paxos_ray.machines.context import Reading
from paxos_ray.machines.replies import Reply

if TYPE_CHECKING:
    from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord

OWN_PROCESS_BYTES = 1 << 20
"""The checkpoint size above which an object should run in its own process."""


class ObjectProcess(Protocol):
    """A separate process that runs one large object.

    The methods block until the result arrives. If the object's process dies, this process must also
    exit, because it can no longer stay consistent with the other replicas.
    """

    due: int | None
    """When the object's `tick` hook is next due."""

    def run(self, record: CallRecord) -> CallOutcome:
        """Call a method or a hook."""

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """Call a query."""

    def upgrade(self, successor: tuple[Any, ...], record: CallRecord) -> tuple[CallOutcome, bytes]:
        """Transfer the state to an object of a new class, described by a `Successor`.

        `record` carries the log position. Returns the outcome and the new checkpoint. On failure,
        the old object keeps running.
        """

    def start_checkpoint(self) -> Callable[[], bytes]:
        """Start checkpointing the current state while the object keeps serving calls.

        Returns a function that any thread can call to wait for the checkpoint. Both this method and
        that function can raise `CannotSnapshot`.
        """

    def start_digest(self) -> Callable[[], bytes]:
        """Start computing the current state's digest. Works like `start_checkpoint`."""


@dataclass(slots=True)
class ObjectServices:
    """The services for all objects of one replica."""

    start_process: Callable[[str, dict[str, Any]], ObjectProcess | None] | None = None
    """Loads a large object in its own process, given its name and snapshot.

    If this is None or returns None, the object is loaded in the current process.
    """

    run_in_fork: Callable[[Callable[[], bytes]], bytes] | None = None
    """Runs a function in a forked process and returns its result or raises its error.

    Other threads keep running in the meantime.
    """

    clock: Callable[[], float] = lambda: 0.0
    """Measures work in seconds. Call duration affects only when and where checkpoints are taken."""

    on_stale: Callable[[Any], None] | None = None
    """Called with a `DeployedObject` that needs a new checkpoint or its own process.

    If None, the checkpoint is taken inline during a call.
    """
