"""Rows and responses for checkpoints and detached steps. See `rows` for the format."""

from hashlib import blake2b
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import Plain, fields_of, plain_row

ASK: Final = "ask"
STOP: Final = "stop"
REPLACE: Final = "replace"
DROP: Final = "drop"
SAVE: Final = "save"
CLEAR: Final = "clear"
RESET: Final = "reset"
END: Final = "end"
ACTIONS: Final = ASK, STOP, REPLACE, DROP, SAVE, CLEAR, RESET, END
"""See `StepOrder`."""

ASKED: Final = "asked"  # the attempt has no process yet, or the process has not claimed it
CLAIMED: Final = "claimed"
FINISHED: Final = "finished"  # its process has committed its outcome
LOST: Final = "lost"  # it was abandoned

IN_USE: Final = "in use"  # Ray has queued the process until its resources are free
MISSING: Final = "missing"  # no node has the resources, even after a long wait
DRAINED: Final = "drained"  # the resources are on a node that is about to be removed
ERASED: Final = "erased"  # its actor was erased, which its process may not know yet
FENCED: Final = "fenced"  # its process has confirmed that it stores no more data

ALARMING_DEATHS: Final = 3
"""This many `StepDeaths` raise an alarm."""

_REQUEST_MARK: Final = "\x00request\x00"
_DIGEST_BYTES: Final = 16
_DIGEST_MARK: Final = b"digest"  # no pickle ends with it


class StepOrder(NamedTuple):
    """An activation's action on attempt `number` at the step identified by `tag`.

    - `ASK`: Run the attempt in a process with the given `resources`. `step` is the step's key. If
      earlier attempts left output but no checkpoint, append `payload` to the output.
    - `STOP`: The outcome is no longer wanted, and the process has `grace_ms` to exit.
    - `REPLACE`: Like `STOP`, but the attempt has not failed and another one follows.
    - `DROP`: The process is gone, and the outcome is in the journal.
    - `SAVE`: Store `payload` as the checkpoint of an attempt that runs in the host.
    - `CLEAR`: The step will not run again, so it needs no checkpoint.
    - `RESET`: The step is running again after attempts in both hosts and processes. Unless it has a
      checkpoint, append `payload` to the output.
    - `END`: The step failed or was cancelled, so its deaths no longer count.
    """

    action: str
    tag: str
    number: int = 0
    payload: bytes = b""
    step: str = ""
    resources: str = ""
    grace_ms: int = 0


class AttemptName(NamedTuple):
    """Identifies an attempt by actor `key`, run `id`, step `tag` and attempt `number`."""

    key: str
    id: str
    tag: str
    number: int

    @property
    def process(self) -> str:
        """The island-wide name of the attempt's process. Tags are unique even across runs."""
        return f"{self.tag}-{self.number}"


class Callee(NamedTuple):
    """A run that a step waited for or, if `run_id` is empty, an actor that it called.

    For a request, `run_id` is followed by a mark and the request's idempotency key. Hosts running
    0.16 find no such run, so they do not wait for it.
    """

    group: str
    key: str
    run_id: str = ""

    def with_request(self, idempotency_key: str) -> Callee:
        """Return the callee for a request to this run."""
        return self._replace(run_id=self.run_id + _REQUEST_MARK + idempotency_key)

    @property
    def run(self) -> Callee:
        """The callee for the whole run, even if this one is a request."""
        run_id, _, _ = self.run_id.partition(_REQUEST_MARK)
        return Callee(self.group, self.key, run_id)

    @property
    def request_key(self) -> str:
        """The request's idempotency key, or "" for a run or call."""
        _, _, idempotency_key = self.run_id.partition(_REQUEST_MARK)
        return idempotency_key

    def __str__(self) -> str:
        work = f"the run {self.run.run_id!r}" if self.run_id else "a call"
        if self.request_key:
            work = f"a request to {work}"
        return f"{work} of {self.group}[{decode_key(self.key)!r}]"


class StepCallee(NamedTuple):
    """A row key that pairs a detached attempt's name with a `Callee` it is waiting for."""

    key: str
    id: str
    tag: str
    number: int
    callee_group: str
    callee_key: str
    callee_run_id: str

    @property
    def callee(self) -> Callee:
        """The callee that the last three fields name."""
        return Callee(self.callee_group, self.callee_key, self.callee_run_id)


class AttemptRecord(NamedTuple):
    """An attempt at a detached step. All times are wall-clock times.

    See `StepOrder` for `step`, `resources` and `grace_ms`.

    Attributes:
        since_ms: When the attempt was requested or, later, when it was claimed.
        claimant: The random ID of the process that claimed it. See also `Process.claimant`.
        node: The address of the claimant's node.
        pid: The claimant's process ID on that node.
        reports: How many of the claimant's reports have been applied.
        stop_ms: When the grace period ends, or 0 while the attempt is wanted.
        outcome: The function's outcome, or the reason the attempt was lost.
        shortage: Why the process has not received its resources or cannot keep them, or empty.
    """

    step: str
    resources: str
    grace_ms: int
    since_ms: int
    state: str = ASKED
    claimant: str = ""
    node: str = ""
    pid: int = 0
    reports: int = 0
    stop_ms: int = 0
    is_replaced: bool = False
    outcome: bytes = b""
    shortage: str = ""


class StepProgress(NamedTuple):
    """The state that carries over between a step's attempts.

    Attributes:
        checkpoint: The pickled checkpoint.
        losses: How many processes were lost since it was saved. Superseded by `StepDeaths` since
            `Feature.STEP_DEATHS`.
        has_output: Whether a process has emitted output.
    """

    checkpoint: bytes = b""
    losses: int = 0
    has_output: bool = False


class StepDeaths(NamedTuple):
    """Counts a step's consecutive process deaths that left the same checkpoint.

    `step` is the step's key, `losses` the count, and `digest` the checkpoint's digest.
    """

    step: str
    losses: int
    digest: bytes


class AttemptView(NamedTuple):
    """An attempt's `record` and context, as seen by its host and process.

    `losses` is its step's loss count. `earlier` lists the numbers of the step's earlier attempts
    whose processes may still exist.
    """

    record: AttemptRecord
    losses: int
    earlier: list[int]
    is_island_full: bool

    def plain(self) -> Plain[AttemptView]:
        """Convert to the wire format."""
        return plain_row(self._replace(record=tuple(self.record)))  # type: ignore[arg-type]

    @classmethod
    def parse(cls, plain: Plain[AttemptView] | None) -> AttemptView | None:
        """Parse the output of `plain`, passing through None for an unknown attempt."""
        if plain is None:
            return None
        view = cls._make(fields_of(plain))
        return view._replace(record=AttemptRecord._make(view.record))


def with_digest(checkpoint: bytes, digest: bytes) -> bytes:
    """Append a value's `digest` to its pickle, since equal values can pickle differently."""
    return checkpoint + digest[:_DIGEST_BYTES] + _DIGEST_MARK


def digest_in(checkpoint: bytes) -> bytes:
    """Return the digest added by `with_digest`, falling back to hashing the pickle."""
    if checkpoint.endswith(_DIGEST_MARK):
        return checkpoint[-_DIGEST_BYTES - len(_DIGEST_MARK) : -len(_DIGEST_MARK)]
    return blake2b(checkpoint, digest_size=_DIGEST_BYTES).digest()


def name_in(key: str) -> str:
    """Extract the name from a step key, which also contains a digest and an occurrence."""
    name, _, _ = key.rsplit(":", 2)
    return name
