"""The part of `Island.renew` that keeps the feature level. See `citizen.kept_level`.

With `keep_level`, the level is kept *permanently*, which means until `Island.raise_level`. An
interrupted renewal keeps it *temporarily*, which means until a renewal completes. Otherwise, the
coordinator would replace the last old citizen and raise the level before anyone could stop it.

Citizens treat both kinds alike. Only Ray's key-value store records the kind, so a level that is
restored from a citizen's file is permanent.

During an upgrade, the coordinator still runs the earlier release. This module therefore uses only
calls that such a coordinator understands.
"""

import threading
from contextlib import suppress
from enum import Enum, auto
from types import TracebackType
from typing import NamedTuple, Self

from ray.exceptions import RayError

from paxos_ray.client import blocking
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.island.control import ATTEMPT_TIMEOUT_S, RETRY_DELAY_S, Control
from paxos_ray.island.events import tell_coordinator
from paxos_ray.island.process_renewal import read_level, reissue_target
from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from paxos_ray.machines.operations import REGISTRY, encode_pass
from paxos_ray.retry import Deadline
from paxos_ray.transport.older_releases import citizens_of, introductions_of
from paxos_ray.transport.peer import PendingRequest
from paxos_ray.transport.ray_calls import call_ray
from paxos_ray.transport.ray_internals import KeptLevel, store_kept_level, stored_kept_level
from paxos_ray.wire import calls
from paxos_ray.wire.codec import unseal
from paxos_ray.wire.errors import NotAdmitted, PaxosError, Superseded, TimedOut
from paxos_ray.wire.events import event_now
from paxos_ray.wire.messages import ClientAnswer
from paxos_ray.wire.requests import KeepLevel

INTERRUPT_TIMEOUT_S = 5.0
"""How long an interrupted renewal tries to keep the level."""

_LEADER_TIMEOUT_S = 0.5  # the leader is replaced last, so an interrupt may find none
_OUTCOME_ATTRIBUTE = "_paxos_ray_level_outcome"


class LevelState(Enum):
    """What became of the feature level after a renewal was interrupted."""

    KEPT_TEMPORARILY = auto()
    KEPT_PERMANENTLY = auto()
    RISEN = auto()
    UNCONFIRMED = auto()


class LevelOutcome(NamedTuple):
    """The `state` of the feature `level` after an interrupted renewal."""

    state: LevelState
    level: int

    def describe(self, keep_command: str, raise_command: str) -> str:
        """Explain the outcome, given how the user renews with a kept level and raises it."""
        match self.state:
            case LevelState.KEPT_TEMPORARILY:
                return (
                    f"Feature level {self.level} is kept until a renewal completes, so you can "
                    f"still roll back. To keep it beyond that, renew with {keep_command}."
                )
            case LevelState.KEPT_PERMANENTLY:
                return (
                    f"Feature level {self.level} is kept until {raise_command}, so you can still "
                    "roll back."
                )
            case LevelState.RISEN:
                return (
                    f"The feature level has already risen to {self.level}, so the only way to roll "
                    "back is to restore a backup."
                )
            case LevelState.UNCONFIRMED:
                return (
                    f"The island did not confirm that it keeps feature level {self.level}. The "
                    "level may rise once the last old citizen is replaced, which rules out a "
                    f"rollback. To try again, use {keep_command} now."
                )


def outcome_of(interrupt: BaseException) -> LevelOutcome | None:
    """Return what `LevelKeeper` achieved after this interrupt, or None if no level could rise."""
    outcome: LevelOutcome | None = getattr(interrupt, _OUTCOME_ATTRIBUTE, None)
    return outcome


