"""Flushes an island's archive during shutdown.

This module talks only to the citizens, because the coordinator may be hung and is killed before the
final flush.
"""

import contextlib
import time
from typing import Any

from paxos_ray.client.interfaces import CallFailed
from paxos_ray.coordinator.relaying.members import find
from paxos_ray.core.government import Government
from paxos_ray.core.position import Position
from paxos_ray.island.recovery import ask_holdings, marker, start_coordinator
from paxos_ray.island.recovery_plan import of_latest_island
from paxos_ray.retry import Deadline
from paxos_ray.storage.archives.layout import archiving_citizen
from paxos_ray.storage.archives.writer import TAKEOVER_ADVICE, is_takeover
from paxos_ray.storage.paths import is_url
from paxos_ray.system.logs import log
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_internals import actor_id
from paxos_ray.wire.errors import (
    IslandReplaced,
    NotAdmitted,
    RecoveryRefused,
    StorageError,
    TimedOut,
)
from paxos_ray.wire.reports import Holdings, Progress
from paxos_ray.wire.signing import Credentials, root_of

_ANSWER_TIMEOUT_S = 2.0  # doubled on each retry
_RETRY_DELAY_S = 0.1
_CLOSE_TIMEOUT_S = 5.0

_ADVICE = (
    "The island was not stopped: fix the problem and shut it down again, or give up these writes "
    "with archive=False (--no-archive)"
)

with_archive: set[str] = set()
"""Coordinator actor IDs of the islands that this process launched with an archive.

If none of an island's processes respond, this is the only way to know that it has an archive.
"""


def needed_flush(
    name: str, coordinator: Peer, progress: Progress | None, error: Exception | None, limit_s: float
) -> ArchiveFlush | None:
    """Return the flush needed to shut down an island, if any.

    Pass either the `progress` that the coordinator returned or the `error` that the request raised.
    """
    if isinstance(error, IslandReplaced) or (progress and progress.settings.archive is None):
        return None
    if not isinstance(error, NotAdmitted):
        flush = ArchiveFlush(name, coordinator.credentials, limit_s)
        if flush.has_answers:
            return None if flush.url is None else flush
        is_silent = isinstance(error, TimedOut)
        if progress is not None or (is_silent and actor_id(coordinator) in with_archive):
            return flush
        if not is_silent:  # the island has already stopped
            return None
    # Raising here would prevent programs from stopping a hung island that has no archive.
    log.warning(
        "if island %s has an archive, its last writes may be missing there: %s", name, error
    )
    return None


