"""Runs a replica backed by a state file alongside an in-memory replica.

The twin receives the same entries and queries, and must return the same results. It also manages
its two files as a citizen would (see `citizen.persistence`). Generators stand in for the citizen's
threads, with entries and crashes interleaved between their steps.
"""

import pickle
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator
from random import Random
from typing import Any, Final

from paxos_ray.core.log import Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.stored.file import UnreadableState
from paxos_ray.machines.stored.tables import Checkpoint, StoredTables, TableName
from paxos_ray.machines.values.digest import run_steps
from paxos_ray.storage.pairing import new_label, unadopted_among
from tests.simulator.workloads.actor_ledger import GROUP
from tests.simulator.world.citizen_file import Saved, SimulatedCitizenFile
from tests.simulator.world.monitor import Violation
from tests.simulator.world.state_file import SimulatedStateFile

SAME_STATE: Final = "same state anywhere"
BAD_READ: Final = "a bad read is no reply"
SOUND_FILE: Final = "the rows of a file add up to its totals"
PAIRED: Final = "the head and the rows are of one checkpoint"
LOG_CONTINUES: Final = "the log continues the checkpoint"

type _Steps = Iterator[None]


class StoredTwin:
    """A replica whose tables are stored in a state file.

    It starts from the current state of `original` and tallies its events in `counts`. It uses its
    own generator, `random`, so the rest of the schedule is the same with or without it.
    """

    _replica: Replica
    _tables: StoredTables
    _scrub: Generator[None, None, list[TableName]] | None

    def __init__(self, random: Random, original: Replica, counts: Counter[str]) -> None:
        self._random = random
        self._counts = counts
        self._cache_bytes = random.choice((0, 2_000, 2_000, 1 << 20))
        self._checkpoint_share = random.choice((0.15, 0.5, 1.0))
        self._conversion_share = random.choice((0.4, 1.0))
        self._flush_share = random.choice((0.0, 0.3))
        self._failure_share = 0.0
        self._has_failed = False
        self._file = SimulatedStateFile(self._fails, rows_per_scan=random.choice((1, 3, 1_000)))
        first = Saved(original.applied, pickle.dumps(original.snapshot()))
        self._citizen_file = SimulatedCitizenFile(first)
        self._leader_log: list[Entry] = []
        self._join: _Steps | None = None  # belongs to another citizen, so it survives a crash
        self._restart()

    def apply(self, entry: Entry, expected: object, original: Replica) -> None:
        """Apply an entry, and check its outcome against `expected` from `original`."""
        self._compare(
            lambda: (self._replica.apply(entry), *_due_time_and_size(self._replica)),
            (expected, *_due_time_and_size(original)),
        )
        self._leader_log.append(entry)
        self._citizen_file.unsynced.append(entry)
        if self._happens(self._flush_share):
            self._citizen_file.flush()
        self._begin_work(original)
        while self._happens(0.6):
            self._work()
        if self._happens(0.04):
            self._crash()

    def ask(self, query: tuple[str, str, tuple[Any, ...]], expected: object) -> None:
        """Run a query, and check its result against `expected` from the original."""
        self._compare(lambda: self._replica.ask(*query), expected)

    def check(self, original: Replica) -> None:
        """Finish moving the rows to the file, crash, compare the states, and read all rows."""
        while not self._tables.is_in_file:
            self._begin_work(original)
            self._work()
        self._crash()
        self._compare(lambda: self._replica.digests(), original.digests())
        if self._tables.is_in_file:
            _expect_sound(run_steps(self._tables.damage()))

    def _compare(self, work: Callable[[], object], expected: object) -> None:
        """Check `work` while injecting read failures. If a read fails, restart and retry."""
        self._failure_share = 0.005
        self._has_failed = False
        try:
            found = work()
        except UnreadableState:
            self._crash()
            found = work()
        else:
            if self._has_failed:
                raise Violation(
                    BAD_READ, f"after a failed read, there is the answer {found!r:.300}"
                )
        self._failure_share = 0.0
        _expect_same(found, expected)

    def _happens(self, share: float) -> bool:
        return self._random.random() < share

    def _fails(self) -> bool:
        fails = self._failure_share > 0 and self._happens(self._failure_share)
        self._has_failed |= fails
        return fails

    # -- threads ------------------------------------------------------------------------------

    def _begin_work(self, original: Replica) -> None:
        if not self._is_checkpointing and self._happens(self._checkpoint_share):
            self._begin_checkpoint()
        if self._happens(0.005):
            digest = _comparing(self._replica.digesting(), original.digests())
            (self._jobs if self._tables.is_in_file else self._other_jobs).append(digest)
        if self._join is None and self._happens(0.03):
            self._join = self._joining()

    def _work(self) -> None:
        """Let each thread take a step. The state file thread scans when it is idle."""
        if not self._jobs and self._tables.is_in_file:
            self._scan()
        for jobs in (self._jobs, self._other_jobs):
            if jobs and _has_ended(jobs[0]):
                jobs.popleft()
        if self._join is not None and _has_ended(self._join):
            self._join = None

    def _scan(self) -> None:
        self._scrub = self._scrub or self._tables.damage()
        try:
            next(self._scrub)
        except StopIteration as done:
            _expect_sound(done.value)
            self._scrub = None

    # -- checkpoints --------------------------------------------------------------------------

    def _begin_checkpoint(self) -> None:
        self._is_checkpointing = True
        position = self._replica.applied
        if self._tables.is_in_file or self._happens(self._conversion_share):
            self._jobs.append(self._writing_with_rows(position, *self._replica.checkpoint()))
        else:
            self._other_jobs.append(self._writing_whole(position, self._replica.snapshot()))

    def _writing_whole(self, position: Position, snapshot: object) -> _Steps:
        number = self._citizen_file.add_draft(Saved(position, pickle.dumps(snapshot)))
        yield
        self._counts["whole checkpoint"] += 1
        yield from self._adopting(number, position)

    def _writing_with_rows(self, position: Position, rows: Checkpoint, head: object) -> _Steps:
        file = self._citizen_file
        number = file.add_draft(Saved(position, pickle.dumps(head)))
        yield
        file.flush()
        label = new_label(position)
        file.add_label(number, label)
        self._is_about_to_commit = True
        yield
        self._is_about_to_commit = False
        if not self._tables.is_in_file:
            self._file.empty()
        if not self._commit(rows, label):
            self._counts["checkpoint given up"] += 1
            self._tables.give_up()
            self._is_checkpointing = False
            return
        self._counts["checkpoint of rows" if self._tables.is_in_file else "conversion"] += 1
        yield
        self._tables.finish(rows)
        yield
        yield from self._adopting(number, position)

    def _commit(self, rows: Checkpoint, label: bytes) -> bool:
        """Write the rows, unless the disk fails. Returns whether they were written."""
        if self._happens(0.1):
            return False  # there was no space for the head
        self._failure_share = self._random.choice((0.0, 0.0, 0.1))
        try:
            self._tables.write(rows, [label])
        except OSError, UnreadableState:
            return False
        finally:
            self._failure_share = 0.0
        return True

    def _adopting(self, number: int, position: Position) -> _Steps:
        self._citizen_file.flush()
        self._citizen_file.adopt(number)
        yield
        self._citizen_file.trim(position)
        self._is_checkpointing = False

    # -- joining ------------------------------------------------------------------------------

    def _joining(self) -> _Steps:
        """Have another citizen copy the state, as `RowSource.next` does, and take over."""
        copy = self._file.copy()
        yield from self._waiting()
        while self._tables.is_in_file and not self._file.has_same_commit(copy):
            copy = self._file.copy()
            yield from self._waiting()
        # The donor now holds its lock, so it can commit rows but cannot free their changes.
        if self._is_about_to_commit and _has_ended(self._jobs[0]):
            self._jobs.popleft()
        is_in_file = self._tables.is_in_file
        position, snapshot = self._replica.applied, self._replica.snapshot()
        yield from self._waiting()
        label = new_label(position) if is_in_file else None
        if label is not None:
            with copy.transaction() as transaction:
                transaction.set_head([next(copy.head()), label])
        self._counts["join with rows" if is_in_file else "join with a whole snapshot"] += 1
        self._file = copy
        self._citizen_file = SimulatedCitizenFile(Saved(position, pickle.dumps(snapshot), label))
        self._restart()

    def _waiting(self) -> _Steps:
        for _ in range(self._random.choice((0, 1, 4))):
            yield

    # -- restarts -----------------------------------------------------------------------------

    def _crash(self) -> None:
        self._counts["crash of the stored replica"] += 1
        self._restart()

    def _restart(self) -> None:
        """Restart, losing everything unsynced. The leader resends the lost entries."""
        self._failure_share = 0.0
        self._is_checkpointing = False
        self._is_about_to_commit = False
        self._jobs: deque[_Steps] = deque()  # jobs for the state file thread
        self._other_jobs: deque[_Steps] = deque()
        self._scrub = None
        self._tables = StoredTables(self._file, self._cache_bytes)
        self._replica = Replica(stored=self._tables)
        file = self._citizen_file
        self._finish_checkpoint()
        entries = file.entries_after(file.current.reflected)
        if entries is None:
            raise Violation(LOG_CONTINUES, f"it lacks the position {file.current.reflected}")
        self._replica.restore(pickle.loads(file.current.state))
        top = entries[-1].position if entries else file.current.reflected
        file.unsynced = [entry for entry in self._leader_log if entry.position > top]
        for entry in (*entries, *file.unsynced):
            self._replica.apply(entry)

    def _finish_checkpoint(self) -> None:
        """See `pairing.finish_checkpoint`."""
        if not (labels := self._citizen_file.labels()):
            return
        head = list(self._tables.head())
        try:
            unadopted = unadopted_among(labels, head)
        except LookupError:
            raise Violation(PAIRED, "no checkpoint has the label of the state file") from None
        if unadopted is not None:
            self._counts["adoption at a restart"] += 1
            self._citizen_file.adopt(unadopted.checkpoint)
        if [self._citizen_file.current.label] != head:
            raise Violation(PAIRED, "the current checkpoint has another label than the state file")


def _has_ended(steps: _Steps) -> bool:
    """Try to take a step and return whether the generator is exhausted."""
    return next(steps, True) is not None


def _comparing(digesting: Generator[None, None, object], expected: object) -> _Steps:
    """Compute and compare digests after the replica has advanced for a while."""
    yield
    _expect_same(run_steps(digesting), expected)


def _expect_same(found: object, expected: object) -> None:
    if found != expected:
        raise Violation(SAME_STATE, f"on disk {found!r:.500}, in memory {expected!r:.500}")


def _expect_sound(damaged: list[TableName]) -> None:
    if damaged:
        raise Violation(SOUND_FILE, f"those of {damaged} do not")


def _due_time_and_size(replica: Replica) -> tuple[int | None, int | None]:
    """Return the replica's values that influence later log entries."""
    store = replica.standard(GROUP, ActorStore)
    return replica.due(), None if store is None else store.size_bytes
