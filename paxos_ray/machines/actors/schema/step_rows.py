"""The rows and answers that concern checkpoints and detached steps. See `rows` for their form."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.keys import decode_key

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

ASKED: Final = "asked"  # it has no process yet, or that has not claimed it
CLAIMED: Final = "claimed"
FINISHED: Final = "finished"  # its process has committed its outcome
LOST: Final = "lost"  # it was given up

IN_USE: Final = "in use"  # Ray has queued the process until its resources are free
MISSING: Final = "missing"  # no node has them, and it has waited for long
DRAINED: Final = "drained"  # it has them, but on a node that is about to be removed
ERASED: Final = "erased"  # its actor was erased, which its process may not know yet
FENCED: Final = "fenced"  # its process has confirmed that it stores no more data

ALARMING_DEATHS: Final = 3
"""This many `StepDeaths` raise an alarm."""

_DIGEST_BYTES: Final = 16
_DIGEST_MARK: Final = b"digest"  # no pickle ends with it


class StepOrder(NamedTuple):
    """What an activation does to the attempt `number` at the step with this `tag`.

    - `ASK`: it is to run in a process, as the `step` with this key, with these `resources`. If
      earlier attempts have left output but no checkpoint, the `payload` is added to the output.
    - `STOP`: its outcome is not wanted, and its process has `grace_ms` to end.
    - `REPLACE`: likewise, although it has not failed, and another attempt follows.
    - `DROP`: its process is gone, and the journal has its outcome.
    - `SAVE`: it runs in the host, and the `payload` is its checkpoint.
    - `CLEAR`: the step will not run again, so it needs no checkpoint.
    - `RESET`: the step has had attempts both in hosts and in processes, and runs again. Unless it
      has a checkpoint, the `payload` is added to the output.
    - `END`: the step has failed or was cancelled, so its deaths no longer count.
    """

    action: str
    tag: str
    number: int = 0
    payload: bytes = b""
    step: str = ""
    resources: str = ""
    grace_ms: int = 0


class AttemptName(NamedTuple):
    """The attempt `number` at the step with this `tag`, in the run `id` of the actor `key`."""

    key: str
    id: str
    tag: str
    number: int

    @property
    def process(self) -> str:
        """The name of the attempt's process within the island. The tag is unique, even among
        runs."""
        return f"{self.tag}-{self.number}"


class Callee(NamedTuple):
    """A run that a step has waited for; or without a `run_id`, an actor that it has called."""

    group: str
    key: str
    run_id: str = ""

    def __str__(self) -> str:
        work = f"the run {self.run_id!r}" if self.run_id else "a call"
        return f"{work} of {self.group}[{decode_key(self.key)!r}]"


class StepCallee(NamedTuple):
    """The key of a row that says what a detached attempt waits for: its name, and a `Callee`."""

    key: str
    id: str
    tag: str
    number: int
    callee_group: str
    callee_key: str
    callee_run_id: str


class AttemptRecord(NamedTuple):
    """An attempt at a detached step. Its times are of the wall clock.

    - `step`, `resources`, `grace_ms`: see `StepOrder`.
    - `since_ms`: when it was asked for, and later when it was claimed.
    - `claimant`, `node`, `pid`: the random id of the process that has claimed it, the address of
      its node, and its id there. See also `Process.claimant`.
    - `reports`: how many of that process's reports have been applied.
    - `stop_ms`: when its grace ends; 0 while it is wanted.
    - `outcome`: that of its function, or why it is lost.
    - `shortage`: why its process has not got its `resources`, or cannot keep them; else empty.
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
    """What the attempts at a step leave to the next: a pickled `checkpoint`, how many processes
    were lost since it was saved, and whether a process has emitted something. From
    `Feature.STEP_DEATHS` on, `StepDeaths` counts in place of `losses`."""

    checkpoint: bytes = b""
    losses: int = 0
    has_output: bool = False


class StepDeaths(NamedTuple):
    """The last `losses` processes of the `step` with this key have died, and each has left the
    checkpoint with this `digest`."""

    step: str
    losses: int
    digest: bytes


class AttemptView(NamedTuple):
    """An attempt as its host and its process see it: its `record`, the `losses` of its step, and
    the numbers of that step's `earlier` attempts whose processes may still exist."""

    record: AttemptRecord
    losses: int
    earlier: list[int]
    is_island_full: bool

    def plain(self) -> tuple[object, ...]:
        """The view as it is sent."""
        return tuple(self._replace(record=tuple(self.record)))  # type: ignore[arg-type]

    @classmethod
    def parse(cls, plain: tuple[object, ...] | None) -> AttemptView | None:
        """The inverse of `plain`; None for an attempt that the store does not have."""
        if plain is None:
            return None
        view = cls._make(plain)
        return view._replace(record=AttemptRecord._make(view.record))


def with_digest(checkpoint: bytes, digest: bytes) -> bytes:
    """A pickled checkpoint with the `digest` of its value. Equal values can have other pickles."""
    return checkpoint + digest[:_DIGEST_BYTES] + _DIGEST_MARK


def digest_in(checkpoint: bytes) -> bytes:
    """The digest that `with_digest` has added, or else that of the pickle."""
    if checkpoint.endswith(_DIGEST_MARK):
        return checkpoint[-_DIGEST_BYTES - len(_DIGEST_MARK) : -len(_DIGEST_MARK)]
    return blake2b(checkpoint, digest_size=_DIGEST_BYTES).digest()


def name_in(key: str) -> str:
    """The name of the step with this key, which also has its digest and its occurrence."""
    name, _, _ = key.rsplit(":", 2)
    return name
