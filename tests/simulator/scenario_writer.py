"""A simulated island that records its schedule as scenario commands.

The commands can replay the schedule step by step without its seed, optionally omitting some steps.
"""

import shlex
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from paxos_ray.core.messages import Envelope, Pulse, Reply
from tests.simulator.scenario.scripted_world import PulseFlight
from tests.simulator.world.citizen import SimulatedCitizen
from tests.simulator.world.random_world import RandomWorld


class ScenarioWriter(RandomWorld):
    """A `RandomWorld` that records its events, in order, in `commands`.

    A lost message simply has no command that delivers it. If a pulse was sent several times, the
    commands refer to the first transmission, since the requests are the same. Flights and snapshots
    are numbered backward from the latest (`a~0`, `s~0`) so that names stay valid when earlier
    commands are removed. A binary body is replaced by a unique string of the same length.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.commands: list[str] = []
        self._at = 0
        self._sent_by: dict[str, int] = {}  # the number of pulses, by sender
        self._flights: dict[str, PulseFlight] = {}  # keyed by pulse ID
        self._requests: dict[int, tuple[Any, PulseFlight]] = {}  # by identity: request and flight
        self._snapshots: dict[int, tuple[object, int]] = {}  # keyed by identity, with its number
        self._last_snapshot = 0
        self._bodies = 0
        settings = {
            name: value for name, value in asdict(self.settings).items() if value is not None
        }
        self.log_command("settings", *(f"{name}={value}" for name, value in settings.items()))

    def log_command(self, command: str, *arguments: object) -> None:
        """Append a command, preceded by an `at` command if time has passed."""
        super().log_command(command, *arguments)
        if self.clock.now != self._at:
            self._at = self.clock.now
            self.commands.append(f"at {self._at}")
        words = [
            self._text(argument) if type(argument) is bytes else str(argument)
            for argument in arguments
        ]
        self.commands.append(" ".join([command, *words]))

    def _text(self, body: bytes) -> str:
        self._bodies += 1
        try:
            return shlex.quote(body.decode())
        except UnicodeDecodeError:
            return f"entry-{self._bodies}".ljust(len(body), ".")

    # -- messages ----------------------------------------------------------------------------

    def _send(self, pulse: Pulse) -> None:
        sender = pulse.sender
        number = self._sent_by[sender] = self._sent_by.get(sender, 0) + 1
        if pulse.id not in self._flights:
            flight = self._flights[pulse.id] = PulseFlight(pulse, number)
            for envelope in pulse.envelopes:
                self._requests[id(envelope.request)] = envelope.request, flight
        super()._send(pulse)

    def _deliver(self, envelope: Envelope, answer: Callable[[Reply | None], None]) -> None:
        to = envelope.to
        if to in self.citizens and self.citizens[to].alive:
            flight = self._requests[id(envelope.request)][1]
            self.log_command("deliver", self._name(flight), to)

        def replied(reply: Reply | None) -> None:
            if reply is not None:
                flight.add(to, reply)
            answer(reply)

        super()._deliver(envelope, replied)

    def _give_back(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        if self.citizens[pulse.sender].alive:
            flight = self._flights[pulse.id]
            arrived = [id(reply) for reply in replies.values()]
            names = [name for name, reply in flight.replies.items() if id(reply) in arrived]
            self.log_command("answer" if names else "lose", self._name(flight), *names)
        super()._give_back(pulse, replies)

    def _name(self, flight: PulseFlight) -> str:
        """Return a flight's relative name. `flight.key` is its per-sender number."""
        sender = flight.pulse.sender
        return f"{sender}~{self._sent_by[sender] - flight.key}"

    # -- snapshots ---------------------------------------------------------------------------

    def _snapshot(self, donor: SimulatedCitizen) -> object:
        snapshot = super()._snapshot(donor)
        self.log_command("snapshot", donor)
        self._last_snapshot += 1
        self._snapshots[id(snapshot)] = snapshot, self._last_snapshot
        return snapshot

    def _restore(
        self, citizen: SimulatedCitizen, donor: SimulatedCitizen, snapshot: object
    ) -> None:
        if citizen.alive and not citizen.stateful and donor.alive and not citizen.paused:
            back = self._last_snapshot - self._snapshots[id(snapshot)][1]
            self.log_command("restore", citizen, f"s~{back}")
        super()._restore(citizen, donor, snapshot)
