"""Deletes actors that are idle for `keep_idle_actors_s` (since `Feature.RETENTION`).

The store does not see queries or calls that change nothing, and a host may have the actor in
memory, so the store and the host cooperate:

1. A host that *watches* its slots reports each use of an actor before responding.
2. Each actor has a deadline. A use postpones it by the setting plus one to two `slack_ms`, counted
   from that use.
3. At the deadline, the store *asks* the host with a message, unless the actor has timers, messages,
   or runs that can continue or be retried. The slot must have been watched for the whole period.
4. If the actor is busy, the host reports a use. Otherwise, it drops the actor's state from memory,
   commits its consent, and starts no turn until that commit is acknowledged.
5. The store deletes the actor in that commit, unless something has happened since it asked.
"""

from typing import Any, Final

from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import (
    KEEP_IDLE_ACTORS,
    Watch,
    keep_ms_of,
    slack_ms,
)
from paxos_ray.machines.actors.schema.rows import (
    IDLE,
    NO_TIMER,
    USED,
    Commit,
    Delivery,
    StateRow,
)
from paxos_ray.machines.actors.schema.run_rows import FINAL
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.hosts import ActorHosts
from paxos_ray.machines.actors.turns.mail import ActorMail
from paxos_ray.machines.actors.turns.states import ActorStates
from paxos_ray.machines.context import Context
from paxos_ray.machines.standard.base import first
from paxos_ray.machines.standard.table import span

# These numbers are part of `Feature.RETENTION`.

ROWS_PER_ENTRY: Final = 200
"""The maximum number of actors and runs examined per log entry."""

MAX_ASKED: Final = 200
"""The limit on outstanding questions to hosts, further capped at a tenth of `max_waiting`."""

CLAIM_GRACE_MS: Final = 60_000
"""How long calls that were waiting for a slot have to reach their actors after a claim.

If the slot had no owner for longer than this, its callers have that long to return.
"""

_QUESTION: Final = Delivery(NO_TIMER, "", 0, b"")  # hosts on earlier releases simply remove it


