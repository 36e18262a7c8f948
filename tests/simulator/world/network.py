"""A network that independently loses, duplicates and delays each request and reply.

A *carrier* is the simulated relay for one pulse: it sends the requests and collects the replies. It
may be slow, or die before it has sent all requests or returned the replies. Messages to a paused
citizen are queued. Partitions are one-way, so blocking both directions takes two.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from paxos_ray.core.messages import Envelope, Pulse, Reply, Request
from paxos_ray.core.patience import Patience
from tests.simulator.world.clock import VirtualClock

type Deliver = Callable[[Envelope, Callable[["Reply | None"], None]], None]
"""Delivers a request to the envelope's recipient.

The callback receives the reply, immediately or later, or None if the recipient is dead.
"""

type GiveBack = Callable[[Pulse, "dict[str, Reply | None]"], None]
"""Passes the results of a pulse to its sender."""


@dataclass(frozen=True, slots=True)
class NetworkConditions:
    """Fault rates (probabilities) and times (ms)."""

    lose_request: float = 0.0
    lose_reply: float = 0.0
    double: float = 0.0  # a request is delivered again, later
    slow: float = 0.0  # a message takes up to `slow_ms`
    slow_ms: int = 0
    least_ms: int = 1
    spread_ms: int = 1  # a message takes between least_ms and least_ms + spread_ms
    limit_ms: int = 100  # the longest that a carrier waits for replies
    patience: float = 1.0  # the shortest wait, as a fraction of `limit_ms`
    refuse: float = 0.0  # a blocked message fails immediately instead of timing out
    prompt: bool = True  # the sender learns immediately that a recipient is dead
    dies: float = 0.0  # a carrier dies before it has sent all requests
    dies_late: float = 0.0  # a carrier dies before it has returned the replies
    slow_carrier: float = 0.0  # the replies take up to `slow_ms` to be returned


class Carrier:
    """Carries one pulse. `alive` is true until it returns the results or dies."""

    __slots__ = ("alive", "pulse", "replies", "sent_at", "void")

    def __init__(self, pulse: Pulse, sent_at: int) -> None:
        self.pulse = pulse
        self.sent_at = sent_at
        self.replies: dict[str, Reply | None] = {}
        self.alive = True
        self.void = False  # requests that have not arrived are lost


class Network:
    """Carries an island's pulses. `delivered` counts delivered requests and replies."""

    def __init__(
        self,
        clock: VirtualClock,
        random: Random,
        conditions: NetworkConditions,
        deliver: Deliver,
        give_back: GiveBack,
    ) -> None:
        self.conditions = conditions
        self.delivered = 0
        self.lag: Callable[[str, str, Request | Reply], int] | None = None
        """Returns a message's extra latency between two citizens, in milliseconds."""
        self.patience: Patience | None = None
        """If set, stretches the carriers' timeout, as it does for a relay."""
        self._clock = clock
        self._random = random.random
        self._deliver = deliver
        self._give_back = give_back
        self._blocked: dict[tuple[str, str], int] = {}
        self._cuts: dict[int, tuple[tuple[str, str], ...]] = {}
        self._last_cut = 0
        self._carriers: dict[int, Carrier] = {}
        self._last_carrier = 0
        self._postponed: dict[str, list[tuple[Callable[..., object], tuple[Any, ...]]]] = {}

    # -- cuts ----------------------------------------------------------------------------

    def cut(self, pairs: Iterable[tuple[str, str]]) -> int:
        """Block messages from the first to the second ID of each pair. Returns a key for `heal`."""
        self._last_cut += 1
        self._cuts[self._last_cut] = cut = tuple(pairs)
        for pair in cut:
            self._blocked[pair] = self._blocked.get(pair, 0) + 1
        return self._last_cut

    def heal(self, key: int) -> None:
        """Undo a cut. Doing it again has no effect."""
        for pair in self._cuts.pop(key, ()):
            self._blocked[pair] -= 1
            if not self._blocked[pair]:
                del self._blocked[pair]

    def heal_all(self) -> None:
        """Undo all cuts."""
        self._cuts.clear()
        self._blocked.clear()

    # -- pauses --------------------------------------------------------------------------

    def hold(self, id: str) -> None:
        """Queue messages for the paused citizen `id`."""
        self._postponed.setdefault(id, [])

    def release(self, id: str) -> None:
        """Deliver the messages queued for `id`, in arrival order."""
        for action, arguments in self._postponed.pop(id, ()):
            self._clock.after(0, action, *arguments)

    # -- injected losses -----------------------------------------------------------------

    def lose_carriers(self) -> None:
        """Kill all carriers, as when the coordinator dies. Requests that were sent still arrive."""
        for carrier in self._carriers.values():
            carrier.alive = False
        self._carriers.clear()

    def silence(self, sender: str) -> None:
        """Drop the in-flight requests from `sender`."""
        for action, arguments in self._clock.upcoming():
            if action == self._arrive and arguments[0].pulse.sender == sender:
                arguments[0].void = True

    def in_flight(self) -> Iterator[Request | Reply]:
        """Yield the requests and replies that have been sent but have not arrived."""
        for action, arguments in self._clock.upcoming():
            if action == self._arrive:
                yield arguments[1].request
            elif action == self._collect and arguments[2] is not None:
                yield arguments[2]
        for postponed in self._postponed.values():
            for action, arguments in postponed:
                if action == self._arrive:
                    yield arguments[1].request
                else:
                    yield from (reply for reply in arguments[1].values() if reply is not None)
        for carrier in self._carriers.values():
            yield from (reply for reply in carrier.replies.values() if reply is not None)

    # -- carrying ------------------------------------------------------------------------

    def carry(self, pulse: Pulse) -> None:
        """Send a pulse."""
        conditions, random, clock = self.conditions, self._random, self._clock
        carrier = Carrier(pulse, clock.now)
        envelopes = pulse.envelopes
        if conditions.dies and random() < conditions.dies:
            carrier.alive = False
            envelopes = envelopes[: int(random() * (len(envelopes) + 1))]
        sender = pulse.sender
        for envelope in envelopes:
            if (sender, envelope.to) in self._blocked:
                if conditions.refuse and random() < conditions.refuse:
                    clock.after(self._delay(), self._collect, carrier, envelope.to, None)
                continue
            if conditions.lose_request and random() < conditions.lose_request:
                continue
            lag = self.lag(sender, envelope.to, envelope.request) if self.lag else 0
            clock.after(lag + self._delay(), self._arrive, carrier, envelope)
            if conditions.double and random() < conditions.double:
                clock.after(lag + 2 * self._delay(), self._arrive, carrier, envelope)
        if carrier.alive:
            self._last_carrier += 1
            self._carriers[self._last_carrier] = carrier
            patience = conditions.patience + (1 - conditions.patience) * random()
            limit = int(conditions.limit_ms * patience)
            if self.patience is not None:
                limit *= self.patience.stretch
            clock.after(limit, self._expire, carrier, self._last_carrier)

    def _delay(self) -> int:
        conditions = self.conditions
        drawn = self._random()
        if drawn < conditions.slow:
            return conditions.least_ms + int(drawn / conditions.slow * conditions.slow_ms)
        return conditions.least_ms + int(self._random() * conditions.spread_ms)

    def _arrive(self, carrier: Carrier, envelope: Envelope) -> None:
        """Deliver a request and let the recipient reply."""
        if carrier.void:
            return
        if envelope.to in self._postponed:
            self._postponed[envelope.to].append((self._arrive, (carrier, envelope)))
            return
        self._deliver(envelope, partial(self._replied, carrier, envelope))

    def _replied(self, carrier: Carrier, envelope: Envelope, reply: Reply | None) -> None:
        if reply is not None:
            self.delivered += 1
        if not carrier.alive and self.patience is None:
            return
        conditions = self.conditions
        if reply is None:
            if conditions.prompt:
                self._clock.after(self._delay(), self._collect, carrier, envelope.to, None)
        elif (envelope.to, carrier.pulse.sender) in self._blocked:
            return
        elif not conditions.lose_reply or self._random() >= conditions.lose_reply:
            lag = self.lag(envelope.to, carrier.pulse.sender, reply) if self.lag else 0
            self._clock.after(lag + self._delay(), self._collect, carrier, envelope.to, reply)

    def _collect(self, carrier: Carrier, to: str, reply: Reply | None) -> None:
        """Deliver a reply to the carrier. For a duplicated request, the first reply wins."""
        if self.patience is not None and reply is not None:
            self.patience.succeeded(self._clock.now - carrier.sent_at, self._clock.now)
        if not carrier.alive:
            return
        if reply is not None:
            self.delivered += 1
        carrier.replies.setdefault(to, reply)
        if len(carrier.replies) == len(carrier.pulse.envelopes):
            self._complete(carrier)

    def _expire(self, carrier: Carrier, key: int) -> None:
        self._carriers.pop(key, None)
        if carrier.alive:
            self._complete(carrier)

    def _complete(self, carrier: Carrier) -> None:
        carrier.alive = False
        conditions = self.conditions
        if conditions.dies_late and self._random() < conditions.dies_late:
            return
        pulse = carrier.pulse
        replies = {envelope.to: carrier.replies.get(envelope.to) for envelope in pulse.envelopes}
        if conditions.slow_carrier and self._random() < conditions.slow_carrier:
            delay = 1 + int(self._random() * conditions.slow_ms)
            self._clock.after(delay, self._return_replies, pulse, replies)
        else:
            self._return_replies(pulse, replies)

    def _return_replies(self, pulse: Pulse, replies: dict[str, Reply | None]) -> None:
        if pulse.sender in self._postponed:
            self._postponed[pulse.sender].append((self._give_back, (pulse, replies)))
        else:
            self._give_back(pulse, replies)
