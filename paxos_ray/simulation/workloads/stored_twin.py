"""A replica whose tables lie in a state file, beside one that has them in memory.

It gets the same entries and queries, and must give the same answers. Meanwhile it makes checkpoints
at random, its disk fails, and it crashes and replays the log.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from random import Random
from typing import Any, Final

from paxos_ray.core.log import Entry
from paxos_ray.machines import Replica
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.machines.stored.tables import Checkpoint, StoredTables
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.simulation.workloads.actor_ledger import GROUP
from paxos_ray.simulation.world.monitor import Violation
from paxos_ray.simulation.world.state_file import SimulatedStateFile

SAME_STATE: Final = "same state anywhere"
BAD_READ: Final = "a bad read is no reply"
SOUND_FILE: Final = "the rows of a file add up to its totals"


class StoredTwin:
    """It begins with the present state of the `original`. Its choices come from its own `random`,
    so the rest of a schedule is the same without it."""

    def __init__(self, random: Random, original: Replica) -> None:
        self._random = random
        self._cache_bytes = random.choice((0, 2_000, 1 << 20))
        self._checkpoint_share = random.choice((0.1, 0.5, 1.0))
        self._failure_share = 0.0
        self._has_failed = False
        self._file = SimulatedStateFile(self._fails, rows_per_scan=random.choice((1, 3, 1_000)))
        self._initial = pickle.dumps(original.snapshot())
        self._log: list[Entry] = []  # since the last checkpoint that was written
        self._checkpoint: Checkpoint | None = None
        self._head = b""  # of the checkpoint, until that is written
        self._entries_in_checkpoint = 0
        self._restart()

    def apply(self, entry: Entry, expected: object, original: Replica) -> None:
        """Apply an entry whose outcome in the `original` was `expected`."""
        self._compare(
            lambda: (self._replica.apply(entry), *_figures_of(self._replica)),
            (expected, *_figures_of(original)),
        )
        self._log.append(entry)
        if self._random.random() < self._checkpoint_share:
            self._advance_checkpoint()
        if self._random.random() < 0.02:
            self._restart()
        if self._random.random() < 0.02:
            self.check(original)

    def ask(self, query: tuple[str, str, tuple[Any, ...]], expected: object) -> None:
        """Ask what the original has answered with `expected`."""
        self._compare(lambda: self._replica.ask(*query), expected)

    def check(self, original: Replica) -> None:
        """Compare the whole states, and read the whole file."""
        self._compare(lambda: self._replica.digests(), original.digests())
        if self._tables.is_in_file and (damaged := run_steps(self._tables.damage())):
            raise Violation(SOUND_FILE, f"those of {damaged} do not")

    def _compare(self, work: Callable[[], object], expected: object) -> None:
        """Do the work while reads may fail. If one does, restart and do it again."""
        self._failure_share = 0.005
        self._has_failed = False
        try:
            found = work()
        except UnreadableState:
            self._restart()
            found = work()
        else:
            if self._has_failed:
                raise Violation(
                    BAD_READ, f"after a failed read, there is the answer {found!r:.300}"
                )
        self._failure_share = 0.0
        if found != expected:
            raise Violation(SAME_STATE, f"on disk {found!r:.500}, in memory {expected!r:.500}")

    def _fails(self) -> bool:
        fails = self._random.random() < self._failure_share
        self._has_failed |= fails
        return fails

    def _advance_checkpoint(self) -> None:
        """Take its next step. Entries and crashes come between the steps."""
        if self._checkpoint is None:
            self._checkpoint, head = self._replica.checkpoint()
            self._head = pickle.dumps(head)
            self._entries_in_checkpoint = len(self._log)
        elif self._head:
            self._write(self._checkpoint)
        else:
            self._tables.finish(self._checkpoint)
            self._checkpoint = None

    def _write(self, checkpoint: Checkpoint) -> None:
        self._failure_share = self._random.choice((0.0, 0.0, 0.1))
        try:
            self._tables.write(checkpoint, [self._head])
        except (OSError, UnreadableState):
            self._tables.give_up()
            self._checkpoint = None
        else:
            del self._log[: self._entries_in_checkpoint]
        self._failure_share = 0.0
        self._head = b""

    def _restart(self) -> None:
        """Lose all that is not in the file or in the log."""
        self._failure_share = 0.0
        self._checkpoint = None
        self._tables = StoredTables(self._file, self._cache_bytes)
        self._replica = Replica(stored=self._tables)
        self._replica.restore(pickle.loads(b"".join(self._tables.head()) or self._initial))
        for entry in self._log:
            self._replica.apply(entry)


def _figures_of(replica: Replica) -> tuple[int | None, int | None]:
    """Those that decide about later entries of the log."""
    store = replica.standard(GROUP, ActorStore)
    return replica.due(), None if store is None else store.size_bytes
