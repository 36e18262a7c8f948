"""An island in virtual time with a random network, as Ray's actors and the coordinator form it."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from paxos_ray.core.describe import describe_replies, describe_reply, describe_request
from paxos_ray.core.government import Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Envelope, Pulse, Reply
from paxos_ray.simulation.world.base import REPUBLIC, Make, Observer, Settings, World
from paxos_ray.simulation.world.citizen import SimulatedCitizen
from paxos_ray.simulation.world.network import Network, Weather

__all__ = ["REPUBLIC", "Island", "Make", "Observer", "Settings"]


class Island(World):
    """Citizens that tick by their own clocks, and the network between them.

    `digest` depends on all that has happened, in order. Three limits can be set: a clock is ahead
    by up to `skew_ms`, a tick is late by up to `late_ms`, a snapshot takes up to twice `load_ms`.
    """

    def __init__(
        self,
        seed: int,
        settings: Settings,
        weather: Weather,
        observer: Observer,
        make: Make = Legislator,
    ) -> None:
        super().__init__(settings, observer, make)
        self.random = Random(seed)
        network_random = Random(self.random.getrandbits(64))
        self.network = Network(self.agenda, network_random, weather, self._deliver, self._give_back)
        self.skew_ms = 0
        self.late_ms = 0
        self.load_ms = 1
        self.inputs = 0
        self.digest = 0

    def log(self, command: str, *arguments: object) -> None:
        """See `World.log`."""
        if self.tell:
            self.tell(f"-> {command} {' '.join(map(str, arguments))}")

    # -- citizens ----------------------------------------------------------------------------

    def _chosen(self, seed: int | None, ahead_ms: int | None) -> tuple[int, int]:
        random_seed, skew = self.random.getrandbits(32), self.random.randrange(self.skew_ms + 1)
        return random_seed if seed is None else seed, skew if ahead_ms is None else ahead_ms

    def leaders(self) -> list[SimulatedCitizen]:
        """The citizens that consider themselves leader and are not paused, the newest last."""
        leaders = [who for who in self.living() if who.leads and not who.paused]
        return sorted(leaders, key=_number)

    def lasting(self, who: SimulatedCitizen) -> Government | None:
        """The government that `who` would know after its process ended and started again; None if
        processes do not start again here."""

    def stop(self, who: SimulatedCitizen) -> None:
        """See `World.stop`."""
        super().stop(who)
        if who.paused:
            self.go_on(who)

    def pause(self, who: SimulatedCitizen) -> None:
        """Suspend a citizen's process. Messages to it wait."""
        who.paused = True
        self.network.hold(who.id)

    def go_on(self, who: SimulatedCitizen) -> None:
        """Resume a citizen that was paused, and deliver what has waited."""
        who.paused = False
        self.network.release(who.id)
        if who.alive:
            self._alarm(who, who.legislator.wakeup)

    # -- messages ----------------------------------------------------------------------------

    def _send(self, pulse: Pulse) -> None:
        if self.tell:
            self.tell(f"{pulse.sender} sends {pulse.id} to {[each.to for each in pulse.envelopes]}")
        self.network.carry(pulse)

    def _deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        who = self.citizens.get(envelope.to)
        if who is None or not who.alive:
            answer(None)
            return
        reply = who.legislator.receive(who.now, envelope.request)
        if self.tell:
            request = describe_request(envelope.request)
            self.tell(f"{who} receives {request} / {describe_reply(reply)}")
        self._after_input(who)
        answer(reply)

    def _give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        who = self.citizens[pulse.sender]
        if not who.alive:
            return
        who.legislator.sent(who.now, pulse, replies)
        if self.tell:
            self.tell(f"{who} gets the results of {pulse.id}: {describe_replies(replies)}")
        self._after_input(who)

    def _after_input(self, who: SimulatedCitizen) -> int | None:
        self.inputs += 1
        wakeup = super()._after_input(who)
        self._alarm(who, wakeup)
        top = who.top
        self.digest = hash((self.digest, self.agenda.now, who.ordinal, top[0], top[1], self.inputs))
        return wakeup

    # -- ticks -------------------------------------------------------------------------------

    def _alarm(self, who: SimulatedCitizen, wakeup: int | None) -> None:
        """Have `who` ticked at `wakeup` by its own clock, or a little later."""
        if wakeup is None:
            who.wakeup = None
            return
        who.wakeup = at_ms = max(wakeup - who.offset, self.agenda.now + 1)
        if who.alarm is None or at_ms < who.alarm:
            self._set_alarm(who, at_ms)

    def _set_alarm(self, who: SimulatedCitizen, at_ms: int) -> None:
        who.alarm = at_ms
        late = int(self.random.random() * self.late_ms) if self.late_ms else 0
        self.agenda.at(at_ms + late, self._ring, who, at_ms)

    def _ring(self, who: SimulatedCitizen, alarm: int) -> None:
        if who.alarm != alarm:
            return
        who.alarm = None
        if not who.alive or who.wakeup is None or who.paused:
            return
        if who.wakeup <= self.agenda.now:
            self.tick(who)
        else:
            self._set_alarm(who, who.wakeup)

    # -- snapshots ---------------------------------------------------------------------------

    def _apply(self, who: SimulatedCitizen) -> None:
        super()._apply(who)
        if not who.stateful and who.loading is None and (donor := who.legislator.donor) is not None:
            who.loading = donor
            self.agenda.after(1 + int(self.random.random() * self.load_ms), self._fetch, who)

    def _fetch(self, who: SimulatedCitizen) -> None:
        """Have the donor make a snapshot, and send it to `who`. If it cannot, try again later."""
        donor = self.citizens.get(who.loading or "")
        who.loading = None
        if not who.alive:
            return
        if donor is None or not donor.alive or donor.paused or not donor.stateful or donor is who:
            self.agenda.after(self.settings.ping, self._ask_again, who)
            return
        who.loading = donor.id
        snapshot = self._snapshot(donor)
        delay = 1 + int(self.random.random() * self.load_ms)
        self.agenda.after(delay, self._restore, who, donor, snapshot)

    def _snapshot(self, donor: SimulatedCitizen) -> object:
        return donor.application.snapshot()

    def _ask_again(self, who: SimulatedCitizen) -> None:
        if who.alive and who.loading is None:
            self._apply(who)

    def _restore(self, who: SimulatedCitizen, donor: SimulatedCitizen, snapshot: object) -> None:
        """The snapshot has arrived. It is lost if its donor has died: Ray's reference is invalid
        then."""
        who.loading = None
        if not who.alive or who.stateful:
            return
        if not donor.alive or who.paused or not self._load(who, snapshot):
            self.agenda.after(self.settings.ping, self._ask_again, who)


def _number(who: SimulatedCitizen) -> int:
    government = who.legislator.government
    return government.position.government if government else 0