class ArchiveFlush:
    """Asks the citizens of the island `name` to archive the rest of the log.

    Each of the two flushes may take up to `limit_s` seconds.
    """

    def __init__(self, name: str, credentials: Credentials, limit_s: float) -> None:
        self._name = name
        self._credentials = credentials
        self._limit_s = limit_s
        self._citizens: dict[str, Any] = {}  # responders to the last survey, by ID
        self._silent: list[str] = []  # IDs of the other citizens that may be alive
        self._holdings: dict[str, Holdings] = {}  # from the last survey that got a response
        self._survey(_ANSWER_TIMEOUT_S)

    @property
    def has_answers(self) -> bool:
        """Whether any of the island's citizens has responded."""
        return bool(self._holdings)

    @property
    def url(self) -> str | None:
        """The archive URL, or None if there is no archive or no citizen has responded."""
        return next((holdings.settings.archive for holdings in self._holdings.values()), None)

    def first(self) -> None:
        """Flush while the island is still running. Raises `StorageError` or `TimedOut`."""
        deadline = Deadline(self._limit_s)
        self._close_parts(deadline)
        try:
            self._flush(deadline)
        except StorageError as error:
            why = f"{error.why}. The archive may be missing the last writes. {_advice_for(error)}"
            raise StorageError(error.path, why) from None
        except TimedOut as error:
            raise TimedOut(f"island {self._name!r}: {error}. {_ADVICE}") from None

    def final(self) -> None:
        """Flush after killing the coordinator and deputy, when no new writes can arrive.

        If the archive is incomplete, starts a new coordinator and raises `StorageError`, because
        the citizens may hold the only copies of the missing writes.
        """
        try:
            self._survey(_ANSWER_TIMEOUT_S)
            self._flush(Deadline(self._limit_s))
            return
        except StorageError as error:
            why = f"{error.why}. The archive may be missing the last writes"
            advice = _advice_for(error)
        except TimedOut as error:
            why, advice = str(error), _ADVICE
        if not self._has_citizens:
            raise StorageError(str(self.url), f"{why}. The island has stopped")
        republic = next(iter(self._holdings.values())).identity.republic
        # Either error means that a recovery is already giving the island a coordinator.
        with contextlib.suppress(RecoveryRefused, ValueError), marker(self._name):
            start_coordinator(
                self._name, self._credentials.under(republic), republic, self._holdings
            )
        raise StorageError(str(self.url), f"{why}. {advice}. Its clients must attach again")

    @property
    def _has_citizens(self) -> bool:
        return bool(self._citizens or self._silent)

    @property
    def _government(self) -> Government | None:
        known = (holdings.government for holdings in self._holdings.values() if holdings.government)
        return max(known, key=lambda government: government.position, default=None)

    def _survey(self, limit_s: float) -> None:
        """Collect the citizens' holdings, ignoring any other island with the same name."""
        members = {member.id: member for member in find(self._name, self._credentials)}
        try:
            answers, self._silent = ask_holdings(members, {}, limit_s)
        except NotAdmitted:
            answers, self._silent = {}, []
        own = {
            id: holdings
            for id, holdings in of_latest_island(answers).items()
            if self._credentials.root in ("", root_of(holdings.identity.republic))
        }
        self._citizens = {id: members[id].citizen for id in own}
        self._holdings = own or self._holdings

    def _why_writes_may_be_missing(self) -> str | None:
        """Explain why the responding citizens may be missing acknowledged writes.

        Returns None if one of them has applied every such write. Only the leader is guaranteed to
        know about the last commit.
        """
        government = self._government
        if not self._citizens or government is None:
            return "no citizen is responding"
        if government.leader not in self._citizens:
            return f"the leader {government.leader} is not responding"
        silent_voters = [id for id in government.parliament if id in self._silent]
        if 2 * len(silent_voters) > len(government.parliament):  # they may have another leader
            return f"the voters {', '.join(silent_voters)} are not responding"
        return None

    def _flush(self, deadline: Deadline) -> None:
        """Archive everything that can be saved, starting from the last survey.

        Raises `StorageError`, or `TimedOut` if acknowledged writes may be missing.
        """
        answer_s = _ANSWER_TIMEOUT_S
        while True:
            if self.has_answers and self.url is None:  # the first survey got no response
                return
            doubt = self._why_writes_may_be_missing()
            is_last = deadline.expired or not self._has_citizens
            position = self._write_rest(deadline) if doubt is None or is_last else None
            if doubt is None and position is not None:
                return
            if is_last:
                missing = "the last writes" if position is None else f"the writes after {position}"
                why = doubt or f"they were not written within {self._limit_s:g} s"
                raise TimedOut(f"the archive may be missing {missing}: {why}")
            time.sleep(_RETRY_DELAY_S)  # there may be another leader soon
            answer_s *= 2
            self._survey(deadline.left_s(at_least=_ANSWER_TIMEOUT_S, at_most=answer_s))

    def _write_rest(self, deadline: Deadline) -> Position | None:
        """Ask the most up-to-date citizen to archive its log.

        Returns the archive's last position, or None if the citizen does not respond.
        """
        if not self._citizens:
            return None
        leader = None if self._government is None else self._government.leader
        id = max(self._citizens, key=lambda id: (self._holdings[id].applied, id == leader))
        position = _archive(self._citizens[id], deadline)
        with contextlib.suppress(CallFailed):
            lacking = self._citizens[id].lacking_values.remote(1)
            if lacking.get(deadline.left_s(at_least=0.1))[1]:
                for other in self._citizens.values():  # they may have the missing large values
                    _archive(other, deadline)
        return position

    def _close_parts(self, deadline: Deadline) -> None:
        """Ask the archiving citizen to close its current file, if the archive is at a URL.

        The loss of a file's last part would otherwise be undetectable. If closing fails, the parts
        remain and are read as they would be after a crash.
        """
        government = self._government
        if government is not None and is_url(self.url or ""):
            citizen = self._citizens.get(archiving_citizen(government))
            if citizen is not None:
                with contextlib.suppress(StorageError):
                    _archive(citizen, Deadline(min(_CLOSE_TIMEOUT_S, deadline.left_s() / 4)))


def _advice_for(error: StorageError) -> str:
    return TAKEOVER_ADVICE if is_takeover(error) else _ADVICE


def _archive(citizen: Any, deadline: Deadline) -> Position | None:
    """Ask a citizen to archive every entry it has applied.

    Returns the last entry's position, or None if the citizen does not respond.
    """
    try:
        limit_s = deadline.left_s(at_least=_ANSWER_TIMEOUT_S)
        position: Position | None = citizen.archive.remote().get(limit_s)
    except CallFailed:
        return None
    return position
