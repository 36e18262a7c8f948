"""Applies operations in their forms before `Feature.NAMED_FIELDS`.

In the old forms, each option is a separate operation or an envelope around another one. In the
current forms, each task has one operation whose options are named fields. Other code names an old
form only in `sends_to_code`, which is in a layer below the store, and in the two current envelopes
that can enclose one: `keep_value` and `change_listed`.

`OldForms` converts old forms to current operations. Its changes must be kept forever, because they
appear in old logs and among the waiting messages in old states. Their names, parameters, levels,
results and errors are frozen, and they gain no options.
"""

from typing import Any, Final, NamedTuple

from paxos_ray.machines.actors.methods.commit_methods import CommitMethods
from paxos_ray.machines.actors.methods.host_methods import HostMethods
from paxos_ray.machines.actors.methods.limit_methods import NARROW_LIMITS, LimitMethods, are_bounds
from paxos_ray.machines.actors.methods.message_methods import MessageMethods
from paxos_ray.machines.actors.methods.retry_methods import OF_LISTED_RUN, RetryMethods
from paxos_ray.machines.actors.methods.run_methods import RunMethods
from paxos_ray.machines.actors.methods.start_methods import StartMethods
from paxos_ray.machines.actors.schema.answers import ClaimedSlot
from paxos_ray.machines.actors.schema.attribute_rows import GIVEN_ATTRIBUTES, GivenAttributes
from paxos_ray.machines.actors.schema.dependency_rows import OBSTACLES
from paxos_ray.machines.actors.schema.family_rows import PARENT, Parent
from paxos_ray.machines.actors.schema.item_rows import ITEMS, ItemsRow
from paxos_ray.machines.actors.schema.limit_rows import (
    MAX_RUNS,
    MINUTE_MS,
    PermitRow,
    Refusals,
    bounds_in,
)
from paxos_ray.machines.actors.schema.rows import (
    REPLIES,
    SENT,
    SLOT_READS,
    AttemptRow,
    Plain,
    RepliesRow,
    ResultRow,
    SentRow,
    SlotCommit,
    StartRow,
    StateRow,
    TimerRow,
    fields_of,
    parser_of,
    unchecked,
)
from paxos_ray.machines.actors.schema.run_rows import RUNS, RunRow
from paxos_ray.machines.actors.turns.hosts import SLOT
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, since
from paxos_ray.machines.values.argument_kinds import (
    BYTES,
    FLAG,
    NATURAL,
    TEXT,
    TUPLE,
    ArgumentKind,
    list_of,
    maybe,
    rows_of,
)
from paxos_ray.machines.values.paged_snapshot import Fields

STARTS: Final = "actors.start_run", "actors.start_child"
"""The changes that create a run, once their envelopes are removed."""

_FOR_PARENT: Final = "actors.for_parent"
_IN_PARENTS_PLACE: Final = "actors.in_parents_place"
_MESSAGES: Final = "actors.post", "actors.deliver"

# What each envelope may enclose. The descriptions are in replicated errors.
_START: Final = ArgumentKind("a start", lambda value: value in STARTS)
_START_OR_MESSAGE: Final = ArgumentKind(
    "a start or a message", lambda value: value in STARTS + _MESSAGES
)
_START_OR_ENVELOPE: Final = ArgumentKind(
    "a start", lambda value: value in (*STARTS, _FOR_PARENT, _IN_PARENTS_PLACE)
)


class _CheckedSlotCommit(NamedTuple):
    """A `SlotCommit` with its `SlotReads`. A commit uses it for all slots or none."""

    slot: int
    epoch: int
    number: int
    loaded: dict[str | Fields, int]


_PLAIN_SLOTS: Final = rows_of(SlotCommit)
_CHECKED_SLOTS: Final = rows_of(_CheckedSlotCommit)
_SLOTS: Final = ArgumentKind(
    _PLAIN_SLOTS.description,
    lambda rows: (
        _PLAIN_SLOTS.fits(rows) or (_CHECKED_SLOTS.fits(rows) and SLOT_READS.fits(_reads_in(rows)))
    ),
)
_OUTCOMES: Final = "states", "replies", "handled", "timers", "messages", "starts", "results"
"""The fields that follow the slots in the original commit form, in order."""


