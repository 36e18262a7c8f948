"""Reads the journal of a run that is not in memory, for the activation that replays it.

The read waits for the actor's earlier commits, which may add entries, and then fetches one page at
a time. It also tells the host whether the run is *blocked*. A blocked run occupies its actor, but
its method is not called until the store admits it under `max_runs` and sends it a message.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from paxos_ray.durable.host.slots import ActiveRun, Actor
from paxos_ray.durable.host.turns.turn_control import TurnControl
from paxos_ray.durable.host.turns.waits import Wait
from paxos_ray.durable.workflows.journal import CANCEL
from paxos_ray.machines.actors.schema.rows import checksum_of
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, CANCEL_RUN, RunPage


class GrowingRuns:
    """Throttles a host's runs while the island is full. This is a pure object.

    An activation cannot be rejected, because a replay could not reproduce the rejection. Each run
    is therefore allowed one activation, in which it may end or free up space, and then waits for
    space. A run whose method has not been called yet is not activated at all, because a queue of
    such runs could otherwise grow without bound. A waiting run still records its steps' outcomes
    and can be cancelled or moved.

    `is_full` returns whether the island is full. `advance` is called with each actor that may
    continue.
    """

    def __init__(self, is_full: Callable[[], bool], advance: Callable[[Actor], None]) -> None:
        self._is_full = is_full
        self._advance = advance
        self._grown: dict[str, str] = {}  # each actor's run ID, which survives eviction
        self.postponed: dict[Actor, None] = {}
        """The actors whose runs are waiting for space."""

    def note(self, actor: Actor, run: ActiveRun) -> None:
        """Record that a run added to its journal or output, or is about to start."""
        if self._is_full():
            self._grown[actor.key] = run.id

    def hold(self, actor: Actor, run: ActiveRun) -> bool:
        """Return whether a run's messages must wait. If so, its actor is advanced later."""
        if self._grown.get(actor.key) != run.id:
            return False
        for each in run.mail:
            if each.is_move or ((entry := each.delivery.entry) and entry.kind == CANCEL):
                return False
        self.postponed[actor] = None
        return True

    def tick(self) -> None:
        """Resume all postponed runs if the island has space."""
        if self._is_full():
            self.postponed = {actor: None for actor in self.postponed if not actor.slot.forgotten}
            return
        postponed = self.postponed
        self.postponed = {}
        self._grown = {}
        for actor in postponed:
            if not actor.slot.forgotten:
                self._advance(actor)


class JournalReads:
    """Reads the journals of a host's runs. `end_run` is `Runs.end`."""

    def __init__(
        self, turns: TurnControl, growing: GrowingRuns, end_run: Callable[[Actor, str], None]
    ) -> None:
        self._turns = turns
        self._store = turns.store
        self._growing = growing
        self._end_run = end_run

    def begin(self, actor: Actor, run: ActiveRun) -> None:
        """Read a run's whole journal into `run.journal`, and then advance its actor."""
        run.is_retried = False
        run.is_resumed = False
        run.noted_bytes = 0
        # The run counts as blocked until the response or a message says otherwise. If the response
        # set this flag instead, it could override a message that admitted the run during the read.
        run.is_blocked = True
        actor.begin_wait(Wait.JOURNAL)
        # A note from before the actor was loaded may also add an entry. See `note_attempt`.
        actor.commit = max(actor.commit, actor.slot.last_stray_note)
        actor.after_commits(partial(self._read_after, actor, run, []))

    def read_page(self, actor: Actor, id: str, start: int, then: Callable[[RunPage], None]) -> None:
        """Read a page of run `id`'s entries, beginning at index `start`.

        `then` is not called if the host has lost the slot.
        """

        def on_page(page: RunPage | None) -> None:
            if page is None:  # another host has claimed the slot
                self._turns.verify_ownership(actor.slot)
            else:
                actor.tenant = page.tenant
                then(page)

        self._store.load_journal(actor, id, start, on_page)

    def _read_after(self, actor: Actor, run: ActiveRun, rows: list[bytes]) -> None:
        then = partial(self._on_journal, actor, run, rows, actor.slot.committed)
        self.read_page(actor, run.id, len(rows), then)

    def _on_journal(
        self, actor: Actor, run: ActiveRun, rows: list[bytes], committed: int, page: RunPage
    ) -> None:
        """Handle the page that follows `rows`.

        `committed` is the number of the slot's last accepted batch at the time the page was
        requested.
        """
        is_open = actor.run is run  # the run may have been forcibly ended during the read
        if is_open and page.state == BLOCKED:
            self._on_blocked(actor, run)
        elif is_open:
            run.is_blocked = False
            self._verify_page(actor, run, len(rows), page, committed)
            rows.extend(page.rows)
            if len(rows) < page.total:
                self._read_after(actor, run, rows)
                return
            run.method = page.method
            run.journal = page._replace(rows=rows)
            if page.total == 1:  # only the start entry, which may predate the island filling up
                self._growing.note(actor, run)
            if not page.version.is_pinned:  # a replica that hid a pin would change the run's code
                read = "no pin", actor.key, run.id
                self._store.note_read(actor.slot, read, page.version.version)
        actor.end_wait(Wait.JOURNAL)
        self._turns.advance(actor)

    def _verify_page(
        self, actor: Actor, run: ActiveRun, start: int, page: RunPage, committed: int
    ) -> None:
        """Ask all replicas to verify that they have the same entries: rule "checked states"."""
        count = len(page.rows)
        is_last = start + count >= page.total
        # For the last page, the replicas read one extra entry, which must not exist. Skip this if
        # the actor has committed since the read started, for example a note about a step.
        if is_last and actor.commit <= committed:
            count += 1
        read = "entries", actor.key, run.id, start, max(count, 1)
        joined = b"".join(page.rows)
        self._store.note_read(actor.slot, read, checksum_of(joined), len(joined))

    def _on_blocked(self, actor: Actor, run: ActiveRun) -> None:
        # The run may wait a long time. Drop the host's own resumptions, which have number 0, so
        # that the actor can be evicted in the meantime unless its run has signals.
        run.mail = deque(message for message in run.mail if message.number)
        if any(message.method == CANCEL_RUN for message in run.mail):
            self._end_run(actor, "it was cancelled before it began")
