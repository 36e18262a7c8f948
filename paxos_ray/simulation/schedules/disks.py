"""Simulated islands whose citizens have disks. A process that ends can start again as the same
citizen, with what its disk has.

Each citizen writes its changes in order, which takes some time. When its process ends, or the power
fails, the last ones may be lost.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from operator import attrgetter
from random import Random
from typing import Any

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.core.government import Cookie, Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Envelope, Pulse, Reply
from paxos_ray.core.position import Position
from paxos_ray.simulation.schedules.plan import PLENTY, Plan
from paxos_ray.simulation.schedules.schedule import Schedule
from paxos_ray.simulation.world.base import REPUBLIC, Make
from paxos_ray.simulation.world.citizen import SimulatedCitizen, Ticket
from paxos_ray.simulation.world.invariants import Positions, Receipts
from paxos_ray.simulation.world.monitor import Checker
from paxos_ray.simulation.world.random_world import Island
from paxos_ray.storage.contents import FileContents
from paxos_ray.storage.journal import DiskChange, Journal

Action = Callable[[], object]


class Disk:
    """The disk of a citizen: `contents`, and what is still to be written, in order. The first
    `done` changes are on it; `waiting` are actions, each with the change that it waits for."""

    def __init__(self) -> None:
        self.contents = FileContents()
        self.starts = 0
        self.seen = NOTHING  # the end of the log as the checkers saw it before the process ended
        self.begin()

    def begin(self) -> None:
        """A process has opened the disk."""
        self.journal = Journal()
        self.pending: deque[Action] = deque()
        self.waiting: list[tuple[int, Action]] = []
        self.done = 0
        self.begins_ms = 0  # when the last write begins that is planned, and when it ends
        self.ends_ms = 0
        self.saving = False  # whether the state is being copied for a checkpoint


class _Log:
    """The log on a disk, as far as a `Log` is needed here. It is valid until the next write."""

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


class _OnDisk:
    """A Legislator, but with the log that is on the disk."""

    def __init__(self, legislator: Legislator, contents: FileContents) -> None:
        self._legislator, self._contents = legislator, contents
        self.log = _Log(contents.entries)
        self.top, self.register = self.log.top, contents.register
        self.promised, self.stateful = contents.promised, contents.stateful

    @property
    def government(self) -> Government | None:
        return self._contents.government

    def __getattr__(self, name: str) -> Any:
        return getattr(self._legislator, name)


class IslandWithDisks(Island):
    """See the top of this file. A write takes up to `write_ms`."""

    write_ms = 1

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.disks: dict[tuple[str, object], Disk] = {}
        self._luck = Random(self.random.getrandbits(64))

    # -- writing -----------------------------------------------------------------------------

    def _disk(self, who: SimulatedCitizen) -> Disk:
        disk = self.disks.get((who.id, who.cookie))
        if disk is None:
            disk = self.disks[who.id, who.cookie] = Disk()
        return disk

    def _follow(self, who: SimulatedCitizen) -> Journal:
        """Have everything written that has changed."""
        disk = self._disk(who)
        change = disk.journal.follow(who.legislator)
        if change is not None:
            self._write(who, disk, partial(self._add, who, disk, change))
        return disk.journal

    def _write(self, who: SimulatedCitizen, disk: Disk, action: Action) -> None:
        """Have the disk do this, together with all else that comes before the next write begins."""
        disk.pending.append(action)
        now = self.agenda.now
        if now >= disk.begins_ms:
            disk.begins_ms = max(disk.ends_ms, now)
            disk.ends_ms = disk.begins_ms + int(self._luck.random() * (self.write_ms + 1))
        self.agenda.at(disk.ends_ms, self._written, who, disk, action)

    def _written(self, who: SimulatedCitizen, disk: Disk, action: Action) -> None:
        if who.alive and action in disk.pending:
            while disk.pending.popleft() is not action:
                raise AssertionError("changes are written in order")
            action()
            self._observe(who)
            self._apply(who)
            self._release(disk)

    def _release(self, disk: Disk) -> None:
        ready = [action for number, action in disk.waiting if number <= disk.done]
        disk.waiting = [each for each in disk.waiting if each[0] > disk.done]
        for action in ready:
            action()

    def _add(self, who: SimulatedCitizen, disk: Disk, change: DiskChange) -> None:
        disk.contents.write(change)
        disk.done = change.number
        if who.alive:
            who.legislator.stored(who.now, change.top)

    def _when(self, who: SimulatedCitizen, number: int, action: Action) -> None:
        """Run `action` when the change with this number is on the disk."""
        disk = self._disk(who)
        if number <= disk.done:
            action()
        else:
            disk.waiting.append((number, action))

    # -- what waits for it -------------------------------------------------------------------

    def _after_input(self, who: SimulatedCitizen) -> int | None:
        self._follow(who)
        return super()._after_input(who)

    def _observe(self, who: SimulatedCitizen) -> None:
        shown = self._as_it_counts(who)
        # Entries before a change of government may have counted before they are on the disk.
        if not isinstance(shown, _OnDisk) or shown.top >= who.top:
            self._show(who, shown, super()._observe)

    def _apply(self, who: SimulatedCitizen) -> None:
        self._show(who, self._as_it_counts(who), super()._apply)

    def _as_it_counts(self, who: SimulatedCitizen) -> Legislator | _OnDisk:
        """The Legislator, but only with the committed entries that count, see `Journal.commits`."""
        disk = self._disk(who)
        if self._follow(who).commits <= disk.done:
            return who.legislator
        return _OnDisk(who.legislator, disk.contents)

    def _show(
        self,
        who: SimulatedCitizen,
        shown: Legislator | _OnDisk,
        look: Callable[[SimulatedCitizen], None],
    ) -> None:
        """Call `look` with the citizen, which has `shown` in place of its Legislator meanwhile."""
        legislator, who.legislator = who.legislator, shown  # type: ignore[assignment]
        look(who)
        who.legislator = legislator

    def _send(self, pulse: Pulse) -> None:
        who = self.citizens[pulse.sender]
        self._when(who, self._follow(who).pulses, partial(super()._send, pulse))

    def _settled(self, who: SimulatedCitizen, ticket: Ticket, position: Position | None) -> None:
        settle = partial(super()._settled, who, ticket, position)
        self._when(who, self._follow(who).commits, settle)

    def _deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        who = self.citizens.get(envelope.to)

        def replied(reply: Reply | None) -> None:
            if who is None or reply is None:
                answer(reply)
            else:
                self._when(who, self._follow(who).replies, partial(answer, reply))

        super()._deliver(envelope, replied)

    def _give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        who = self.citizens[pulse.sender]
        if who.alive:
            take = partial(super()._give_back, pulse, replies)
            self._when(who, self._follow(who).replies, take)

    # -- the application's state -------------------------------------------------------------

    def _load(self, who: SimulatedCitizen, snapshot: Any) -> bool:
        """Load a snapshot. The citizen says that it has the state when that is on its disk."""
        if not who.restore(snapshot):
            return False
        load, who.loading = super()._load, "its disk"

        def done() -> None:
            who.loading = None
            if who.alive and not who.legislator.stateful and not load(who, snapshot):
                self.agenda.after(self.settings.ping, self._ask_again, who)

        self._save(who, snapshot, who.legislator.minimum, done)
        return True

    def save(self, who: SimulatedCitizen, takes_ms: int) -> None:
        """Have a citizen replace its checkpoint, if it has the state and is not doing so already.
        The copy takes so long that the log goes on meanwhile."""
        disk, applied = self._disk(who), who.application.state.applied
        if who.alive and who.stateful and not disk.saving and applied == who.legislator.log.top:
            disk.saving = True
            copy, minimum = who.application.snapshot(), who.legislator.minimum
            self.agenda.after(takes_ms, self._saved, who, disk.journal, copy, minimum)

    def _saved(self, who: SimulatedCitizen, journal: Journal, copy: Any, minimum: Position) -> None:
        disk = self._disk(who)
        if who.alive and disk.journal is journal:
            disk.saving = False
            self._save(who, copy, minimum, lambda: None)

    def _save(self, who: SimulatedCitizen, snapshot: Any, minimum: Position, done: Action) -> None:
        self._follow(who)
        disk = self._disk(who)

        def save() -> None:
            disk.contents.save(snapshot.applied, snapshot, minimum)
            if who.alive:
                self.agenda.after(0, done)

        self._write(who, disk, save)

    # -- the end of a process, and its return ------------------------------------------------

    def lasting(self, who: SimulatedCitizen) -> Government | None:
        """See `Island.lasting`."""
        return self._disk(who).contents.government

    def stop(self, who: SimulatedCitizen) -> None:
        """See `World.stop`. Some of the last changes may still reach the disk."""
        super().stop(who)
        disk = self._disk(who)
        disk.seen = who.top
        for _ in range(int(self._luck.random() * (len(disk.pending) + 1))):
            disk.pending.popleft()()
        disk.begin()
        self._remember(who, disk.contents)

    def _remember(self, who: SimulatedCitizen, contents: FileContents) -> None:
        """For the checkers, a citizen has what is on its disk, also while its process is ended."""
        who.top = contents.entries[-1].position if contents.entries else NOTHING
        who.register, who.promised = contents.register, contents.promised
        who.stateful = contents.stateful

    def _start(self, id: str, cookie: Cookie, seed: int, ahead_ms: int) -> SimulatedCitizen:
        who = super()._start(id, cookie, seed, ahead_ms)
        who.legislator.stored(who.now, NOTHING)
        return who

    def found(
        self, id: str, seed: int | None = None, ahead_ms: int | None = None
    ) -> SimulatedCitizen:
        """See `World.found`. There is an island when its beginning is on the disk."""
        who = super().found(id, seed, ahead_ms)
        for action in tuple(self._disk(who).pending):
            self._written(who, self._disk(who), action)
        return who

    def start_again(self, who: SimulatedCitizen) -> None:
        """Start the process of a citizen again."""
        who.returns = False
        if who.alive or self.citizens[who.id] is not who or who.cookie is None:
            return
        disk = self._disk(who)
        disk.starts += 1
        contents = disk.contents
        kept = contents.kept(REPUBLIC, who.cookie, disk.starts)
        if kept is None:
            return
        seed, ahead_ms = self._chosen(None, None)
        self.log("again", who.id, f"seed={seed}", f"ahead={ahead_ms}")
        again = self._start(who.id, who.cookie, seed, ahead_ms)
        again.citizen, again.leaving = who.citizen, who.leaving
        if contents.checkpoint is not None:
            again.application.restore(contents.checkpoint)
        try:
            again.legislator.resume(again.now, kept)
        except InvalidArgument:  # the island has removed it
            super().stop(again)
            return
        disk.journal.resume(again.legislator)
        self._remember(again, contents)
        again.top = min(again.top, disk.seen)  # the last entries may be new to the checkers
        self._observe(again)
        self._apply(again)
        self._after_input(again)


class ScheduleWithDisks(Schedule):
    """A schedule in which processes end and start again: one, some, or all at once."""

    island: IslandWithDisks

    def __init__(
        self,
        seed: int,
        make: Make | None = None,
        note: Callable[[str], None] | None = None,
        plan: Plan | None = None,
        _: type[Island] = Island,
    ) -> None:
        super().__init__(seed, make, note, plan, IslandWithDisks)
        self._luck = Random(f"power {seed}")
        ping = self.plan.settings.ping
        self.island.write_ms = self._luck.choice((0, ping // 4, ping, 2 * ping))
        self._often_ms = self._luck.choice((4, 10, 30)) * ping
        self._ending = True

    def _draw(self, seed: int) -> Plan:
        """Logs get longer here, so a citizen must catch up in steps that are not too small."""
        plan = super()._draw(seed)
        catch_up = max(20, plan.settings.catch_up_entries)
        settings = replace(plan.settings, catch_up_entries=catch_up, catch_up_bytes=PLENTY)
        return replace(plan, settings=settings)

    def _invariants(self) -> list[Checker]:
        """Here a citizen may be checked a little later, when it has promised another ballot, or the
        next change of government is under way."""
        return [e for e in super()._invariants() if not isinstance(e, Positions | Receipts)]

    def _trouble(self) -> None:
        self._later(self._save)
        self._later(self._end_some)
        super()._trouble()
        self._ending = False

    def _heal(self) -> None:
        for who in list(self.island.citizens.values()):
            if who.returns:
                self.island.start_again(who)
        self.island.write_ms = min(2, self.island.write_ms)
        super()._heal()

    def _later(self, action: Action) -> None:
        self.island.agenda.after(1 + int(self._luck.expovariate(1 / self._often_ms)), action)

    def _save(self) -> None:
        living = list(self.island.living())
        if living:
            takes_ms = int(self._luck.choice((0, 0, 0, 2)) * self.plan.settings.timeout)
            self.island.save(self._luck.choice(living), takes_ms)
        if self._ending:
            self._later(self._save)

    def _end_some(self) -> None:
        """End one process, some, or all, and start each again a little later."""
        if not self._ending:
            return
        island, luck = self.island, self._luck
        share = luck.choice((0.0, 0.5, 1.0, 1.0))
        ending = [who for who in island.living() if luck.random() < share]
        ending = ending or list(island.living())[:1]
        island.say(f"-- the processes of {[str(who) for who in ending]} end")
        for who in ending:
            island.network.silence(who.id)
            island.stop(who)
            who.returns = True
            pause_ms = luck.choice((0.1, 0.5, 1, 4)) * self.plan.settings.timeout
            island.agenda.after(1 + int(luck.random() * pause_ms), self._start_again, who)
        self._later(self._end_some)

    def _start_again(self, who: SimulatedCitizen) -> None:
        if who.returns:
            self.island.start_again(who)
