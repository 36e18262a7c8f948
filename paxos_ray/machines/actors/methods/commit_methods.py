"""The operation that hosts use to commit the outcomes of their actors' turns.

A host owns some of a group's slots and numbers its commits to each one. A single log entry carries
the next commit for several slots, as lists of rows tagged with their slot. The store accepts a
slot's commit only if the host still owns the slot, no commit is missing, and the rows that the host
read match this replica's. It applies all rows for the accepted slots and ignores the rest, so a
host that was unknowingly replaced cannot change anything. See `durable.host.host` for the rules.

Most commits contain only a few kinds of rows, so each kind is a named field that is omitted when
empty. The order in which they are applied is part of the feature level.
"""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Any, Final

from paxos_ray.machines.actors.methods.base import LOAD_BYTES
from paxos_ray.machines.actors.methods.parent_links import ParentLinks
from paxos_ray.machines.actors.schema.answers import (
    CommitResult,
)
from paxos_ray.machines.actors.schema.dependency_rows import CANCELLATION_RECEIVED
from paxos_ray.machines.actors.schema.family_rows import (
    Parent,
)
from paxos_ray.machines.actors.schema.item_rows import (
    ITEMS,
    PACKED,
    ItemsRow,
    pack_of,
)
from paxos_ray.machines.actors.schema.limit_rows import (
    PROCESSES,
    PermitRow,
    Refusals,
)
from paxos_ray.machines.actors.schema.receipts import RECEIPT_NUMBER
from paxos_ray.machines.actors.schema.retention_rows import (
    STEP,
    holder_in,
    id_of_keyed_run,
)
from paxos_ray.machines.actors.schema.rows import FAILED as ATTEMPT_FAILED
from paxos_ray.machines.actors.schema.rows import (
    NO_CALLER,
    REPLIES,
    SENT,
    SLOT_READS,
    AttemptRow,
    Commit,
    Plain,
    RepliesRow,
    ResultRow,
    SentRow,
    SlotCommit,
    SlotReads,
    StartRow,
    StateRow,
    TimerRow,
    checksum_of,
    checksum_of_id,
    checksum_of_mail,
    named,
    parser_of,
    plain_row,
    unchecked,
)
from paxos_ray.machines.actors.schema.run_rows import (
    CANCEL_RUN,
    CONTINUED,
    END_RUN,
    FOR_RUNS,
    QUEUED,
    RUN_KEYS,
    RUNNING,
    RUNS,
    SIGNAL_RUN,
    WAITING,
    RunKey,
    RunRow,
    RunVersion,
    run_rows,
)
from paxos_ray.machines.actors.schema.step_rows import ASK, AttemptName, StepOrder
from paxos_ray.machines.actors.schema.turn_keys import SpentRow, is_turn_key
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, fields_since, since
from paxos_ray.machines.values.argument_kinds import (
    TEXT,
    list_of,
    rows_of,
)
from paxos_ray.machines.values.paged_snapshot import Fields

_NONE: Final[list[Any]] = []  # shared default for the lists; never mutated