class LevelKeeper:
    """Manages the feature level during one renewal, and keeps it if the context is interrupted.

    A timeout keeps nothing: it does not mean that anyone wants to stop, and programs rely on the
    island finishing the upgrade without them.
    """

    def __init__(self, control: Control, is_permanent: bool) -> None:
        self._control = control
        self._is_permanent = is_permanent
        self._republic = ""
        self._level: int | None = None  # the level before the replacements
        self._outcome: LevelOutcome | None = None

    def begin(self, republic: str, deadline: Deadline) -> None:
        """Prepare for replacing the citizens. Raises like `keep_current_level`."""
        self._republic = republic
        self._level = read_level(self._control, deadline)
        if self._is_permanent:
            keep_current_level(self._control, deadline)
        else:
            _update_outdated_level(republic, self._level)

    def complete(self) -> None:
        """Stop keeping a temporarily kept level, and wait briefly for it to rise."""
        if not is_kept_temporarily(self._republic):
            return
        control = self._control
        call_ray(store_kept_level, self._republic, KeptLevel(0))
        _await_all(_tell_citizens(control, 0), Deadline(ATTEMPT_TIMEOUT_S))
        deadline = Deadline(3 * ATTEMPT_TIMEOUT_S)
        with suppress(Superseded):  # any newer target has the same effect
            reissue_target(control, control.progress(deadline).target, deadline)
        # As in any other renewal, the status and the new features should be ready on return.
        introductions = introductions_of(citizens_of(control.client.link))
        offered = min((citizen.level for citizen in introductions), default=0)
        risen_by = Deadline(ATTEMPT_TIMEOUT_S)
        while read_level(control, deadline) < offered and not risen_by.expired:
            blocking.sleep(RETRY_DELAY_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        if not isinstance(error, KeyboardInterrupt | SystemExit):
            return
        if self._level is not None and self._level < LEVEL:
            self._outcome = LevelOutcome(LevelState.UNCONFIRMED, self._level)
        try:
            self._keep_within(Deadline(INTERRUPT_TIMEOUT_S))
        finally:
            if (outcome := self._risen() or self._outcome) is not None:
                setattr(error, _OUTCOME_ATTRIBUTE, outcome)
                commands = "island.renew(keep_level=True)", "island.raise_level()"
                error.add_note(outcome.describe(*commands))

    def _keep_within(self, deadline: Deadline) -> None:
        """Try to keep the level until `deadline`, despite any further Ctrl-C.

        People press Ctrl-C twice and wrappers forward it, and neither should end the chance of a
        rollback. The work needs a thread because calls to Ray's head have no timeout.
        """
        is_done = threading.Event()

        def attempt() -> None:
            try:
                with suppress(PaxosError, CallFailed, RayError):  # the outcome stays unconfirmed
                    self._keep(deadline)
            finally:
                is_done.set()

        thread = threading.Thread(target=attempt, name="paxos_ray-keep-level", daemon=True)
        with suppress(KeyboardInterrupt):  # `start` waits for a thread that is already running
            thread.start()
        while not (is_done.is_set() or deadline.expired):
            with suppress(KeyboardInterrupt):
                is_done.wait(deadline.left_s())

    def _keep(self, deadline: Deadline) -> None:
        control = self._control
        if self._level is None:  # this renewal has changed nothing, but an earlier one may continue
            progress = control.progress(deadline)
            makes_permanent = self._is_permanent and is_kept_temporarily(progress.republic)
            if not (progress.to_renew or makes_permanent):
                return
            self._republic, self._level = progress.republic, read_level(control, deadline)
        level = self._level
        with suppress(TimedOut):
            control.client.read((REGISTRY, "actors", ())).result(_LEADER_TIMEOUT_S)
        if self._risen() or not _can_rise(control, level):
            return

        self._outcome = LevelOutcome(LevelState.UNCONFIRMED, level)
        earlier = _kept_at(self._republic, level)
        is_permanent = self._is_permanent or (earlier.level > 0 and not earlier.is_temporary)
        if deadline.expired:  # the program has moved on, and may be renewing the island again
            return
        call_ray(store_kept_level, self._republic, KeptLevel(level, not is_permanent))
        _await_majority(control, _tell_citizens(control, level), deadline)
        if (current := _level_after_new_offers(control, deadline)) > level:
            self._outcome = LevelOutcome(LevelState.RISEN, current)
            _update_outdated_level(self._republic, current)
            return

        state = LevelState.KEPT_PERMANENTLY if is_permanent else LevelState.KEPT_TEMPORARILY
        self._outcome = LevelOutcome(state, level)
        end = "you raise it" if is_permanent else "a renewal completes or you raise it"
        text = f"A renewal was interrupted, and feature level {level} stays in use until {end}."
        tell_coordinator(control, event_now("renewal", "info", text))

    def _risen(self) -> LevelOutcome | None:
        """Return the outcome if this client has seen the level rise during the renewal."""
        seen = self._control.client.level
        has_risen = self._level is not None and seen > self._level
        return LevelOutcome(LevelState.RISEN, seen) if has_risen else None


def keep_current_level(control: Control, deadline: Deadline) -> None:
    """Keep the island at its feature level until `Island.raise_level`.

    Raises `Superseded` if the level rises first, as it can at the end of an earlier renewal.
    """
    republic = control.progress(deadline).republic
    level = read_level(control, deadline)
    call_ray(store_kept_level, republic, KeptLevel(level))
    _await_all(_tell_citizens(control, level), Deadline(deadline.left_s(at_most=ATTEMPT_TIMEOUT_S)))
    if (risen := _level_after_new_offers(control, deadline)) > level:
        raise Superseded(
            f"the feature level of island {control.client.island!r} rose to {risen} before it "
            "could be kept"
        )
    text = f"Feature level {level} stays in use until you raise it."
    tell_coordinator(control, event_now("renewal", "info", text))


def is_kept_temporarily(republic: str) -> bool:
    """Return whether the next completed renewal will stop keeping the island's level."""
    kept = call_ray(stored_kept_level, republic)
    return kept is not None and kept.is_temporary


def _kept_at(republic: str, level: int) -> KeptLevel:
    """Return the cluster's kept level as it applies to an island at this `level`."""
    kept = call_ray(stored_kept_level, republic)
    if kept is None or not kept.level or max(kept.level, OLDEST_SERVED) < level:
        return KeptLevel(0)
    return kept._replace(level=level)  # an island that had to rise to `OLDEST_SERVED` stays there


def _update_outdated_level(republic: str, level: int) -> None:
    """Stop keeping a level that the island has passed, as it can under an earlier release.

    New citizens would offer that level until they have the state.
    """
    kept = call_ray(stored_kept_level, republic)
    if kept is not None and 0 < kept.level < level:
        call_ray(store_kept_level, republic, _kept_at(republic, level))


def _can_rise(control: Control, level: int) -> bool:
    """Return whether this program's release or a citizen's supports a higher level."""
    if level < LEVEL:
        return True
    introductions = introductions_of(citizens_of(control.client.link))
    return any(citizen.highest_level > level for citizen in introductions)


def _tell_citizens(control: Control, level: int) -> dict[str, PendingRequest[None]]:
    """Ask every citizen to keep `level`, or to stop if it is 0. Returns the calls by ID."""
    link = control.client.link
    peers = {id: link.citizen(id) for id in link.citizens()}
    request = KeepLevel(level=level)
    return {id: peer.request(request) for id, peer in peers.items() if peer is not None}


def _await_all(calls: dict[str, PendingRequest[None]], deadline: Deadline) -> None:
    for call in calls.values():
        with suppress(CallFailed, NotAdmitted):
            call.get(deadline.left_s(at_least=0.01))


def _await_majority(
    control: Control, calls: dict[str, PendingRequest[None]], deadline: Deadline
) -> None:
    """Wait until a majority of the voters keep the level. Raises `TimedOut`.

    A newcomer can take longer to respond than an interrupt may wait. It replaces only one citizen,
    and later newcomers find the level in Ray.
    """
    for call in calls.values():
        call.ignore()
    keeping: set[str] = set()
    while not deadline.expired:
        government = control.progress(deadline).government
        voters = () if government is None else government.parliament
        for id in (calls.keys() - keeping).intersection(voters):
            with suppress(CallFailed, NotAdmitted):
                calls[id].wait(RETRY_DELAY_S)
                keeping.add(id)
        if government is not None and len(keeping.intersection(voters)) >= government.quorum:
            return
        blocking.sleep(RETRY_DELAY_S)
    raise TimedOut("the citizens did not confirm the kept level")


def _level_after_new_offers(control: Control, deadline: Deadline) -> int:
    """Have the coordinator ask the citizens which level they offer, and return the island's level.

    The coordinator may already have sent an entry that raises the level. A read could overtake that
    entry, so this writes an empty one behind it.
    """
    reissue_target(control, control.progress(deadline).target, deadline)
    answer: ClientAnswer = unseal(control.ask(calls.write(encode_pass()), deadline))
    return answer.level
