"""The pulses of a citizen that a coordinator carries."""

from __future__ import annotations

from paxos_ray.core import Pulse

KEPT = 64
"""So many are kept, even if they have timed out."""

ABANDONED_MS = 20
"""A pulse without replies after this time is also given to another coordinator that asks."""


class Pulses:
    """Keeps each pulse until its replies come. Those that have timed out are dropped: each can hold
    a large part of the log. Times are in ms of the citizen's clock."""

    def __init__(self, timeout_ms: int) -> None:
        self._timeout_ms = timeout_ms
        self._kept: dict[str, tuple[int, Pulse]] = {}
        self._latest = "", ""  # the key of the latest pulse, and the coordinator that has it

    def keep(self, key: str, pulse: Pulse, now: int, owner: str) -> None:
        """Keep a pulse by this key. The coordinator `owner` has taken it."""
        self._latest = key, owner
        kept = self._kept
        kept[key] = (now, pulse)
        given_up = now - self._timeout_ms
        while (oldest := next(iter(kept))) != key:
            if len(kept) <= KEPT and kept[oldest][0] > given_up:
                break
            del kept[oldest]

    def abandoned(self, owner: str, now: int) -> Pulse | None:
        """The latest pulse, if another coordinator than `owner` has taken it, and has returned no
        replies for `ABANDONED_MS`. That one may have died. If not, the pulse arrives twice, which
        does no harm."""
        key, taker = self._latest
        taken_at, pulse = self._kept.get(key, (now, None))
        return pulse if taker != owner and now - taken_at >= ABANDONED_MS else None

    def get(self, key: str) -> Pulse | None:
        """The pulse with this key, if it is kept."""
        _, pulse = self._kept.get(key, (0, None))
        return pulse

    def pop(self, key: str) -> Pulse | None:
        """The same, and keep it no more."""
        _, pulse = self._kept.pop(key, (0, None))
        return pulse
