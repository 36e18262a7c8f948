"""Fault injection.

The nemesis causes crashes, partitions, pauses, lost messages, false death reports and membership
changes. It injects only faults that an island must survive. See `may_stop`.
"""

from collections.abc import Callable, Iterator, Sequence
from random import Random

from paxos_ray.core.census import ReplicationTree
from paxos_ray.core.government import Government
from tests.simulator.schedules.drivers import EntryClients, SimulatedCoordinator
from tests.simulator.schedules.fault_budget import known_governments, may_stop
from tests.simulator.schedules.plan import SchedulePlan, slow, stormy
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.network import NetworkConditions
from tests.simulator.world.random_world import RandomWorld

type Sides = tuple[Sequence[str], Sequence[str]]
"""Two groups of IDs separated by a partition."""


class Nemesis:
    """Injects one schedule's faults, and tallies them by kind in `counts`."""

    def __init__(
        self,
        world: RandomWorld,
        coordinator: SimulatedCoordinator,
        clients: EntryClients,
        plan: SchedulePlan,
        random: Random,
    ) -> None:
        self.counts: dict[str, int] = {}
        self._world = world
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
            self._false_death_report: plan.spurious,
            self._lose_coordinator: plan.coordinator,
            self._depose_leader: plan.coup,
            self._pause: plan.pause,
            self._storm: plan.storm,
            self._cut_relay_tree: plan.blind,
            self._hand_over: plan.hand_over,
        }
        self._storms = 0

    def start(self) -> None:
        """Start injecting faults."""
        self._active = True
        self._schedule_next()

    def stop(self) -> None:
        """Stop injecting faults and resume paused citizens. Partitions remain until healed."""
        self._active = False
        for citizen in list(self._world.living()):
            self._resume(citizen)

    # -- events of the island ------------------------------------------------------------

    def committed(self, citizen: SimulatedCitizen, before: Government, after: Government) -> None:
        """Called when `citizen` is the first to commit the government `after`."""
        if self._active and self._random.random() < self._plan.ambush:
            self._world.clock.after(0, self._ambush, citizen, before, after)

    def wrote(self, citizen: SimulatedCitizen) -> None:
        """Called when `citizen` commits entries that no other citizen knows are committed."""
        if self._active and self._random.random() < self._plan.ambush / 10:
            self._count("ambush on entries", citizen.id)
            self._world.clock.after(0, self.crash, citizen)

    def recorded(self, citizen: SimulatedCitizen) -> None:
        """Called when `citizen` accepts a government that is not yet committed."""
        if self._active and self._random.random() < self._plan.collapse:
            self._soon(self._plan.settings.ping, self._false_death_report)
        if self._active and self._plan.blind and self._random.random() < self._plan.blind / 5:
            self._world.clock.after(0, self._cut_relay_tree)

    # -- faults --------------------------------------------------------------------------

    def _schedule_next(self) -> None:
        delay = 1 + int(self._random.expovariate(1 / self._plan.nemesis_ms))
        self._world.clock.after(delay, self._inject)

    def _inject(self) -> None:
        if not self._active:
            return
        total = sum(self._kinds.values())
        drawn = self._random.random() * total
        for kind, weight in self._kinds.items():
            drawn -= weight
            if drawn < 0:
                kind()
                break
        self._schedule_next()

    def _count(self, kind: str, detail: str = "") -> None:
        self.counts[kind] = self.counts.get(kind, 0) + 1
        if self._world.trace:
            self._world.trace(f"-- nemesis: {kind} {detail}")

    def _soon(self, ms: float, action: Callable[..., object], *arguments: object) -> None:
        """Call `action(*arguments)` at a random moment within `ms`."""
        self._world.clock.after(int(self._random.random() * ms), action, *arguments)

    def _random_citizen(self) -> SimulatedCitizen | None:
        living = list(self._world.living())
        return self._random.choice(living) if living else None

    def _crash(self) -> None:
        victim = self._random_citizen()
        if victim is not None:
            self.crash(victim)

    def crash(self, victim: SimulatedCitizen) -> bool:
        """Kill `victim` if the island can survive it and return whether it was killed."""
        if not victim.alive or not may_stop(self._world, victim):
            return False
        self._count("crash", victim.id)
        world = self._world
        if self._random.random() < 0.5:
            world.network.silence(victim.id)
        world.stop(victim)
        for citizen in list(world.living()):
            if self._random.random() < self._plan.hints:
                self._soon(self._plan.settings.ping, self._report_death, citizen, victim)
        return True

    def _report_death(self, citizen: SimulatedCitizen, victim: SimulatedCitizen) -> None:
        if self._world.citizens[victim.id] is victim:
            self._world.hint(citizen, victim.id)

    def _cut(self) -> None:
        living = list(self._world.living())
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
        self._count("cut", f"{kind} {pairs}")
        network = self._world.network
        key = network.cut(pairs)
        self._world.clock.after(self._duration_ms(), network.heal, key)

    def _halves(self, living: Sequence[SimulatedCitizen]) -> Sides:
        side = [citizen.id for citizen in living if self._random.random() < 0.5]
        return side, [citizen.id for citizen in living if citizen.id not in side]

    def _alone(self, living: Sequence[SimulatedCitizen]) -> Sides:
        one = self._random.choice(living).id
        return [one], [citizen.id for citizen in living if citizen.id != one]

    def _from_some(self, living: Sequence[SimulatedCitizen]) -> Sides:
        one, others = self._alone(living)
        return one, [id for id in others if self._random.random() < 0.5]

    def _leader_from_one(self, living: Sequence[SimulatedCitizen]) -> Sides:
        leaders = self._world.leaders()
        leader = self._random.choice(leaders or living).id
        one = self._random.choice([citizen.id for citizen in living if citizen.id != leader])
        return [leader], [one]

    def _pause(self) -> None:
        """Suspend a citizen for a while, targeting a leader half of the time."""
        leaders = self._world.leaders()
        citizen = self._random.choice(leaders) if leaders else self._random_citizen()
        if self._random.random() < 0.5:
            citizen = self._random_citizen()
        if citizen is None or citizen.paused:
            return
        self._count("pause", citizen.id)
        self._world.pause(citizen)
        self._world.clock.after(self._duration_ms(), self._resume, citizen)

    def _resume(self, citizen: SimulatedCitizen) -> None:
        if citizen.paused:
            self._count("go on", citizen.id)
            self._world.resume(citizen)

    def _storm(self) -> None:
        """Lose, duplicate and delay most messages for some time."""
        self._count("storm")
        self._change_conditions(stormy(self._plan))

    def _change_conditions(self, conditions: NetworkConditions) -> None:
        self._storms += 1
        self._world.network.conditions = conditions
        self._world.clock.after(self._duration_ms(), self._end_storm)

    def _end_storm(self) -> None:
        self._storms -= 1
        if self._active and not self._storms:
            self._world.network.conditions = self._plan.conditions

    def _duration_ms(self) -> int:
        """Return a random fault duration, in milliseconds."""
        return int(self._random.choice((0.5, 1, 2, 4)) * self._plan.settings.timeout)

    def _emigrate(self) -> None:
        staying = [
            citizen for citizen in self._world.living() if citizen.listed and not citizen.leaving
        ]
        leaving = self._random.choice(staying) if len(staying) > 1 else None
        # Its seat may be removed before a death is noticed, so the island must be able to survive
        # its loss.
        if leaving is not None and may_stop(self._world, leaving):
            leaving.leaving = True
            self._count("emigrate", leaving.id)

    def _newcomer(self) -> None:
        if sum(1 for _ in self._world.living()) < self._coordinator.population + 2:
            self._count("newcomer")
            self._coordinator.newcomer()

    def _hand_over(self) -> None:
        """Hint to each citizen that considers itself leader that another one should lead."""
        for leader in self._world.leaders():
            successor = self._random_citizen()
            if successor is not None:
                self._count("hand over", f"{leader}: {successor}")
                self._world.hand_over(leader, successor)

    def _false_death_report(self) -> None:
        """Trigger an election by telling a majority member that its leader is dead."""
        members = [
            citizen
            for citizen in self._world.living()
            if self._leader_followed_by(citizen) is not None
        ]
        if not members or not self._active:
            return
        member = self._random.choice(members)
        leader = self._leader_followed_by(member)
        assert leader is not None
        self._count("spurious", f"{member}: {leader}")
        self._world.hint(member, leader)

    def _leader_followed_by(self, citizen: SimulatedCitizen) -> str | None:
        for government in reversed(list(known_governments(citizen))):
            if citizen.id in government.majority[1:]:
                return government.leader
        return None

    def _depose_leader(self) -> None:
        """Partition the leader and have the others elect a new one.

        The old leader still believes that it leads.
        """
        leaders = self._world.leaders()
        if not leaders or len(next(known_governments(leaders[-1])).parliament) < 3:
            return
        leader = leaders[-1]
        others = [
            citizen for citizen in self._world.living() if citizen is not leader and citizen.listed
        ]
        cut = [citizen.id for citizen in others if self._random.random() < 0.9]
        pairs = list(_between([leader.id], cut))
        if self._random.random() < 0.2:
            pairs = [pair for pair in pairs if pair[0] != leader.id]
        self._cut_for(pairs, "coup")
        settings = self._plan.settings
        for citizen in others:
            if citizen.id in cut and self._leader_followed_by(citizen) == leader.id:
                self._soon(settings.ping / 4, self._world.hint, citizen, leader.id)
        for _ in range(8):
            self._soon(settings.timeout, self._clients.use_both_leaders)

    def _cut_relay_tree(self) -> None:
        """Cut off a citizen that relays the log from its descendants in the tree.

        They may also be reported dead. In the meantime, messages may be slow, and the leader ticks
        often.
        """
        leaders = self._world.leaders()
        if not leaders or not self._active:
            return
        leader, random = leaders[-1], self._random
        constituency = ReplicationTree(next(known_governments(leader))).constituency
        one = random.choice(list(constituency))
        lost = list(constituency[one])
        for id in lost:  # include their descendants, to which it would send the log directly
            lost += constituency[id]
        if not lost:
            return
        self._cut_for(list(_between([one], lost)), "blind")
        if random.random() < 0.7:
            for id in lost:
                self._soon(4, self._hint_at, one, id)
        if random.random() < 0.5:
            self._change_conditions(slow(self._plan))
        for _ in range(4):
            self._soon(self._plan.settings.timeout, self._world.tick, leader)

    def _hint_at(self, id: str, dead: str) -> None:
        citizen = self._world.citizens.get(id)
        if citizen is not None and self._active:
            self._world.hint(citizen, dead)

    def _lose_coordinator(self) -> None:
        self._count("lose coordinator")
        self._world.network.lose_carriers()

    # -- the ambush ----------------------------------------------------------------------

    def _ambush(self, citizen: SimulatedCitizen, before: Government, after: Government) -> None:
        """Inject a fault while only `citizen` has committed the new government.

        Either kills the citizen, or partitions the old parliament from the new one and lets both
        sides hold elections.
        """
        if not self._active or not citizen.alive:
            return
        if self._random.random() < 0.4:
            self._count("ambush by crash", f"{citizen} {after.position}")
            self.crash(citizen)
            return
        old = [id for id in before.parliament if id not in after.parliament]
        new = [id for id in after.parliament if id not in before.parliament]
        for id in after.parliament:
            if id in before.parliament:
                (old if self._random.random() < 0.5 else new).append(id)
        self._count("ambush", f"{after.position} {old} | {new}")
        if self._random.random() < 0.5:
            self._world.network.silence(citizen.id)
        self._cut_for(list(_between(old, new)), "parliaments")
        for side in (old, new):
            for id in side:
                if self._random.random() < 0.6:
                    self._soon(self._plan.settings.timeout, self._start_election, id)

    def _start_election(self, id: str) -> None:
        citizen = self._world.citizens.get(id)
        if citizen is None or not citizen.alive or not self._active:
            return
        leader = self._leader_followed_by(citizen)
        if leader is not None:
            self._world.hint(citizen, leader)


def _between(ones: Sequence[str], others: Sequence[str]) -> Iterator[tuple[str, str]]:
    for one in ones:
        for other in others:
            yield one, other
            yield other, one
