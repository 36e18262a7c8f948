"""Looks up citizens' actors in Ray's control service when a relay knows only their IDs.

The control service responds within milliseconds, or not at all while it is unreachable. A relay
keeps serving clients instead of waiting for it. However, the relay delivers no pulses until it
knows all citizens, because pulses to an unknown recipient would count as lost and the majority
might appear to be missing. Another relay delivers them instead, since the unknown citizen was
launched by a coordinator that can reach the control service.
"""

import asyncio
from collections.abc import Callable, Collection

from ray.exceptions import RayError

from paxos_ray.coordinator.relaying.members import Member, look_up
from paxos_ray.system.logs import log
from paxos_ray.wire.signing import Credentials

FIND_TIMEOUT_S = 0.1
"""How long `Discovery.find` waits for Ray."""

RETRY_DELAY_S = 1.0
"""The delay before retrying a lookup that failed or found no actor."""

MAX_MISSING = 1_000
"""How many of the most recent IDs without an actor to remember."""

SOLE_RELAY_TIMEOUTS = 10
"""How many timeouts a lone relay delivers pulses for before checking for another relay again."""


class SoleRelayDetector:
    """Detects that there is no other relay, because a pulse goes untaken for a whole timeout."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._since: dict[str, float] = {}  # citizen -> when its pulse became ready
        self._until = float("-inf")

    def observe(self, id: str, has_pulse: bool, now: float) -> None:
        """Note whether a citizen has a pulse ready that no relay has taken."""
        if has_pulse:
            self._since.setdefault(id, now)
        else:
            self._since.pop(id, None)

    def is_alone(self, now: float) -> bool:
        """Return whether this relay appears to be the only one."""
        if now >= self._until and any(now - at >= self._timeout_s for at in self._since.values()):
            self._until = now + SOLE_RELAY_TIMEOUTS * self._timeout_s
            self._since.clear()
        return now < self._until


class Discovery:
    """Looks up one island's citizens.

    Calls `on_found` with each citizen that Ray finds, and `on_missing` with each ID that has no
    actor.
    """

    def __init__(
        self,
        island: str,
        credentials: Credentials,
        on_found: Callable[[Member], None],
        on_missing: Callable[[str], None],
    ) -> None:
        self._island = island
        self._credentials = credentials
        self._on_found = on_found
        self._on_missing = on_missing
        self._loop = asyncio.get_running_loop()
        self._lookups: dict[str, asyncio.Task[Member | None]] = {}  # lookups in progress
        self._missing: dict[str, float] = {}  # ID -> when Ray reported that it has no actor
        self._closed = False

    def look_for(self, id: str) -> None:
        """Start looking up citizen `id`, unless a lookup is running or just found nothing."""
        since = self._missing.get(id)
        is_due = since is None or self._loop.time() - since >= RETRY_DELAY_S
        if id not in self._lookups and is_due:
            self._lookups[id] = self._loop.create_task(self._search(id))

    async def find(self, id: str) -> Member | None:
        """Return citizen `id`, or None if Ray has no such actor or does not respond promptly."""
        self.look_for(id)
        lookup = self._lookups.get(id)
        if lookup is None:
            return None
        done, _ = await asyncio.wait((lookup,), timeout=FIND_TIMEOUT_S)
        return lookup.result() if done else None

    @property
    def unknown(self) -> tuple[str, ...]:
        """The IDs that Ray has not responded about yet."""
        return tuple(id for id in self._lookups if id not in self._missing)

    def has_unknown(self, ids: Collection[str]) -> bool:
        """Return whether any of these IDs is still awaiting a response from Ray."""
        return bool(self._lookups) and any(id in ids for id in self.unknown)

    def close(self) -> None:
        """Stop all lookups."""
        self._closed = True

    async def _search(self, id: str) -> Member | None:
        try:
            member = await self._look_up(id)
        finally:
            del self._lookups[id]
        if member is None:
            self._missing.pop(id, None)  # so that it is inserted again at the end
            self._missing[id] = self._loop.time()
            if len(self._missing) > MAX_MISSING:
                del self._missing[next(iter(self._missing))]
            if not self._closed:
                self._on_missing(id)
        elif not self._closed:
            self._missing.pop(id, None)
            self._on_found(member)
        return member

    async def _look_up(self, id: str) -> Member | None:
        while not self._closed:
            try:
                return await asyncio.to_thread(look_up, self._island, id, self._credentials)
            except (RayError, OSError, RuntimeError) as error:
                log.warning("island %s: Ray cannot look up citizen %s: %s", self._island, id, error)
                await asyncio.sleep(RETRY_DELAY_S)
        return None
