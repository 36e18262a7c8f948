"""Lets a stored citizen catch up from other citizens' logs after a long absence.

The citizen reads the missing entries from their kept logs (`storage.kept_log`) instead of dropping
its large state.

Messages that would make the Legislator reset its log are withheld from it. The island therefore
still considers this citizen absent, and it does not delay commits. Meanwhile, the citizen asks a
donor for the requests that the donor's Legislator would have sent if its log were longer, and
handles them like any other request. The entries are stored, applied, checkpointed and trimmed as
usual, so killing the process loses no progress.
"""

import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from paxos_ray.citizen.state import CitizenState
from paxos_ray.core import Position
from paxos_ray.core.log import NOTHING
from paxos_ray.core.message_checks import is_chain
from paxos_ray.core.messages import Behind, Denied, Request, Synchronize
from paxos_ray.storage.kept_log import BATCH_BYTES, KeptLog
from paxos_ray.system.logs import log
from paxos_ray.wire.codec import reply_version, seal, unseal
from paxos_ray.wire.reports import InstallProgress
from paxos_ray.wire.requests import ReadKeptLog
from paxos_ray.wire.settings import CITIZEN

CATCHING_UP = Denied("catching up")
"""The reply to a withheld request. The sender treats it as no response."""

MAX_ATTEMPTS = 5
"""How many times to ask all donors for the same entry before discarding the state."""

_READ_TIMEOUT_S = 10.0
_POLL_INTERVAL_S = 0.02


class CatchUp:
    """A citizen's donor and recipient roles in a catch-up.

    `receive` is the citizen's request handler.
    """

    def __init__(
        self, state: CitizenState, kept_log: KeptLog, receive: Callable[[bytes], object]
    ) -> None:
        self._state = state
        self._kept_log = kept_log
        self._receive = receive
        self._is_running = False
        self._stuck_at = NOTHING  # the end of the log after the last attempt
        self._attempts = 0  # how many attempts ended at `_stuck_at`
        self._began_at = 0.0  # when the current attempt started
        self._first_stamp = 0  # the last entry's stamp at that time
        self._wanted_stamp = 0  # the first entry's stamp in the latest withheld message
        self._read_bytes = 0

    # -- donor side ---------------------------------------------------------------------------

    def request_after(self, since: Position, id: str, cookie: str) -> bytes | None:
        """Return a sealed request for citizen `id` with the next entries after `since`.

        Returns None if this citizen does not have those entries.
        """
        state, legislator = self._state, self._state.legislator
        entries = self._kept_log.after(since)
        with state.lock:
            entries = entries or legislator.log.since(since, BATCH_BYTES, BATCH_BYTES) or ()
            government, top = legislator.government, legislator.log.top
            if not entries or government is None:
                return None
            request = Synchronize(
                republic=state.identity.republic,
                sender=state.identity.id,
                sender_cookie=state.identity.cookie,
                to=id,
                cookie=cookie,
                ballot=government.ballot,
                top=top,
                minimum=min(legislator.minimum, top),
                entries=entries,
                start=None,
                written=None,
                stateful=legislator.stateful,
            )
        return seal(request, version=reply_version())

    # -- recipient side (the caller holds the lock) -------------------------------------------

    def withholds(self, message: Any) -> bool:
        """Return whether to withhold a request or reply from the Legislator.

        A message is withheld if it would make the Legislator drop the state. The missing entries
        are then fetched in the background.
        """
        if not isinstance(message, (Request, Behind)) or message.start is None:
            return False
        legislator = self._state.legislator
        last = legislator.log.last
        if last is None or not legislator.stateful or not self._kept_log.limit:
            return False
        if not is_chain(message.entries) or message.entries[0].previous <= last.position:
            return False
        self._wanted_stamp = message.entries[0].stamp
        if self._is_running:
            return True
        if self._stuck_at == last.position and self._attempts >= MAX_ATTEMPTS:
            log.warning("no citizen has the log after %s: copying the state instead", last.position)
            return False
        # The sender is known to be alive, but the government may predate its arrival.
        senders = (message.sender,) if isinstance(message, Request) else ()
        donors = [*dict.fromkeys((*senders, *message.start.citizens))]
        self._began_at, self._first_stamp = time.monotonic(), last.stamp
        threading.Thread(target=self._run, args=(donors,), name="catch-up", daemon=True).start()
        self._is_running = True
        return True

    @property
    def progress(self) -> InstallProgress | None:
        """The catch-up's progress, or None if no catch-up is running."""
        last = self._state.legislator.log.last
        if not self._is_running or last is None:
            return None
        doing = f"catches up from the log: {self._read_bytes / 1e6:,.0f} MB"
        done_ms, left_ms = last.stamp - self._first_stamp, self._wanted_stamp - last.stamp
        if done_ms > 0 and left_ms > 0:
            left_s = (time.monotonic() - self._began_at) * left_ms / done_ms
            doing += f", about {left_s:,.0f} s left"
        return InstallProgress(doing, 0, "", self._read_bytes)

    # -- in the background --------------------------------------------------------------------

    def _run(self, donors: Sequence[str]) -> None:
        state = self._state
        for donor in donors:
            try:
                if donor != state.identity.id and self._read_from(donor):
                    self._read_bytes = 0
                    break
            except Exception as error:  # noqa: BLE001 - the donor is dead or unreachable
                log.info("the log cannot be read from %s: %s", donor, error)
        with state.lock:
            top = state.legislator.log.top
            self._attempts = self._attempts + 1 if top == self._stuck_at else 1
            self._stuck_at = top
            self._is_running = False

    def _read_from(self, donor: str) -> bool:
        """Receive all entries that the donor has for this citizen.

        Returns whether this citizen reached the end of the donor's log.
        """
        state = self._state
        from paxos_ray.transport.peer import Peer
        from paxos_ray.transport.ray_calls import named

        peer = Peer(named(CITIZEN + donor, state.settings.island), state.credentials)
        while True:
            since = state.legislator.log.top
            # Slow checkpoints hold up entries, which cannot be trimmed until they are applied.
            while state.legislator.stateful and state.applied_log.replica.applied < since:
                time.sleep(_POLL_INTERVAL_S)
            request = ReadKeptLog(since=since, id=state.identity.id, cookie=state.identity.cookie)
            sealed = peer.request(request).wait(_READ_TIMEOUT_S)
            if sealed is None:
                return False
            self._receive(sealed)
            self._read_bytes += len(sealed)
            if state.legislator.log.top >= unseal(sealed).top:
                return True
            if state.legislator.log.top == since:  # denied: this citizen has retired
                return False
