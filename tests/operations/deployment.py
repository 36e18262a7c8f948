"""One island with its files and its ledger, and the basic things that an operator does with it."""

import contextlib
import itertools
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import ray
from ray.exceptions import RayActorError

from paxos_ray import IslandStatus, PaxosError, Position, StorageError
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.wire.settings import CITIZEN, COORDINATOR
from tests.operations.classes import LIBRARY, Application
from tests.operations.files import await_closed, files_in
from tests.operations.ledger import (
    CLASSES,
    EMPTY,
    KINDS,
    LOST,
    State,
    Violation,
    Write,
    applied,
    match,
)
from tests.operations.program import Program
from tests.support.crash import crash
from tests.support.installed import Installed
from tests.support.soon import SOON_S

_POLL_INTERVAL_S = 0.05


@dataclass
class Archive:
    """An archive, and what it must contain.

    - `latest`: the states that its last moment may have: it lags behind the island.
    - `moments`: positions of the log that it has, each with the ledger as of then.
    """

    path: Path
    latest: list[State] = field(default_factory=list)
    moments: list[tuple[Position, State]] = field(default_factory=list)


class Deployment:
    """An island in the folder `root`. `note` receives a line for each thing that is done.

    - `states`: what the island may contain. There are two after a write of unknown outcome.
    - `history`: all states that it may ever have had.
    - `citizens`, `storage`, `sync`, `archive`: the options of the next or the running launch.
    - `backups`: for each backup, the states that it may have.
    - `copy`: a copy of the island's files, with its states and its number of citizens.
    """

    def __init__(self, root: Path, random: Random, note: Callable[[str], None]) -> None:
        self.root, self.note = root, note
        self.name = f"operated-{uuid.uuid4().hex[:8]}"
        self._numbers = itertools.count(1)
        self.library = Installed()
        self.library.write(LIBRARY)
        self._application = Application(
            self.library.name, pydantic=random.random() < 0.3, beating=random.random() < 0.3
        )
        self.program = Program(self._application)
        self.states, self.history = [EMPTY], [EMPTY]
        self.citizens, self.sync = random.choice([1, 3, 3]), random.random() < 0.5
        self.storage = self.new_path("storage") if random.random() < 0.85 else None
        self.archive = Archive(self.new_path("archive")) if random.random() < 0.6 else None
        self.backups: dict[Path, list[State]] = {}
        self.copy: tuple[Path, list[State], int] | None = None
        note(str(self._application))

    def new_path(self, kind: str) -> Path:
        return self.root / f"{kind}-{uuid.uuid4().hex[:4]}"

    # -- writing and reading ------------------------------------------------------------------

    def write(self, kind: str, key: str = "", delete: bool = False) -> None:
        """Write to the object of this kind, and to the ledger."""
        (before,) = self.states
        if before.get(name := "diary" if kind == "upgrades" else kind, ()) is None:
            self.write("deploy", name)
            (before,) = self.states
        write = Write(kind, next(self._numbers), key, delete)
        after = applied(before, write)
        self.states = [before, after]
        self.history.append(after)
        if self.archive is not None:
            self.archive.latest.append(after)
        self.program.write(write, before)
        self.states = [after]

    def write_some(self, random: Random, kinds: Sequence[str] = KINDS) -> None:
        """Write once to each of these kinds of object."""
        for kind in random.sample(kinds, len(kinds)):
            self.write(kind, random.choice("abcde"), random.random() < 0.15)

    @contextlib.contextmanager
    def writing(self, random: Random) -> Iterator[None]:
        """A context in which a thread writes, until it ends or the program is killed. Most writes
        replace large values. None takes the lock, which a killed program would hold for long."""
        random, stop = Random(random.random()), threading.Event()
        kinds = [kind for kind in KINDS if kind != "lock"]

        def run() -> None:
            with contextlib.suppress(RayActorError):
                while not stop.wait(0.01):
                    large = random.random() < 0.6
                    self.write("large" if large else random.choice(kinds), random.choice("ab"))

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(run)
            try:
                yield
            finally:
                stop.set()
            writer.result()

    def verify(self, may_lose: int = 0) -> None:
        """Demand that the island has the data of the ledger, the same on all citizens. Up to
        `may_lose` large values may raise `ValueLost`: they are put again."""
        found = self.program.read(may_lose > 0)
        state = match(found, self.states, may_lose)
        self.states = [state]
        if lost := [key for key, value in found["large"].items() if value == LOST]:
            self.note(f"ValueLost for {lost}: put again")
            for key in lost:
                self.program.write(Write("large", state["large"][key], key), state)
            match(self.program.read(False), self.states)
        citizens = self.program.island("status", digests=True).citizens
        digests = {(each.applied, each.digest) for each in citizens if each.digest}
        if len(digests) != len(dict(digests)):
            raise Violation(f"citizens have different states at one position: {digests}")

    def await_status(self, what: str, predicate: Callable[[IslandStatus], Any]) -> IslandStatus:
        """Wait for a status for which `predicate` is true. `what` describes it."""
        deadline = time.monotonic() + SOON_S / 2
        while not predicate(status := self.program.island("status")):
            if time.monotonic() > deadline:
                raise Violation(f"waited in vain for {what}: {status}")
            time.sleep(_POLL_INTERVAL_S)
        return status

    def position(self) -> Position:
        """A position of the log at which the island has the ledger's state."""
        status = self.await_status("a leader", lambda s: s.shaped and s.citizens[0].applied)
        return max(each.applied for each in status.citizens if each.applied)

    def await_archive(self) -> None:
        """Wait until the archive, if there is one, has all that was written."""
        if self.archive is not None:
            position = self.position()
            self.await_status(
                f"the archive to reach {position}",
                lambda status: status.archive.position and status.archive.position >= position,
            )
            self.archive.latest = list(self.states)
            self.archive.moments.append((position, self.states[0]))

    # -- starting and stopping ----------------------------------------------------------------

    def start(self, source: Path | None = None, **options: Any) -> None:
        """Launch the island, or restore it from `source`. If its archive is refused, choose another
        place, and if large values are lost, accept that, as the errors advise."""
        archive = False if self.archive is None else self.archive.path
        own = {"storage": self.storage, "storage_sync": self.sync, "archive": archive}
        own = {**own, "citizens": self.citizens, "timeout_s": SOON_S, **options}
        shown = [f"{key}={getattr(value, 'name', value)}" for key, value in own.items()]
        self.note(f"{f'restore {source.name}' if source else 'launch'}: {', '.join(shown)}")
        try:
            if source is None:
                self.program.module("launch", self.name, **own)
            else:
                self.program.module("restore", self.name, source, **own)
        except StorageError as error:
            if "some large values" in str(error):
                self.refused(error, "accept_loss")
                self.start(source, **options, accept_loss=True)
                return
            is_taken = "another place" in str(error) or "another archive" in str(error)
            if not archive or archive == source or not is_taken:
                raise
            self.refused(error, archive.name)
            self.archive = Archive(self.new_path("archive"))
            self.start(source, **options)

    def resume(self, may_lose: int = 0) -> None:
        """Check an island that was just started: its data, its options, and that a program which
        upgrades to the present class at each start changes nothing."""
        self.verify(may_lose)
        (state,) = self.states
        settings = self.program.settings()
        found = settings.storage_sync, settings.archive, len(self.program.island("status").citizens)
        wanted = self.sync, self.archive and str(self.archive.path), self.citizens
        if found != wanted:
            raise Violation(f"sync, archive and size are {found}, not {wanted}")
        if all(state[kind] is not None for kind in CLASSES):
            self.program.upgrade(state["upgrades"])
        self.await_archive()

    def refused(self, error: PaxosError, *causes: str) -> None:
        """Demand that this error names one of the causes."""
        self.note(f"{type(error).__name__}: {error}")
        if not any(cause in str(error) for cause in causes):
            raise Violation(f"the error names none of {causes}: {error!r}") from error

    def stop(self, random: Random) -> None:
        """Shut the island down, or kill everything, perhaps during a write."""
        how = random.choice(["shut down", "shut down", "crash", "crash during writes"])
        self.note(how)
        if how == "shut down":
            self.program.island("shutdown", SOON_S)
            if self.archive is not None:
                self.archive.latest = list(self.states)
            self.crash()
        elif how == "crash":
            self.crash()
        else:
            with self.writing(random):
                time.sleep(random.uniform(0.01, 0.1))
                self.kill("everything", random)
            self.crash()

    def crash(self) -> None:
        """End all processes that are left, and start a new program."""
        self.close()
        self.program = Program(self._application)

    def close(self) -> None:
        self.program.kill()
        crash(self.name)
        await_closed(self.root)

    # -- kills --------------------------------------------------------------------------------

    def kill(self, victim: str, random: Random) -> None:
        """Kill `a citizen`, `the coordinator`, or `all processes` of the island, which then heals
        by itself; or `everything`, which includes the program, for good."""
        if victim == "everything":
            self.program.kill()
            crash(self.name)
            return
        prefix = {"a citizen": CITIZEN, "the coordinator": COORDINATOR, "all processes": ""}[victim]
        actors, place = list(actors_of(self.name, prefix).values()), random.random()
        if victim == "a citizen":
            actors = actors[int(place * len(actors)) :][:1]
        for actor in actors:
            ray.kill(actor, no_restart=False)

    def interrupt(self, action: Callable[[], Any], victim: str, random: Random) -> bool:
        """Do something, and kill the victim meanwhile: after a delay, or when some files have been
        created, which finds the short phases. Returns whether the action succeeded."""
        delay_s, files = random.choice([(random.uniform(0, 1), 999), (9, random.randint(1, 12))])
        self.note(f"kill {victim} after {delay_s:.2f} s or {files} new files")
        before, created = set(files_in(self.root)), set()
        with ThreadPoolExecutor(1) as pool:
            deadline, running = time.monotonic() + delay_s, pool.submit(action)
            while not running.done() and time.monotonic() < deadline and len(created) < files:
                time.sleep(0.005)
                created.update(set(files_in(self.root)) - before)
            self.kill(victim, random)
            try:
                running.result()
            except (PaxosError, RayActorError) as error:
                if isinstance(error, RayActorError) and victim != "everything":
                    raise
                self.note(f"interrupted: {type(error).__name__}: {str(error).splitlines()[0]}")
                return False
        return True
