"""Simulated islands whose citizens have disks.

A process that dies can restart from its disk as the same citizen. Each citizen writes its changes
in order, and writes take time. If the process dies or the power fails, the most recent changes may
be lost.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from operator import attrgetter
from random import Random
from typing import Any, override

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.government import Cookie, Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Envelope, Pulse, Reply
from paxos_ray.core.position import Position
from paxos_ray.storage.journal import DiskChange, Journal
from tests.simulator.schedules.plan import PLENTY, SchedulePlan
from tests.simulator.schedules.schedule import Schedule
from tests.simulator.world.base import REPUBLIC, MakeLegislator
from tests.simulator.world.citizen import OpenTicket, SimulatedCitizen
from tests.simulator.world.file_contents import FileContents
from tests.simulator.world.invariants import Positions, Receipts
from tests.simulator.world.monitor import Checker
from tests.simulator.world.random_world import RandomWorld

type Action = Callable[[], object]


class SimulatedDisk:
    """A citizen's disk.

    Attributes:
        contents: The stored data.
        pending: The unfinished writes, in order.
        done: The number of changes that have reached the disk.
        waiting: Deferred actions, each with the number of the change it waits for.
    """

    def __init__(self) -> None:
        self.contents = FileContents()
        self.starts = 0
        self.seen = NOTHING  # the top of the log that the checkers saw before the crash
        self.begin()

    def begin(self) -> None:
        """Reset the per-process state for a new process."""
        self.journal = Journal()
        self.pending: deque[Action] = deque()
        self.waiting: list[tuple[int, Action]] = []
        self.done = 0
        self.begins_ms = 0  # start and end times of the last scheduled write
        self.ends_ms = 0
        self.saving = False  # whether the state is being copied for a checkpoint


class _StoredLog:
    """A minimal `Log` view of the entries on disk, valid until the next write."""

    def __init__(self, entries: list[Entry]) -> None:
        self._entries = entries
        self.top = entries[-1].position if entries else NOTHING

    def __iter__(self) -> Iterator[Entry]:
        return iter(self._entries)

    def after(self, position: Position) -> Sequence[Entry] | None:
        """See `Log.after`."""
        entries = self._entries
        if position == self.top:
            return ()
        if entries and position == entries[0].previous:
            return entries
        index = bisect_left(entries, position, key=attrgetter("position"))
        known = index < len(entries) and entries[index].position == position
        return entries[index + 1 :] if known else None


class _DurableView:
    """A view of a Legislator that shows its on-disk log."""

    def __init__(self, legislator: Legislator, contents: FileContents) -> None:
        self._legislator, self._contents = legislator, contents
        self.log = _StoredLog(contents.entries)
        self.top, self.register = self.log.top, contents.register
        self.promised, self.stateful = contents.promised, contents.stateful

    @property
    def government(self) -> Government | None:
        return self._contents.government

    def __getattr__(self, name: str) -> Any:
        return getattr(self._legislator, name)


class WorldWithDisks(RandomWorld):
    """A world whose citizens persist their changes before others rely on them.

    A write takes up to `write_ms`.
    """

    write_ms = 1

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.disks: dict[tuple[str, object], SimulatedDisk] = {}
        self._disk_random = Random(self.random.getrandbits(64))

    # -- writing -----------------------------------------------------------------------------

    def _disk(self, citizen: SimulatedCitizen) -> SimulatedDisk:
        disk = self.disks.get((citizen.id, citizen.cookie))
        if disk is None:
            disk = self.disks[citizen.id, citizen.cookie] = SimulatedDisk()
        return disk

    def _write_changes(self, citizen: SimulatedCitizen) -> Journal:
        """Schedule a write of the citizen's new changes and return its journal."""
        disk = self._disk(citizen)
        change = disk.journal.follow(citizen.legislator)
        if change is not None:
            self._write(citizen, disk, partial(self._add, citizen, disk, change))
        return disk.journal

    def _write(self, citizen: SimulatedCitizen, disk: SimulatedDisk, action: Action) -> None:
        """Schedule `action` on the disk, batching actions until the next write starts."""
        disk.pending.append(action)
        now = self.clock.now
        if now >= disk.begins_ms:
            disk.begins_ms = max(disk.ends_ms, now)
            disk.ends_ms = disk.begins_ms + int(self._disk_random.random() * (self.write_ms + 1))
        self.clock.at(disk.ends_ms, self._written, citizen, disk, action)

    def _written(self, citizen: SimulatedCitizen, disk: SimulatedDisk, action: Action) -> None:
        if citizen.alive and action in disk.pending:
            while disk.pending.popleft() is not action:
                raise AssertionError("changes were written out of order")
            action()
            self._observe(citizen)
            self._apply(citizen)
            self._release(disk)

    def _release(self, disk: SimulatedDisk) -> None:
        ready = [action for number, action in disk.waiting if number <= disk.done]
        disk.waiting = [waiter for waiter in disk.waiting if waiter[0] > disk.done]
        for action in ready:
            action()

    def _add(self, citizen: SimulatedCitizen, disk: SimulatedDisk, change: DiskChange) -> None:
        disk.contents.write(change)
        disk.done = change.number
        if citizen.alive:
            citizen.legislator.stored(citizen.now, change.top)

    def _after_write(self, citizen: SimulatedCitizen, number: int, action: Action) -> None:
        """Run `action` when the change with this number is on the disk."""
        disk = self._disk(citizen)
        if number <= disk.done:
            action()
        else:
            disk.waiting.append((number, action))

    # -- steps that wait for the disk --------------------------------------------------------

    def _after_input(self, citizen: SimulatedCitizen) -> int | None:
        self._write_changes(citizen)
        return super()._after_input(citizen)

    def _observe(self, citizen: SimulatedCitizen) -> None:
        view = self._durable_view(citizen)
        # Entries before a change of government may count as committed before they reach the disk.
        if not isinstance(view, _DurableView) or view.top >= citizen.top:
            self._with_view(citizen, view, super()._observe)

    def _apply(self, citizen: SimulatedCitizen) -> None:
        self._with_view(citizen, self._durable_view(citizen), super()._apply)

    def _durable_view(self, citizen: SimulatedCitizen) -> Legislator | _DurableView:
        """Return the Legislator with only the commits that count. See `Journal.commits`."""
        disk = self._disk(citizen)
        if self._write_changes(citizen).commits <= disk.done:
            return citizen.legislator
        return _DurableView(citizen.legislator, disk.contents)

    def _with_view(
        self,
        citizen: SimulatedCitizen,
        view: Legislator | _DurableView,
        check: Callable[[SimulatedCitizen], None],
    ) -> None:
        """Call `check` on the citizen, temporarily replacing its Legislator with `view`."""
        legislator, citizen.legislator = citizen.legislator, view  # type: ignore[assignment]
        check(citizen)
        citizen.legislator = legislator

    def _send(self, pulse: Pulse) -> None:
        citizen = self.citizens[pulse.sender]
        self._after_write(
            citizen, self._write_changes(citizen).pulses, partial(super()._send, pulse)
        )

    def _settled(
        self, citizen: SimulatedCitizen, ticket: OpenTicket, position: Position | None
    ) -> None:
        settle = partial(super()._settled, citizen, ticket, position)
        self._after_write(citizen, self._write_changes(citizen).commits, settle)

    def _deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        citizen = self.citizens.get(envelope.to)

        def replied(reply: Reply | None) -> None:
            if citizen is None or reply is None:
                answer(reply)
            else:
                self._after_write(
                    citizen, self._write_changes(citizen).replies, partial(answer, reply)
                )

        super()._deliver(envelope, replied)

    def _give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        citizen = self.citizens[pulse.sender]
        if citizen.alive:
            give_back = partial(super()._give_back, pulse, replies)
            self._after_write(citizen, self._write_changes(citizen).replies, give_back)

    # -- the application's state -------------------------------------------------------------

    def _load(self, citizen: SimulatedCitizen, snapshot: Any) -> bool:
        """Load a snapshot. The citizen reports having the state only once it is on disk."""
        if not citizen.restore(snapshot):
            return False
        load, citizen.loading = super()._load, "its disk"

        def done() -> None:
            citizen.loading = None
            if citizen.alive and not citizen.legislator.stateful and not load(citizen, snapshot):
                self.clock.after(self.settings.ping, self._retry_snapshot, citizen)

        self._save(citizen, snapshot, citizen.legislator.minimum, done)
        return True

    def save(self, citizen: SimulatedCitizen, takes_ms: int) -> None:
        """Have a citizen replace its checkpoint, unless it has no state or is already saving.

        Copying takes `takes_ms`, during which the log keeps growing.
        """
        disk, applied = self._disk(citizen), citizen.application.state.applied
        if (
            citizen.alive
            and citizen.stateful
            and not disk.saving
            and applied == citizen.legislator.log.top
        ):
            disk.saving = True
            copy, minimum = citizen.application.snapshot(), citizen.legislator.minimum
            self.clock.after(takes_ms, self._saved, citizen, disk.journal, copy, minimum)

    def _saved(
        self, citizen: SimulatedCitizen, journal: Journal, copy: Any, minimum: Position
    ) -> None:
        disk = self._disk(citizen)
        if citizen.alive and disk.journal is journal:
            disk.saving = False
            self._save(citizen, copy, minimum, lambda: None)

    def _save(
        self, citizen: SimulatedCitizen, snapshot: Any, minimum: Position, done: Action
    ) -> None:
        self._write_changes(citizen)
        disk = self._disk(citizen)

        def save() -> None:
            disk.contents.save(snapshot.applied, snapshot, minimum)
            if citizen.alive:
                self.clock.after(0, done)

        self._write(citizen, disk, save)

    # -- crashes and restarts ----------------------------------------------------------------

    @override
    def durable_government(self, citizen: SimulatedCitizen) -> Government | None:
        return self._disk(citizen).contents.government

    def stop(self, citizen: SimulatedCitizen) -> None:
        """See `World.stop`. Some of the last changes may still reach the disk."""
        super().stop(citizen)
        disk = self._disk(citizen)
        disk.seen = citizen.top
        for _ in range(int(self._disk_random.random() * (len(disk.pending) + 1))):
            disk.pending.popleft()()
        disk.begin()
        self._show_disk_contents(citizen, disk.contents)

    def _show_disk_contents(self, citizen: SimulatedCitizen, contents: FileContents) -> None:
        """Show the checkers the disk contents as the citizen's state, even while it is down."""
        citizen.top = contents.entries[-1].position if contents.entries else NOTHING
        citizen.register, citizen.promised = contents.register, contents.promised
        citizen.stateful = contents.stateful

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        citizen = super()._start(id, cookie, seed, ahead_ms)
        citizen.legislator.stored(citizen.now, NOTHING)
        return citizen

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """See `World.found`. The island exists once its first government is on the disk."""
        citizen = super().found(id, seed, ahead_ms)
        for action in tuple(self._disk(citizen).pending):
            self._written(citizen, self._disk(citizen), action)
        return citizen

    def restart(self, citizen: SimulatedCitizen) -> None:
        """Restart a citizen's process from its disk."""
        citizen.will_restart = False
        if citizen.alive or self.citizens[citizen.id] is not citizen or citizen.cookie is None:
            return
        disk = self._disk(citizen)
        disk.starts += 1
        contents = disk.contents
        kept = contents.kept(REPUBLIC, citizen.cookie, disk.starts)
        if kept is None:
            return
        seed, ahead_ms = self._seed_and_offset(None, None)
        self.log_command("again", citizen.id, f"seed={seed}", f"ahead={ahead_ms}")
        restarted = self._start(citizen.id, citizen.cookie, seed, ahead_ms)
        restarted.descriptor, restarted.leaving = citizen.descriptor, citizen.leaving
        if contents.checkpoint is not None:
            restarted.application.restore(contents.checkpoint)
        try:
            restarted.legislator.resume(restarted.now, kept)
        except InvalidArgument:  # the island has removed it
            super().stop(restarted)
            return
        disk.journal.resume(restarted.legislator)
        self._show_disk_contents(restarted, contents)
        restarted.top = min(restarted.top, disk.seen)  # the last entries may be new to the checkers
        self._observe(restarted)
        self._apply(restarted)
        self._after_input(restarted)


