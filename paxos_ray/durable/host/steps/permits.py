"""Tracks the permits of a host's attempts. This is a pure object.

A permit belongs to the host, not to a slot, because an attempt may keep running after its slot has
moved. The host's permit reports can therefore go in any commit, and they are resent if the commit's
outcome is unknown. See `actors.limits` for the store's side.
"""

from collections.abc import Iterable
from itertools import takewhile
from typing import Final

from paxos_ray.durable.workflows.journal import PUT_BACK, Entry
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.actors.schema.limit_rows import PermitRow, Refusals
from paxos_ray.machines.actors.schema.step_rows import AttemptName
from paxos_ray.wire.errors import InvalidArgument

START_S: Final = 1.0
"""How long an attempt runs before it is reported as started, unless it ends sooner.

By then its function has been called, even on a busy host.
"""

CALLED_S: Final = 0.2
"""The shorter reporting delay for an attempt whose function is known to have been called.

A report costs a commit, but the attempt's rate limit period does not start without it.
"""

MAX_ASKED: Final = 1_000
"""The maximum number of permits that one activation requests, excluding detached attempts."""


class Permits:
    """A host's permits. `begun` and `ended` list the permits that still need to be reported."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.ended: list[str] = []
        self.is_due = False
        """Whether the reports must be sent without waiting for the next commit."""
        self._unreported: dict[Attempt, float] = {}  # start times, oldest first
        self._last = 0

    def row_for(self, attempt: Attempt) -> PermitRow:
        """Return the row that requests an attempt's permit."""
        step = attempt.step
        actor = attempt.actor
        assert step.options.limit is not None
        if attempt.is_detached:
            name = AttemptName(actor.key, attempt.run_id, step.tag, attempt.number).process
        else:
            self._last += 1
            name = str(self._last)
        place = actor.slot.index, actor.key, attempt.run_id, step.key
        is_resumed = attempt.number == step.resuming
        return PermitRow(*place, step.options.limit, name, attempt.is_detached, is_resumed)

    def on_answer(self, asked: Iterable[tuple[str, Attempt]], refusals: Refusals | None) -> None:
        """Handle the response to a commit that requested these permits.

        `refusals` is None if the commit's outcome is unknown. In that case the attempts never
        start, but they may hold permits.
        """
        queued, unknown, limits = refusals or Refusals([], [], [])
        must_wait = frozenset(queued)
        lack_limit = frozenset(unknown)
        for name, attempt in asked:
            if name in must_wait:
                attempt.refusal = Entry(PUT_BACK, attempt.step.key)
            elif name in lack_limit:
                attempt.refusal = _unknown_limit_error(attempt, limits)
            elif not attempt.is_detached:  # a detached attempt's permit is tied to its record
                attempt.permit = name
                if attempt.is_over:
                    self.give_back(attempt)

    def note_begun(self, attempt: Attempt, now: float) -> None:
        """Record that an attempt with a permit is about to call its function."""
        self._unreported[attempt] = now

    def give_back(self, attempt: Attempt) -> None:
        """Release the permit of an attempt that has ended or will never start."""
        if self._unreported.pop(attempt, None) is not None:
            self.begun.append(attempt.permit)
        self.ended.append(attempt.permit)
        attempt.permit = ""

    def tick(self, now: float) -> None:
        """Schedule all pending reports to be sent."""
        unreported = self._unreported
        for attempt in list(takewhile(lambda each: now - unreported[each] >= CALLED_S, unreported)):
            if attempt.is_called or now - unreported[attempt] >= START_S:
                del unreported[attempt]
                self.begun.append(attempt.permit)
        self.is_due = bool(self.begun or self.ended)

    def take_reports(self) -> tuple[list[str], list[str]]:
        """Remove and return `begun` and `ended`."""
        reports = self.begun, self.ended
        self.begun = []
        self.ended = []
        self.is_due = False
        return reports


def to_ask_for(attempts: list[Attempt]) -> list[Attempt]:
    """Return the attempts for which an activation requests permits.

    The rest are put back and join their queues in later commits, so that no single entry keeps the
    island busy for seconds.
    """
    for attempt in attempts[MAX_ASKED:]:
        if not attempt.is_detached:  # only the store can reject the order for a detached process
            attempt.refusal = Entry(PUT_BACK, attempt.step.key)
    return [attempt for attempt in attempts if attempt.refusal is None]


def _unknown_limit_error(attempt: Attempt, limits: list[str]) -> Entry:
    known = f", but {', '.join(map(repr, limits))}" if limits else ""
    error = InvalidArgument(
        f"the step {attempt.method} was not run: its actors have no limit "
        f"{attempt.step.options.limit!r}{known}. Pass it in the limits of island.actors, "
        "or add it with `paxos-ray actors limit --create`"
    )
    return error_entry(attempt.step, error, is_final=True)
