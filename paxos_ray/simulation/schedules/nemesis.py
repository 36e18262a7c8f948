"""Injects faults: crashes, partitions, pauses, lost messages, false reports of deaths, membership
changes.

It does not cause a fault that an island need not survive: see `may_stop`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random

from paxos_ray.core.government import Government
from paxos_ray.core.replication_tree import ReplicationTree
from paxos_ray.simulation.schedules.drivers import Clients, Coordinator
from paxos_ray.simulation.schedules.fault_budget import known_governments, may_stop
from paxos_ray.simulation.schedules.plan import Plan, slow, stormy
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.network import Weather
from paxos_ray.simulation.world.random_world import Island

Sides = tuple[Sequence[str], Sequence[str]]
"""Two groups of ids that are separated by a partition."""


class Nemesis:
    """Injects the faults of one schedule. `deeds` counts them by kind."""

    def __init__(
        self,
        island: Island,
        coordinator: Coordinator,
        clients: Clients,
        plan: Plan,
        random: Random,
    ) -> None:
        self.deeds: dict[str, int] = {}
        self._island = island
        self._coordinator = coordinator
        self._clients = clients
        self._plan = plan
        self._random = random
        self._active = False
        self._kinds = {
            self._crash: plan.crash,
            self._cut: plan.cut,
            self._emigrate: plan.emigrate,
            self._newcomer: plan.newcomer,
            self._spurious: plan.spurious,
            self._lose_coordinator: plan.coordinator,
            self._coup: plan.coup,
            self._pause: plan.pause,
            self._storm: plan.storm,
            self._blind: plan.blind,
            self._hand_over: plan.hand_over,
        }
        self._storms = 0

    def start(self) -> None:
        """Begin."""
        self._active = True
        self._next()

    def stop(self) -> None:
        """Inject no more faults, and resume paused citizens. Partitions remain until they are
        healed."""
        self._active = False
        for who in list(self._island.living()):
            self._resume(who)

    # -- what the island tells it --------------------------------------------------------

    def committed(self, who: SimulatedCitizen, before: Government, after: Government) -> None:
        """`who` is the first citizen that has committed the government `after`."""
        if self._active and self._random.random() < self._plan.ambush:
            self._island.agenda.after(0, self._ambush, who, before, after)

    def wrote(self, who: SimulatedCitizen) -> None:
        """`who` is the first citizen that has committed some entries. No other knows yet that they
        are committed."""
        if self._active and self._random.random() < self._plan.ambush / 10:
            self._did("ambush on entries", who.id)
            self._island.agenda.after(0, self.crash, who)

    def recorded(self, who: SimulatedCitizen) -> None:
        """`who` has accepted a government that is not committed."""
        if self._active and self._random.random() < self._plan.collapse:
            self._soon(self._plan.settings.ping, self._spurious)
        if self._active and self._plan.blind and self._random.random() < self._plan.blind / 5:
            self._island.agenda.after(0, self._blind)

    # -- deeds ---------------------------------------------------------------------------

    def _next(self) -> None:
        delay = 1 + int(self._random.expovariate(1 / self._plan.nemesis_ms))
        self._island.agenda.after(delay, self._do)

    def _do(self) -> None:
        if not self._active:
            return
        total = sum(self._kinds.values())
        drawn = self._random.random() * total
        for kind, weight in self._kinds.items():
            drawn -= weight
            if drawn < 0:
                kind()
                break
        self._next()

    def _did(self, kind: str, detail: str = "") -> None:
        self.deeds[kind] = self.deeds.get(kind, 0) + 1
        if self._island.tell:
            self._island.tell(f"-- nemesis: {kind} {detail}")

    def _soon(self, ms: float, action: Callable[..., object], *arguments: object) -> None:
        """Call `action(*arguments)` at a random moment within `ms`."""
        self._island.agenda.after(int(self._random.random() * ms), action, *arguments)

    def _random_citizen(self) -> SimulatedCitizen | None:
        living = list(self._island.living())
        return self._random.choice(living) if living else None

    def _crash(self) -> None:
        victim = self._random_citizen()
        if victim is not None:
            self.crash(victim)

    def crash(self, victim: SimulatedCitizen) -> bool:
        """Kill `victim`, if the island can survive that. Returns whether it has."""
        if not victim.alive or not may_stop(self._island, victim):
            return False
        self._did("crash", victim.id)
        island = self._island
        if self._random.random() < 0.5:
            island.network.silence(victim.id)
        island.stop(victim)
        for who in list(island.living()):
            if self._random.random() < self._plan.hints:
                self._soon(self._plan.settings.ping, self._obituary, who, victim)
        return True

    def _obituary(self, who: SimulatedCitizen, victim: SimulatedCitizen) -> None:
        if self._island.citizens[victim.id] is victim:
            self._island.hint(who, victim.id)

    def _cut(self) -> None:
        living = list(self._island.living())
        if len(living) < 2:
            return
        kinds = (self._halves, self._alone, self._leader_from_one, self._from_some)
        kind = self._random.choice(kinds)
        ones, others = kind(living)
        pairs = list(_between(ones, others))
        if self._random.random() < 0.3:  # in one direction
            pairs = [pair for pair in pairs if pair[0] in ones]
        self._cut_for(pairs, kind.__name__.strip("_"))

    def _cut_for(self, pairs: Sequence[tuple[str, str]], kind: str) -> None:
        self._did("cut", f"{kind} {pairs}")
        network = self._island.network
        key = network.cut(pairs)
        self._island.agenda.after(self._while(), network.mend, key)

    def _halves(self, living: Sequence[SimulatedCitizen]) -> Sides:
        side = [who.id for who in living if self._random.random() < 0.5]
        return side, [who.id for who in living if who.id not in side]

    def _alone(self, living: Sequence[SimulatedCitizen]) -> Sides:
        one = self._random.choice(living).id
        return [one], [who.id for who in living if who.id != one]

    def _from_some(self, living: Sequence[SimulatedCitizen]) -> Sides:
        one, others = self._alone(living)
        return one, [id for id in others if self._random.random() < 0.5]

    def _leader_from_one(self, living: Sequence[SimulatedCitizen]) -> Sides:
        leaders = self._island.leaders()
        leader = self._random.choice(leaders or living).id
        one = self._random.choice([who.id for who in living if who.id != leader])
        return [leader], [one]

    def _pause(self) -> None:
        """Suspend a citizen for some time. In half of the cases it is a leader."""
        leaders = self._island.leaders()
        who = self._random.choice(leaders) if leaders else self._random_citizen()
        if self._random.random() < 0.5:
            who = self._random_citizen()
        if who is None or who.paused:
            return
        self._did("pause", who.id)
        self._island.pause(who)
        self._island.agenda.after(self._while(), self._resume, who)

    def _resume(self, who: SimulatedCitizen) -> None:
        if who.paused:
            self._did("go on", who.id)
            self._island.go_on(who)

    def _storm(self) -> None:
        """Lose, duplicate and delay most messages for some time."""
        self._did("storm")
        self._change_weather(stormy(self._plan))

    def _change_weather(self, weather: Weather) -> None:
        self._storms += 1
        self._island.network.weather = weather
        self._island.agenda.after(self._while(), self._abate)

    def _abate(self) -> None:
        self._storms -= 1
        if self._active and not self._storms:
            self._island.network.weather = self._plan.weather

    def _while(self) -> int:
        """The duration of a fault, ms."""
        return int(self._random.choice((0.5, 1, 2, 4)) * self._plan.settings.timeout)

    def _emigrate(self) -> None:
        staying = [who for who in self._island.living() if who.listed and not who.leaving]
        leaving = self._random.choice(staying) if len(staying) > 1 else None
        # Its seat may be removed before a death is noticed, so it must be as dispensable as one
        # that is killed.
        if leaving is not None and may_stop(self._island, leaving):
            leaving.leaving = True
            self._did("emigrate", leaving.id)

    def _newcomer(self) -> None:
        if sum(1 for _ in self._island.living()) < self._coordinator.population + 2:
            self._did("newcomer")
            self._coordinator.newcomer()

    def _hand_over(self) -> None:
        """Hint to each citizen that considers itself leader that another one should lead."""
        for leader in self._island.leaders():
            successor = self._random_citizen()
            if successor is not None:
                self._did("hand over", f"{leader}: {successor}")
                self._island.hand_over(leader, successor)

    def _spurious(self) -> None:
        """Report to a member of the majority that its leader is dead, so that it runs for
        election."""
        members = [who for who in self._island.living() if self._leader_above(who) is not None]
        if not members or not self._active:
            return
        member = self._random.choice(members)
        leader = self._leader_above(member)
        assert leader is not None
        self._did("spurious", f"{member}: {leader}")
        self._island.hint(member, leader)

    def _leader_above(self, who: SimulatedCitizen) -> str | None:
        for government in reversed(list(known_governments(who))):
            if who.id in government.majority[1:]:
                return government.leader
        return None

    def _coup(self) -> None:
        """Have the others elect a new leader while the old one is partitioned: it still considers
        itself leader."""
        leaders = self._island.leaders()
        if not leaders or len(next(known_governments(leaders[-1])).parliament) < 3:
            return
        leader = leaders[-1]
        others = [who for who in self._island.living() if who is not leader and who.listed]
        cut = [who.id for who in others if self._random.random() < 0.9]
        pairs = list(_between([leader.id], cut))
        if self._random.random() < 0.2:
            pairs = [pair for pair in pairs if pair[0] != leader.id]
        self._cut_for(pairs, "coup")
        settings = self._plan.settings
        for who in others:
            if who.id in cut and self._leader_above(who) == leader.id:
                self._soon(settings.ping / 4, self._island.hint, who, leader.id)
        for _ in range(8):
            self._soon(settings.timeout, self._clients.use_both_leaders)

    def _blind(self) -> None:
        """Separate a citizen that relays the log from those below it in the tree, and perhaps
        report them dead. Messages may be slow meanwhile, and the leader ticks often."""
        leaders = self._island.leaders()
        if not leaders or not self._active:
            return
        leader, random = leaders[-1], self._random
        constituency = ReplicationTree(next(known_governments(leader))).constituency
        one = random.choice(list(constituency))
        lost = list(constituency[one])
        for id in lost:  # and those below them, to whom it would send the log directly
            lost += constituency[id]
        if not lost:
            return
        self._cut_for(list(_between([one], lost)), "blind")
        if random.random() < 0.7:
            for id in lost:
                self._soon(4, self._hint_at, one, id)
        if random.random() < 0.5:
            self._change_weather(slow(self._plan))
        for _ in range(4):
            self._soon(self._plan.settings.timeout, self._island.tick, leader)

    def _hint_at(self, id: str, dead: str) -> None:
        who = self._island.citizens.get(id)
        if who is not None and self._active:
            self._island.hint(who, dead)

    def _lose_coordinator(self) -> None:
        self._did("lose coordinator")
        self._island.network.lose_carriers()

    # -- the ambush ----------------------------------------------------------------------

    def _ambush(self, who: SimulatedCitizen, before: Government, after: Government) -> None:
        """Only `who` has committed the new government. Kill it, or separate the old parliament from
        the new one and let both sides run for election."""
        if not self._active or not who.alive:
            return
        if self._random.random() < 0.4:
            self._did("ambush by crash", f"{who} {after.position}")
            self.crash(who)
            return
        old = [id for id in before.parliament if id not in after.parliament]
        new = [id for id in after.parliament if id not in before.parliament]
        for id in after.parliament:
            if id in before.parliament:
                (old if self._random.random() < 0.5 else new).append(id)
        self._did("ambush", f"{after.position} {old} | {new}")
        if self._random.random() < 0.5:
            self._island.network.silence(who.id)
        self._cut_for(list(_between(old, new)), "parliaments")
        for side in (old, new):
            for id in side:
                if self._random.random() < 0.6:
                    self._soon(self._plan.settings.timeout, self._stand, id)

    def _stand(self, id: str) -> None:
        who = self._island.citizens.get(id)
        if who is None or not who.alive or not self._active:
            return
        leader = self._leader_above(who)
        if leader is not None:
            self._island.hint(who, leader)


def _between(ones: Sequence[str], others: Sequence[str]) -> Iterator[tuple[str, str]]:
    for one in ones:
        for other in others:
            yield one, other
            yield other, one
