"""Methods for coordinators of earlier releases, which meet citizens of this one during an upgrade.

Up to release 0.2.0, a coordinator chained the calls of a round: Ray gave the result of `give` to
`receive`, and that of `receive` to `settle`.

Other methods must exist, though they are never called: when a process launches an actor, Ray sends
the names of all methods that the class has in that process. For the same reason the class can get
no new private methods: programs of earlier releases could not load it.
"""

from __future__ import annotations

from collections.abc import Callable

from paxos_ray.citizen.clock import TimeoutClock
from paxos_ray.citizen.pending_calls import sealed
from paxos_ray.citizen.pulses import Pulses
from paxos_ray.citizen.recorder import RecordingLock
from paxos_ray.core import Legislator, Pulse
from paxos_ray.released_names import keep_names
from paxos_ray.wire.codec import seal, set_reply_version, unseal, version_of
from paxos_ray.wire.fields import from_fields
from paxos_ray.wire.messages import Bundle, PulseRequest, TurnResult


class Earlier:
    """Methods that citizens had up to release 0.2.0."""

    _lock: RecordingLock
    _clock: TimeoutClock
    _now: int
    _legislator: Legislator
    _pulses: Pulses
    _input: Callable[[str, bytes | None], None]
    _apply: Callable[[], None]
    _take_replies: Callable[[str, str, int, dict[str, bytes | None]], TurnResult]
    _bundle: Callable[[str, Pulse], Bundle]
    _turn: Callable[[str, int, Bundle | None], TurnResult]

    def give(self, round: bytes) -> bytes | list[bytes | None] | None:
        """Take the calls in the sealed `PulseRequest`, and return the sealed requests of the next
        pulse, one for each recipient that the round expects.

        If the next pulse has other recipients, or there is none, all are None. Then `settle`
        returns the pulse."""
        version = version_of(round)
        owner, key, calls, expected, _ = from_fields(PulseRequest, unseal(round))
        given: list[bytes | None] = [None] * max(1, len(expected))
        with self._lock:
            self._now = self._clock.now()
            self._input(owner, calls)
            pulse = self._legislator.outbox()
            self._apply()
            if pulse is not None:
                requests = dict(pulse.envelopes)
                self._pulses.keep(key, pulse, self._now, owner)
                if tuple(requests) == expected:
                    given = [seal(request, version=version) for request in requests.values()]
            return given if len(given) > 1 else given[0]

    def settle(self, round: bytes, *replies: bytes | None) -> bytes:
        """Process all replies to the pulse of that round, in the order of its requests. Returns a
        `TurnResult`. It contains the next pulse only if that is urgent; others can wait to be
        joined."""
        set_reply_version(version_of(round))
        owner, key, _, _, known = from_fields(PulseRequest, unseal(round))
        pulse = self._pulses.get(key)
        if pulse is not None and len(replies) == len(pulse.envelopes) and any(replies):
            recipients = [envelope.to for envelope in pulse.envelopes]
            told = dict(zip(recipients, replies, strict=True))
            return sealed(self._take_replies(owner, key, known, told))
        with self._lock:
            self._now = self._clock.now()
            bundle = None if pulse is None else self._bundle(key, pulse)
            return sealed(self._turn(owner, known, bundle))

    def _gone(self) -> None:
        raise NotImplementedError

    _answer = _keep = _load = _read = _restart = _gone


keep_names(__name__)
