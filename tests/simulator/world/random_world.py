"""An island in virtual time, whose random network stands in for Ray and the relay."""

from collections.abc import Callable
from random import Random
from typing import override

from paxos_ray.core.government import Government
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.messages import Envelope, Pulse, Reply
from tests.simulator.world.base import (
    CitizenSettings,
    MakeLegislator,
    Observer,
    World,
)
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.network import Network, NetworkConditions
from tests.simulator.world.protocol_text import describe_replies, describe_reply, describe_request


class RandomWorld(World):
    """Citizens that tick on their own clocks, and the network between them.

    Attributes:
        digest: A hash of all events, in order.
        skew_ms: The most that a clock can be ahead.
        late_ms: The most that a tick can be late.
        load_ms: A snapshot transfer takes up to twice this long.
    """

    def __init__(
        self,
        seed: int,
        settings: CitizenSettings,
        conditions: NetworkConditions,
        observer: Observer,
        make: MakeLegislator = Legislator,
    ) -> None:
        super().__init__(settings, observer, make)
        self.random = Random(seed)
        network_random = Random(self.random.getrandbits(64))
        self.network = Network(
            self.clock, network_random, conditions, self._deliver, self._give_back
        )
        self.skew_ms = 0
        self.late_ms = 0
        self.load_ms = 1
        self.inputs = 0
        self.digest = 0

    @override
    def log_command(self, command: str, *arguments: object) -> None:
        if self.trace:
            self.trace(f"-> {command} {' '.join(map(str, arguments))}")

    # -- citizens ----------------------------------------------------------------------------

    def _seed_and_offset(self, seed: int | None, ahead_ms: int | None) -> tuple[int, int]:
        random_seed, skew = self.random.getrandbits(32), self.random.randrange(self.skew_ms + 1)
        return random_seed if seed is None else seed, skew if ahead_ms is None else ahead_ms

    def leaders(self) -> list[SimulatedCitizen]:
        """Return the unpaused citizens that believe they are the leader, newest last."""
        leaders = [citizen for citizen in self.living() if citizen.leads and not citizen.paused]
        return sorted(leaders, key=_government_number)

    def durable_government(self, citizen: SimulatedCitizen) -> Government | None:
        """Return the government that `citizen` would know after a restart.

        Returns None if this world has no restarts.
        """

    @override
    def stop(self, citizen: SimulatedCitizen) -> None:
        super().stop(citizen)
        if citizen.paused:
            self.resume(citizen)

    def pause(self, citizen: SimulatedCitizen) -> None:
        """Suspend a citizen's process and queue its incoming messages."""
        citizen.paused = True
        self.network.hold(citizen.id)

    def resume(self, citizen: SimulatedCitizen) -> None:
        """Resume a paused citizen and deliver its queued messages."""
        citizen.paused = False
        self.network.release(citizen.id)
        if citizen.alive:
            self._schedule_tick(citizen, citizen.legislator.wakeup)

    # -- messages ----------------------------------------------------------------------------

    def _send(self, pulse: Pulse) -> None:
        if self.trace:
            recipients = [envelope.to for envelope in pulse.envelopes]
            self.trace(f"{pulse.sender} sends {pulse.id} to {recipients}")
        self.network.carry(pulse)

    def _deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        citizen = self.citizens.get(envelope.to)
        if citizen is None or not citizen.alive:
            answer(None)
            return
        reply = citizen.legislator.receive(citizen.now, envelope.request)
        if self.trace:
            request = describe_request(envelope.request)
            self.trace(f"{citizen} receives {request} / {describe_reply(reply)}")
        self._after_input(citizen)
        answer(reply)

    def _give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        citizen = self.citizens[pulse.sender]
        if not citizen.alive:
            return
        citizen.legislator.sent(citizen.now, pulse, replies)
        if self.trace:
            self.trace(f"{citizen} gets the results of {pulse.id}: {describe_replies(replies)}")
        self._after_input(citizen)

    def _after_input(self, citizen: SimulatedCitizen) -> int | None:
        self.inputs += 1
        wakeup = super()._after_input(citizen)
        self._schedule_tick(citizen, wakeup)
        top = citizen.top
        self.digest = hash(
            (self.digest, self.clock.now, citizen.ordinal, top[0], top[1], self.inputs)
        )
        return wakeup

    # -- ticks -------------------------------------------------------------------------------

    def _schedule_tick(self, citizen: SimulatedCitizen, wakeup: int | None) -> None:
        """Schedule a tick at `wakeup` on the citizen's own clock, or a little later."""
        if wakeup is None:
            citizen.wakeup = None
            return
        citizen.wakeup = at_ms = max(wakeup - citizen.offset, self.clock.now + 1)
        if citizen.alarm is None or at_ms < citizen.alarm:
            self._set_alarm(citizen, at_ms)

    def _set_alarm(self, citizen: SimulatedCitizen, at_ms: int) -> None:
        citizen.alarm = at_ms
        late = int(self.random.random() * self.late_ms) if self.late_ms else 0
        self.clock.at(at_ms + late, self._on_alarm, citizen, at_ms)

    def _on_alarm(self, citizen: SimulatedCitizen, alarm: int) -> None:
        if citizen.alarm != alarm:
            return
        citizen.alarm = None
        if not citizen.alive or citizen.wakeup is None or citizen.paused:
            return
        if citizen.wakeup <= self.clock.now:
            self.tick(citizen)
        else:
            self._set_alarm(citizen, citizen.wakeup)

    # -- snapshots ---------------------------------------------------------------------------

    def _apply(self, citizen: SimulatedCitizen) -> None:
        super()._apply(citizen)
        if (
            not citizen.stateful
            and citizen.loading is None
            and (donor := citizen.legislator.donor) is not None
        ):
            citizen.loading = donor
            self.clock.after(1 + int(self.random.random() * self.load_ms), self._fetch, citizen)

    def _fetch(self, citizen: SimulatedCitizen) -> None:
        """Have the donor send `citizen` a snapshot, retrying later if it cannot."""
        donor = self.citizens.get(citizen.loading or "")
        citizen.loading = None
        if not citizen.alive:
            return
        if (
            donor is None
            or not donor.alive
            or donor.paused
            or not donor.stateful
            or donor is citizen
        ):
            self.clock.after(self.settings.ping, self._retry_snapshot, citizen)
            return
        citizen.loading = donor.id
        snapshot = self._snapshot(donor)
        delay = 1 + int(self.random.random() * self.load_ms)
        self.clock.after(delay, self._restore, citizen, donor, snapshot)

    def _snapshot(self, donor: SimulatedCitizen) -> object:
        return donor.application.snapshot()

    def _retry_snapshot(self, citizen: SimulatedCitizen) -> None:
        if citizen.alive and citizen.loading is None:
            self._apply(citizen)

    def _restore(
        self, citizen: SimulatedCitizen, donor: SimulatedCitizen, snapshot: object
    ) -> None:
        """Load a snapshot that has arrived.

        The snapshot is lost if its donor has died, because that invalidates the Ray reference.
        """
        citizen.loading = None
        if not citizen.alive or citizen.stateful:
            return
        if not donor.alive or citizen.paused or not self._load(citizen, snapshot):
            self.clock.after(self.settings.ping, self._retry_snapshot, citizen)


def _government_number(citizen: SimulatedCitizen) -> int:
    government = citizen.legislator.government
    return government.position.government if government else 0