class ScheduleWithDisks(Schedule):
    """A schedule in which processes crash and restart: one, some, or all at once."""

    world: WorldWithDisks

    def __init__(
        self,
        seed: int,
        make: MakeLegislator | None = None,
        note: Callable[[str], None] | None = None,
        plan: SchedulePlan | None = None,
        _: type[RandomWorld] = RandomWorld,
    ) -> None:
        super().__init__(seed, make, note, plan, WorldWithDisks)
        self._disk_random = Random(f"power {seed}")
        ping = self.plan.settings.ping
        self.world.write_ms = self._disk_random.choice((0, ping // 4, ping, 2 * ping))
        self._mean_interval_ms = self._disk_random.choice((4, 10, 30)) * ping
        self._crashing = True

    def _draw_plan(self, seed: int) -> SchedulePlan:
        """Generate a plan with large enough catch-up batches, since logs get longer here."""
        plan = super()._draw_plan(seed)
        catch_up = max(20, plan.settings.catch_up_entries)
        settings = replace(plan.settings, catch_up_entries=catch_up, catch_up_bytes=PLENTY)
        if seed % 4 == 3:
            settings = replace(settings, absence_bytes=max(1, min(20_000, settings.log_bytes // 2)))
        return replace(plan, settings=settings)

    def _invariants(self) -> list[Checker]:
        """Return all checkers except the two that must see each state immediately.

        With disks, a citizen is checked only after its write completes. By then, it may have
        promised another ballot, or the next change of government may have started.
        """
        return [e for e in super()._invariants() if not isinstance(e, Positions | Receipts)]

    def _inject_faults(self) -> None:
        self._schedule(self._save)
        self._schedule(self._crash_some)
        super()._inject_faults()
        self._crashing = False

    def _heal(self) -> None:
        for citizen in list(self.world.citizens.values()):
            if citizen.will_restart:
                self.world.restart(citizen)
        self.world.write_ms = min(2, self.world.write_ms)
        super()._heal()

    def _schedule(self, action: Action) -> None:
        self.world.clock.after(
            1 + int(self._disk_random.expovariate(1 / self._mean_interval_ms)), action
        )

    def _save(self) -> None:
        living = list(self.world.living())
        if living:
            takes_ms = int(self._disk_random.choice((0, 0, 0, 2)) * self.plan.settings.timeout)
            self.world.save(self._disk_random.choice(living), takes_ms)
        if self._crashing:
            self._schedule(self._save)

    def _crash_some(self) -> None:
        """Crash one, some or all processes, and restart each a little later."""
        if not self._crashing:
            return
        world, random = self.world, self._disk_random
        share = random.choice((0.0, 0.5, 1.0, 1.0))
        victims = [citizen for citizen in world.living() if random.random() < share]
        victims = victims or list(world.living())[:1]
        world.report(f"-- the processes of {[str(citizen) for citizen in victims]} end")
        for citizen in victims:
            world.network.silence(citizen.id)
            world.stop(citizen)
            citizen.will_restart = True
            pause_ms = random.choice((0.1, 0.5, 1, 4)) * self.plan.settings.timeout
            world.clock.after(1 + int(random.random() * pause_ms), self._restart, citizen)
        self._schedule(self._crash_some)

    def _restart(self, citizen: SimulatedCitizen) -> None:
        if citizen.will_restart:
            self.world.restart(citizen)