class IdleActors:
    """Deletes a group's idle actors. Has no work unless `is_active` is true."""

    def __init__(
        self, tables: Tables, hosts: ActorHosts, mail: ActorMail, states: ActorStates
    ) -> None:
        self._tables = tables
        self._checks = tables.idle_checks
        self._hosts = hosts
        self._mail = mail
        self._states = states
        self._keep_ms = 0
        self._watches: dict[int, Watch] = {}  # keyed by slot
        self._asked: dict[str, None] = {}
        self._next_swept: str | None = None  # the next actor to reschedule for a new setting
        self.is_active = False

    def follow_deployment(self) -> None:
        """Pick up any change to the setting. A new period starts now."""
        if (keep_ms := self._setting_ms()) != self._keep_ms:
            self._keep_ms = keep_ms
            self._asked.clear()
            self._next_swept = "" if keep_ms else None
            self.is_active = bool(keep_ms or self._checks)

    def note_claim(self, context: Context, slots: list[int], keep_ms: int) -> None:
        """Record that a host claimed slots. It watches them unless `keep_ms` is 0."""
        for slot in slots:
            earlier = self._watches.pop(slot, None)
            if not keep_ms:
                continue
            ready = context.stamp + keep_ms
            if earlier is not None and earlier.keep_ms == keep_ms:
                outage_ms = context.stamp - (earlier.vacant_since or context.stamp)
                grace_ms = min(keep_ms, max(CLAIM_GRACE_MS, outage_ms))
                ready = max(earlier.ready, context.stamp + grace_ms)
            self._watches[slot] = Watch(keep_ms, ready)
        self._asked = {key: None for key in self._asked if slot_of(key) not in slots}

    def note_vacancies(self, context: Context) -> None:
        """Record which slots have lost their owners, which makes their actors unreachable."""
        for slot, watch in self._watches.items():
            if not (watch.vacant_since or self._hosts.slots[slot].host):
                self._watches[slot] = watch._replace(vacant_since=context.stamp)

    def restart(self) -> None:
        """Reset tracking while the island is held and actors cannot be used.

        The idle period starts over when the hosts return.
        """
        self._watches.clear()
        self._asked.clear()

    def apply(self, context: Context, commit: Commit) -> None:
        """Update idle tracking for a commit whose other rows have been applied."""
        if not self._keep_ms:
            return
        for row in commit.states:
            if row.state:
                self._note_use(context, row.key, is_known=True)
            else:
                self.forget(row.key)
        for order in commit.timers:
            if order.action == USED:
                self._note_use(context, order.key, is_known=False)
        for order in commit.timers:
            if order.action == IDLE and order.key in self._asked:
                del self._asked[order.key]
                if not self._has_work(order.key):
                    self._states.store([StateRow(order.slot, order.key, b"", 0, b"")])
                    self.forget(order.key)
                    self._hosts.retention.count_deletion(context, KEEP_IDLE_ACTORS)

    def forget(self, key: str) -> None:
        """Stop tracking a deleted actor."""
        self._checks.pop(key)
        self._asked.pop(key, None)

    def due(self) -> int | None:
        """Return the stamp at which `tick` has work."""
        if self._next_swept is not None or not self._keep_ms:
            return 0
        return self._checks.next() if self._may_ask() else None

    def tick(self, context: Context) -> None:
        """Do one batch of the work that is due."""
        if not self._keep_ms:
            for key, _ in list(first(self._checks.items(), ROWS_PER_ENTRY)):
                self._checks.pop(key)
            self.is_active = bool(self._checks)
        elif self._next_swept is not None:
            keys = self._states.keys(self._next_swept, None, ROWS_PER_ENTRY + 1)
            self._next_swept = keys.pop() if len(keys) > ROWS_PER_ENTRY else None
            for key in keys:
                self._postpone(context, key)
        else:
            left = ROWS_PER_ENTRY
            while left > 0 and self._may_ask() and self._checks.is_due(context.stamp):
                key, check = self._checks.take(context.stamp)
                left -= 1 + self._check(context, key, check.next_run, left)

    def _check(self, context: Context, key: str, next_run: str, most: int) -> int:
        """Ask the host about an actor whose deadline has passed, or reschedule it.

        Returns the number of runs read, which is limited to about `most`.
        """
        now = context.stamp
        if key in self._asked:
            self._await_answer(now, key)
            return 0
        if key not in self._tables.states:  # it was deleted while the setting was off
            return 0
        watch = self._watches.get(slot_of(key))
        if watch is None or watch.keep_ms != self._keep_ms or self._has_work(key):
            self._set(key, now + self._keep_ms)
            return 0
        if now < watch.ready:
            self._set(key, watch.ready)
            return 0
        _, end = span(key)
        runs = [run for _, run in first(self._tables.runs.items((key, next_run), end), most + 1)]
        if any(run.state not in FINAL for run in runs):
            self._set(key, now + self._keep_ms)
        elif len(runs) > most:
            self._set(key, now, runs[-1].id)
        else:
            self._asked[key] = None
            self._mail.add_marked(context, key, _QUESTION, mark="")
            self._await_answer(now, key)
        return len(runs)

    def _await_answer(self, now: int, key: str) -> None:
        """Schedule a repeat of the question, in case a claim on the slot voids it."""
        self._set(key, now + min(self._keep_ms, CLAIM_GRACE_MS))

    def _has_work(self, key: str) -> bool:
        """Return whether an actor has timers, messages (even dead ones) or a started run."""
        tables = self._tables
        by_actor = tables.mail_by_actor, tables.timers, tables.wall_timers
        if any(any(table.items(*span(key))) for table in by_actor):
            return True
        return key in tables.active_runs or tables.dead_per_actor.get(key, 0) > 0

    def _may_ask(self) -> bool:
        return len(self._asked) < min(MAX_ASKED, self._hosts.deployment["max_waiting"] // 10 + 1)

    def _note_use(self, context: Context, key: str, is_known: bool) -> None:
        """Postpone an actor's deadline, at most once per `slack_ms`."""
        self._asked.pop(key, None)
        if (check := self._checks.get(key)) is None:
            if is_known or key in self._tables.states:
                self._postpone(context, key)
        elif check.due < context.stamp + self._keep_ms + slack_ms(self._keep_ms):
            self._postpone(context, key)

    def _postpone(self, context: Context, key: str) -> None:
        self._set(key, context.stamp + self._keep_ms + 2 * slack_ms(self._keep_ms))

    def _set(self, key: str, due: int, next_run: str = "") -> None:
        self._checks.set(key, due, None, next_run)

    def _setting_ms(self) -> int:
        return keep_ms_of(self._hosts.retention.keep_s(KEEP_IDLE_ACTORS))

    # -- snapshots ----------------------------------------------------------------------------

    def snapshot(self) -> dict[str, Any]:
        """Return the idle-actor state for the store's head; empty if the setting is off."""
        if not (self._keep_ms or self._watches):
            return {}
        watches = {slot: tuple(watch) for slot, watch in sorted(self._watches.items())}
        return {"idle actors": (watches, list(self._asked), self._next_swept)}

    def load(self, head: Any) -> None:
        """See `Standard.load`. The hosts must be loaded first."""
        watches, asked, self._next_swept = head.get("idle actors", ({}, (), None))
        self._watches = {slot: Watch._make(watch) for slot, watch in watches.items()}
        self._asked = dict.fromkeys(asked)
        self._keep_ms = self._setting_ms()
        self.is_active = bool(self._keep_ms or self._checks)