def _reads_in(slots: list[Fields]) -> list[Fields]:
    """Extract plain `SlotReads` from plain `_CheckedSlotCommit`s."""
    return [(slot, loaded) for slot, _, _, loaded in slots]


class OldForms(
    CommitMethods,
    HostMethods,
    LimitMethods,
    MessageMethods,
    RetryMethods,
    RunMethods,
    StartMethods,
):
    """`ActorStore` mixin for the old forms.

    An *envelope* is a change whose last two arguments are the `method` and `arguments` of another
    change. It applies the inner change as a separate operation, then does the current operation's
    work for its one option. It cannot simply add a field, because the inner operation raises its
    own errors and finishes by waking the runs that are waiting for a limit. Old logs depend on both
    behaviors.
    """

    __slots__ = ()

    # -- starts and messages --------------------------------------------------------------------

    @since(Feature.JOURNALS_2)
    @change(
        key=TEXT, id=TEXT, method=TEXT, payload=BYTES, digest=BYTES, is_committed=FLAG, holder=TEXT
    )
    def start_child(
        self,
        context: Context,
        key: str,
        id: str,
        method: str,
        payload: bytes,
        digest: bytes,
        is_committed: bool,
        holder: str,
    ) -> int | tuple[int, str]:
        """Apply `start_run` with a `holder`."""
        return self.start_run(
            context, key, id, method, payload, digest, is_committed, holder=holder
        )

    @since(Feature.FAMILIES)
    @change(parent=PARENT, method=_START_OR_MESSAGE, arguments=TUPLE)
    def for_parent(
        self, context: Context, parent: Plain[Parent], method: str, arguments: Fields
    ) -> int:
        """Apply an enclosed start or message and set its `parent`."""
        match method, arguments:
            case ("actors.post", _) | (_, (_, _, _, _, _, False, *_)):  # not `is_committed`
                self._check_sender(parser_of(Parent)(parent))
        number = self._apply_enclosed(context, method, arguments)
        key, id_or_method, *_ = arguments
        if method in _MESSAGES:
            self._link_message(context, parser_of(Parent)(parent), key, id_or_method, number)
        elif number:  # otherwise the run already existed and keeps its parent
            self._link(context, parser_of(Parent)(parent), (key, id_or_method))
        return number

    @since(Feature.SHARED_PLACES)
    @change(parent=PARENT, method=_START, arguments=TUPLE)
    def in_parents_place(
        self, context: Context, parent: Plain[Parent], method: str, arguments: Fields
    ) -> int:
        """Apply an enclosed start with the `parent` and `in_parents_place` options."""
        number = self.for_parent(context, parent, method, arguments)
        key, id, *_ = arguments
        self._make_guest(context, (key, id), parser_of(Parent)(parent))
        return number

    @since(Feature.RUN_ATTRIBUTES)
    @change(given=GIVEN_ATTRIBUTES, key=TEXT, id=TEXT, method=_START_OR_ENVELOPE, arguments=TUPLE)
    def with_attributes(
        self,
        context: Context,
        given: Plain[GivenAttributes],
        key: str,
        id: str,
        method: str,
        arguments: Fields,
    ) -> int:
        """Apply an enclosed start and set its `attributes`."""
        latest_run = self._runs.last_number
        number = self._apply_enclosed(context, method, arguments)
        if self._runs.last_number != latest_run:
            self._give_attributes(context, (key, id), parser_of(GivenAttributes)(given))
        return number

    def _apply_enclosed(self, context: Context, method: str, arguments: Fields) -> int:
        """Apply a start or message whose run may be assigned a tenant afterward."""
        was_in_envelope = self._is_in_envelope
        self._is_in_envelope = True
        try:
            number: int = self.apply(method, arguments, context)
        finally:
            self._is_in_envelope = was_in_envelope
        return number

    # -- commits and claims ---------------------------------------------------------------------

    @change(
        host=TEXT,
        slots=_SLOTS,
        states=rows_of(StateRow),
        replies=REPLIES,
        handled=rows_of(AttemptRow),
        timers=rows_of(TimerRow),
        messages=SENT,
        starts=rows_of(StartRow),
        results=rows_of(ResultRow),
    )
    def commit(
        self,
        context: Context,
        host: str,
        slots: list[Fields],
        states: list[Plain[StateRow]],
        replies: list[Plain[RepliesRow]],
        handled: list[Plain[AttemptRow]],
        timers: list[Plain[TimerRow]],
        messages: list[Plain[SentRow]],
        starts: list[Plain[StartRow]],
        results: list[Plain[ResultRow]],
    ) -> object:
        """Apply `commit_turns` without items, runs or permits."""
        return self._old_commit(
            context, (host, slots, states, replies, handled, timers, messages, starts, results)
        )

    @since(Feature.ACTOR_ITEMS)
    @change(commit=TUPLE, items=ITEMS, runs=RUNS)
    def commit_with_items(
        self,
        context: Context,
        commit: Fields,
        items: list[Plain[ItemsRow]],
        runs: list[Plain[RunRow]],
    ) -> object:
        """Apply `commit_turns` without permits.

        The first argument holds the arguments of the old `commit` operation.
        """
        self.changes["commit"].check(commit)
        return self._old_commit(context, commit, items=items, runs=runs)

    @since(Feature.LIMITS)
    @change(
        commit=TUPLE,
        items=ITEMS,
        runs=RUNS,
        permits=rows_of(PermitRow),
        begun=list_of(TEXT),
        ended=list_of(TEXT),
    )
    def commit_with_permits(
        self,
        context: Context,
        commit: Fields,
        items: list[Plain[ItemsRow]],
        runs: list[Plain[RunRow]],
        permits: list[Plain[PermitRow]],
        begun: list[str],
        ended: list[str],
    ) -> object:
        """Apply `commit_turns`, always including `Refusals` in the result."""
        self.changes["commit"].check(commit)
        answer = self._old_commit(
            context, commit, items=items, runs=runs, permits=permits, begun=begun, ended=ended
        )
        return answer if permits or begun or ended else (answer, tuple(Refusals([], [], [])))

    def _old_commit(self, context: Context, commit: Fields, **fields: list[Any]) -> object:
        host, slots, *outcomes = commit
        fields.update(zip(_OUTCOMES, outcomes, strict=True))
        if not _PLAIN_SLOTS.fits(slots):  # so they are `_CheckedSlotCommit`s
            fields["reads"] = _reads_in(slots)
            slots = [(slot, epoch, number) for slot, epoch, number, _ in slots]
        return self.commit_turns(context, host, slots, **fields)

    @change(host=TEXT, slots=list_of(SLOT))
    def claim(self, context: Context, host: str, slots: list[int]) -> list[Plain[ClaimedSlot]]:
        """Apply `claim_slots`, omitting `ClaimedSlot.last_at_crash` from the result."""
        return [unchecked(fields_of(row)[:-1]) for row in self.claim_slots(context, host, slots)]

    @since(Feature.REPEATED_MESSAGES)
    @change(host=TEXT, slots=list_of(SLOT))
    def claim_with_crashes(
        self, context: Context, host: str, slots: list[int]
    ) -> list[Plain[ClaimedSlot]]:
        """Apply `claim_slots` without `keep_ms`."""
        return self.claim_slots(context, host, slots)

    @since(Feature.RETENTION)
    @change(host=TEXT, slots=list_of(SLOT), keep_ms=NATURAL)
    def claim_and_watch(
        self, context: Context, host: str, slots: list[int], keep_ms: int
    ) -> list[Plain[ClaimedSlot]]:
        """Apply `claim_slots` with `keep_ms`."""
        return self.claim_slots(context, host, slots, keep_ms=keep_ms)

    # -- retries and deletions ------------------------------------------------------------------

    @since(Feature.JOURNALS_2)
    @change(key=TEXT, id=TEXT, options=BYTES)
    def retry_run_with(self, context: Context, key: str, id: str, options: bytes) -> int | None:
        """Apply `retry_run` with `options`."""
        return self.retry_run(context, key, id, options=options)

    @since(Feature.DEPENDENT_RUNS)
    @change(key=TEXT, id=TEXT, options=maybe(BYTES), may_move=FLAG, asking=maybe(PARENT))
    def retry_for(
        self,
        context: Context,
        key: str,
        id: str,
        options: bytes | None,
        may_move: bool,
        asking: Plain[Parent] | None,
    ) -> int | None:
        """Apply `retry_run` for a program or step."""
        return self.retry_run(
            context, key, id, options=options, keeps_version=not may_move, asking=asking
        )

    @since(Feature.FAILURE_HANDLERS)
    @change(key=TEXT, id=TEXT, options=BYTES)
    def retry_if_failed(self, context: Context, key: str, id: str, options: bytes) -> None:
        """Apply `retry_run` as a handler's message."""
        self.retry_run(context, key, id, options=options, keeps_version=True, is_committed=True)

    @since(Feature.DEPENDENT_RUNS)
    @change(key=TEXT, id=TEXT, force=FLAG, asking=maybe(PARENT))
    def delete_for(
        self, context: Context, key: str, id: str, force: bool, asking: Plain[Parent] | None
    ) -> tuple[int, int] | None:
        """Apply `delete_run` for a program or step."""
        return self.delete_run(context, key, id, force=force, asking=asking)

    @since(Feature.FAILURE_HANDLERS)
    @change(key=TEXT, id=TEXT)
    def delete_if_ended(self, context: Context, key: str, id: str) -> None:
        """Apply `delete_run` as a handler's message."""
        self.delete_run(context, key, id, is_committed=True)

    @since(Feature.RUN_SEARCH)
    @change(key=TEXT, id=TEXT, stage=TUPLE, method=OF_LISTED_RUN, arguments=TUPLE)
    def if_unchanged(
        self, context: Context, key: str, id: str, stage: Fields, method: str, arguments: Fields
    ) -> list[Any]:
        """Apply `change_listed`, raising an error if there is an obstacle."""
        result = self.change_listed(context, key, id, stage, method, arguments)
        if isinstance(result, str):
            raise WrongRunState(f"the run {id!r} was left as it is: {OBSTACLES[result]}")
        return result

    # -- limits ---------------------------------------------------------------------------------

    @since(Feature.LIMITS)
    @change(max_runs=maybe(NATURAL), limits=NARROW_LIMITS, is_declared=FLAG)
    def set_limits(
        self,
        context: Context,
        max_runs: int | None,
        limits: dict[str, Fields | None],
        is_declared: bool,
    ) -> None:
        """Apply `set_bounds`, preserving the bounds that older callers cannot see.

        Those callers do not know about tenant bounds or periods other than one minute.
        """
        for name, value in self._take_changed_limits(max_runs, limits, is_declared):
            self._set_limit(name, self._with_hidden_bounds(name, value))

    def _with_hidden_bounds(self, name: str, value: Any) -> Any:
        """Merge a `set_limits` value with the current bounds that it cannot express."""
        present = self._permits.plain_bounds(name)
        if value is None or not are_bounds(present, parts=2):
            return value
        new = bounds_in(value)
        old = bounds_in(present)
        if name == MAX_RUNS or (not new.rate and old.period_ms != MINUTE_MS):
            new = old._replace(at_once=new.at_once)
        return *new, *bounds_in(present, of_tenant=True)


OLD_FORMS_WHILE_HELD: Final = (
    *("start_child", "for_parent", "in_parents_place", "with_attributes", "retry_run_with"),
    *("retry_for", "retry_if_failed", "delete_for", "delete_if_ended", "if_unchanged"),
    "set_limits",
)
"""The old forms that a held island accepts."""