class CommitMethods(ParentLinks):
    """`ActorStore` mixin for commits."""

    __slots__ = ()

    @since(Feature.NAMED_FIELDS)
    @fields_since(spent=Feature.TURN_KEYS)
    @change(
        host=TEXT,
        slots=rows_of(SlotCommit),
        reads=SLOT_READS,
        states=rows_of(StateRow),
        replies=REPLIES,
        handled=rows_of(AttemptRow),
        timers=rows_of(TimerRow),
        messages=SENT,
        starts=rows_of(StartRow),
        results=rows_of(ResultRow),
        items=ITEMS,
        runs=RUNS,
        early=RUN_KEYS,
        permits=rows_of(PermitRow),
        begun=list_of(TEXT),
        ended=list_of(TEXT),
        spent=rows_of(SpentRow),
    )
    def commit_turns(
        self,
        context: Context,
        host: str,
        slots: list[Plain[SlotCommit]],
        *,
        reads: list[Plain[SlotReads]] = _NONE,
        states: list[Plain[StateRow]] = _NONE,
        replies: list[Plain[RepliesRow]] = _NONE,
        handled: list[Plain[AttemptRow]] = _NONE,
        timers: list[Plain[TimerRow]] = _NONE,
        messages: list[Plain[SentRow]] = _NONE,
        starts: list[Plain[StartRow]] = _NONE,
        results: list[Plain[ResultRow]] = _NONE,
        items: list[Plain[ItemsRow]] = _NONE,
        runs: list[Plain[RunRow]] = _NONE,
        early: list[RunKey] = _NONE,
        permits: list[Plain[PermitRow]] = _NONE,
        begun: list[str] = _NONE,
        ended: list[str] = _NONE,
        spent: list[Plain[SpentRow]] = _NONE,
    ) -> Plain[CommitResult] | tuple[Plain[CommitResult], Plain[Refusals]]:
        """Apply the outcomes of turns.

        `begun` and `ended` list the permits whose attempts have started and ended. `early` lists
        the runs that start in this commit and whose methods the host has already called.

        Returns a `CommitResult`. If `permits`, `begun` or `ended` is given, returns a pair of that
        result and the permit `Refusals`.
        """
        has_permits = bool(permits or begun or ended)
        if has_permits:
            self._report_permits(context, host, begun, ended)
        accept = self._hosts.accept
        accepted = {each.slot: None for each in named(SlotCommit, slots) if accept(host, each)}
        if accepted and reads:
            self._refuse_misread(named(SlotReads, reads), accepted)
        if items:
            self._refuse_missing_packs(context, items, accepted)
        rows = run_rows(runs) if runs else []
        if has_permits:
            asked = [row for row in named(PermitRow, permits) if row.slot in accepted]
            refusals = self._apply_permits(context, host, asked)
            rows = _without_refused(rows, refusals)
        outcomes = host, slots, states, replies, handled, timers, messages, starts, results
        commit = Commit.parse(outcomes, accepted)
        result = self._commit(context, commit, accepted, items, rows, early)
        if spent:  # after the results, because a turn's own result may be among its keys
            own = (row for row in named(SpentRow, spent) if row.slot in accepted)
            self.island.turn_keys.spend(context, self.name, own)
        return (result, plain_row(refusals)) if has_permits else result

    def _commit(
        self,
        context: Context,
        commit: Commit,
        accepted: dict[int, None],
        items: list[Plain[ItemsRow]],
        runs: list[RunRow],
        early: list[RunKey],
    ) -> Plain[CommitResult]:
        """Apply a commit with its items and runs, and return a `CommitResult`.

        `commit` is already filtered to the `accepted` slots. Items and runs are filtered here.
        """
        if len(runs) > 1:
            self._tables.runs.prefetch((run.key, run.id) for run in runs)
        if runs and commit.messages and self._permits.limits_runs:
            self._inherit_before_start(context, commit.messages)
        unconfirmed = set(early)
        overruled: dict[RunKey, None] = {}
        for run in runs:  # before their start messages are removed
            if run.slot in accepted:
                name = run.key, run.id
                if name in overruled and run.state in (RUNNING, WAITING):
                    continue  # the early activation: rule "confirmed starts"
                self._apply_run(context, run)
                if name in unconfirmed and run.state == RUNNING:
                    unconfirmed.remove(name)
                    if not self._has_begun_as_assumed(run):
                        overruled[name] = None
        ended = self._apply_outcomes(context, commit)
        for run in runs:  # after the cancellations that they received are marked as handled
            if run.state == CONTINUED and run.slot in accepted:
                self._lift_cancellation(context, run)
        if runs and commit.results:
            self._retain_called_runs(context, commit.results, runs)
        for row in named(ItemsRow, items) if items else ():  # after actor deletions
            if row.slot in accepted:
                self._items.apply(row)
        if self._idle.is_active:
            self._idle.apply(context, commit)
        sparse = self._with_sparse_packs(items) if self._tables.packs.content_bytes else []
        result = CommitResult(list(accepted), ended, self.island.full(), list(overruled), sparse)
        return unchecked(result[: None if sparse else -1 if overruled else -2])

    # -- reads ----------------------------------------------------------------------------------

    def _refuse_misread(self, slots: list[SlotReads], accepted: dict[int, None]) -> None:
        """Remove slots from `accepted` if their host's reads do not match this replica.

        A mismatch means that either this replica or the one that served the read is corrupt (rule
        "checked states").
        """
        self._tables.states.prefetch(
            key for each in slots for key in each.loaded if type(key) is str
        )
        for each in slots:
            for read, seen in each.loaded.items():
                if each.slot in accepted and self._is_misread(each.slot, read, seen):
                    del accepted[each.slot]
                    self._hosts.slots[each.slot].epoch += 1  # forces the host to reload everything
                    self.island.needs_audit = True

    def _is_misread(self, slot: int, read: str | Fields, seen: int) -> bool:
        """Return whether a read differs in a way that no later change explains.

        `SlotReads` lists the kinds of reads.
        """
        match read:
            case str(key):
                return self._states.checksum(key) != seen
            case "message", int(number):
                if (mail := self._tables.mail.get((slot, number))) is None:
                    return number > self._hosts.slots[slot].last_message
                return checksum_of_mail(mail) != seen
            case "signal", int(number):
                mail = self._tables.mail.get((slot, number))
                return mail is None or checksum_of(mail.payload) != seen
            case "mail", int(after), int(last), int(signals):
                waiting = self._tables.mail.items((slot, after + 1), (slot, last + 1))
                are_signals = [each.method == SIGNAL_RUN for _, each in waiting]
                # Only signals are removed without a commit: a retry takes them back.
                return are_signals.count(False) != seen or sum(are_signals) > signals
            case "open run", str(key):
                return checksum_of_id(self._runs.active(key)) != seen
            case "start", str(key), str(id):
                if (run := self._tables.runs.get((key, id))) is not None:
                    return run.state != QUEUED or bool(run.entries) > seen
            case "no start", str(key), str(id):
                if (run := self._tables.runs.get((key, id))) is not None:
                    return run.state == QUEUED
            case "no pin", str(key), str(id):
                if (run := self._runs.get(key, id)) is not None:
                    known = self._runs.versions.if_any(run)
                    # An operator may have pinned the run to the version that the host saw.
                    harmless = seen, self._hosts.slots[slot].version
                    return known.is_pinned and known.version not in harmless
            case "result", str(key):
                if isinstance(found := self.island.stored_result(self.name, key), tuple):
                    digest, _ = found  # a message may have taken the key since, with another digest
                    return checksum_of(digest) == seen
            case "items", str(key), int(collection), str(start), str(end):
                return self._items.checksum((key, collection), start, end) != seen
            case "replies", str(caller), int(after), int(last):
                return self._callers.count(caller, slot, after, last) > seen
            case "entries", str(key), str(id), int(start), int(most):
                if (run := self._runs.get(key, id)) is not None:
                    rows = self._runs.journals.page(run, False, start, LOAD_BYTES).rows[:most]
                    return bool(rows) and checksum_of(b"".join(rows)) != seen
        return False

    # -- packs ----------------------------------------------------------------------------------

    def _refuse_missing_packs(
        self, context: Context, items: list[Plain[ItemsRow]], accepted: dict[int, None]
    ) -> None:
        """Remove slots from `accepted` if they point into a pack whose loan has ended.

        The citizens may have deleted that pack (rule "lent packs").
        """
        adopted = set()
        for row in named(ItemsRow, items):
            if row.version == PACKED and row.slot in accepted:
                digest = pack_of(row.items) if context.level >= Feature.PACKED_ITEMS else None
                if digest is None or digest in adopted or not self.island.values.is_lent(digest):
                    del accepted[row.slot]
                    self._hosts.slots[row.slot].epoch += 1  # its later commits build on this one
                adopted.add(digest)

    def _with_sparse_packs(self, items: list[Plain[ItemsRow]]) -> list[tuple[int, str]]:
        """Return the slot and key of each actor in `items` that has a sparse pack."""
        actors = dict.fromkeys((row.slot, row.key) for row in named(ItemsRow, items))
        return [(slot, key) for slot, key in actors if any(self._items.packs.sparse(key))]

    # -- actors, callers and messages -----------------------------------------------------------

    def _apply_outcomes(self, context: Context, commit: Commit) -> list[str]:
        """Apply the accepted part of a commit. Returns its callers whose sessions ended."""
        self._states.store(commit.states)
        for start in commit.starts:  # before the replies and attempts, which clear them
            self._count_suspect(start)
        ended: dict[str, None] = {}
        for row in commit.replies:
            if row.caller in self._callers:
                self._store_replies(row)
            else:  # the session has ended, so these replies would never be acknowledged
                ended[row.caller] = None
        for attempt in commit.handled:
            self._hosts.slots[attempt.slot].starts.pop((NO_CALLER, attempt.number), None)
            if self.families:
                self._note_attempt(attempt)
            noted = self._runs.before_attempt(context, attempt)
            self._mail.finish(context, noted)
        for order in commit.timers:
            self._mail.order_timer(context, order)
        for sent in commit.messages:
            self.island.send(sent.operation, sent.delay_ms, sent.size)
        for result in commit.results:
            until = context.stamp + max(result.ttl_ms, 0)
            fields = self.name, result.key, until, result.digest, result.reply
            if is_turn_key(result.key) and context.level >= Feature.TURN_KEYS:
                self.island.turn_keys.store(*fields)
            else:
                self.island.keys.store(*fields)
                self.island.retain_result(context, self.name, result.key)
        self.island.extra_calls += len(commit.handled) - 1  # the commit itself is not a turn
        return list(ended)

    def _count_suspect(self, start: StartRow) -> None:
        """Count another start of a turn that may have crashed hosts."""
        # Nothing would remove the count of a caller whose session has already ended.
        if start.caller == NO_CALLER or start.caller in self._callers:
            counts = self._hosts.slots[start.slot].starts
            name = (start.caller, start.number)
            counts[name] = counts.get(name, 0) + 1

    def _store_replies(self, row: RepliesRow) -> None:
        self._callers.store(row)
        self.island.extra_calls += len(row.numbers) - (RECEIPT_NUMBER in row.numbers)
        starts = self._hosts.slots[row.slot].starts
        if starts:
            for number in row.numbers:
                starts.pop((row.caller, number), None)

    # -- runs -----------------------------------------------------------------------------------

    def _apply_run(self, context: Context, row: RunRow) -> None:
        """Apply a committed run row and free whatever the run no longer needs."""
        if row.spent:
            self._free_spent(context, row)
        if row.state == CONTINUED:
            holder = self._runs.holder(row.key, row.id)
            self.island.release(context, holder, row.children)
            signals = self._mail.signals(row.key, row.id)
            payloads = chain(row.entries, (payload for _, payload in signals))
            kept = list(row.children)
            if (run := self._runs.get(row.key, row.id)) is not None:
                requests = self._runs.open_requests(run)
                requests.answer(context, row.replies)  # while their large values still exist
                row = row._replace(replies=())
                kept += requests.values_in_replies(context.stamp)
            self.island.values.drop_unused(context, holder, kept, payloads)
        self._runs.apply(context, row)

    def _has_begun_as_assumed(self, start: RunRow) -> bool:
        """Return whether a run that just started may continue with its host's code."""
        run = self._runs.get(start.key, start.id)
        assert run is not None
        own_code = RunVersion(self._hosts.slots[start.slot].version)
        return run.state == RUNNING and self._runs.versions.of(run) == own_code

    def _free_spent(self, context: Context, row: RunRow) -> None:
        """Free the idempotency keys of finished steps and everything those steps retain."""
        # A step lists its keys only if it had one attempt. A missing key may still be in flight.
        is_settled: dict[str, bool] = {}
        for name, key in row.spent:
            if name != STEP:
                was_stored = self.island.keys.drop(name, key)
                holder = holder_in(key)
                is_settled[holder] = was_stored and is_settled.get(holder, True)
        for name, tag in row.spent:
            if name == STEP and context.level >= Feature.JOURNALS_2:
                holder = self._runs.holder(row.key, row.id) + tag
                self.island.release(context, holder)
                if not is_settled.get(holder):  # it must not retain what its calls store later
                    self.island.keys.holdings.close(holder)

    def _retain_called_runs(
        self, context: Context, results: Sequence[ResultRow], rows: Sequence[RunRow]
    ) -> None:
        """Make each step retain the runs that its calls started in this commit."""
        if context.level < Feature.JOURNALS_2:
            return
        keys = {row.id: row.key for row in rows}
        for result in results:
            if holder := holder_in(result.key):
                id = id_of_keyed_run(result.key, result.digest)
                if id in keys:
                    self._retain_run(holder, keys[id], id)

    def _inherit_before_start(self, context: Context, messages: Sequence[SentRow]) -> None:
        """Give runs created by calls their parent's tenant and priority in advance.

        Admission needs them when the commit creates the run, but `adopt_run` is applied only
        afterward.
        """
        for sent in messages:
            if sent.operation[:2] == (self.name, "actors.adopt_run"):
                fields, key, id = sent.arguments
                parent = Parent._make(fields)
                store = self._stores.get(parent.group)
                if store is not None and self._runs.get(key, id) is None:
                    self._inherit(context, store, (parent.key, parent.id), (key, id))

    def _note_attempt(self, attempt: AttemptRow) -> None:
        """Handle a host's attempt at a message, before the message is removed."""
        mail = self._mail.get(attempt.slot, attempt.number)
        if mail is None or attempt.outcome == ATTEMPT_FAILED:
            return
        run = self._runs.get(mail.key, mail.id)
        if run is not None and mail.method in (CANCEL_RUN, END_RUN):
            self._runs.pass_on_order(run)
        elif run is None and mail.method not in FOR_RUNS:
            self._forget_message((mail.key, mail.id))

    def _lift_cancellation(self, context: Context, continued: RunRow) -> None:
        """Forget the cancellation of a run that continues as new, and its order for the children.

        A run that does so after receiving its cancellation has chosen to keep running.
        """
        if self._runs.active(continued.key) != continued.id:
            return
        name = continued.key, continued.id
        self.families.lift(name)
        if self.dependencies.facts_of(name).cancellation == CANCELLATION_RECEIVED:
            self.dependencies.note(context, name, cancellation=0)

    # -- permits --------------------------------------------------------------------------------

    def _report_permits(
        self, context: Context, host: str, begun: Iterable[str], ended: Iterable[str]
    ) -> None:
        """Apply a host's permit reports, even if it no longer owns their slots."""
        for permit in begun:
            self._permits.note_begun(host, permit, context)
        for permit in ended:
            self._permits.give_back(host, permit)

    def _apply_permits(self, context: Context, host: str, rows: Iterable[PermitRow]) -> Refusals:
        """Apply a commit's accepted permit rows."""
        requests = self._runs.requests
        bounds = self._permits.bounds
        queued = []
        unknown = []
        for row in rows:
            name = row.key, row.id, row.step
            if not row.limit:
                requests.withdraw(name)
            elif not row.permit:
                requests.wait(name, row.limit)
            elif row.limit not in bounds:
                requests.withdraw(name)
                unknown.append(row.permit)
            elif not requests.take(PROCESSES if row.is_detached else host, row, context):
                queued.append(row.permit)
        return Refusals(queued, unknown, sorted(bounds) if unknown else [])


def _without_refused(rows: list[RunRow], refusals: Refusals) -> list[RunRow]:
    """Return the rows without the orders that would start rejected detached attempts."""
    refused = frozenset((*refusals.queued, *refusals.unknown))
    if not refused:
        return rows

    def is_refused(row: RunRow, fields: Plain[StepOrder]) -> bool:
        order = parser_of(StepOrder)(fields)
        process = AttemptName(row.key, row.id, order.tag, order.number).process
        return order.action == ASK and process in refused

    return [
        row._replace(orders=tuple(each for each in row.orders if not is_refused(row, each)))
        for row in rows
    ]
