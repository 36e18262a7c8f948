"""Loads an actor from its stored state and applies any outstanding migrations.

Actors are migrated lazily, when newer code first loads them. Usually the turn that loads an actor
also stores the migrated state, so a migration runs once.

A query cannot always store state, for example while the actor has an open run. If every such query
migrated the actor again, a migration that generates a random ID would show a different ID each
time. Instead, the migrations run as a *trial* on a copy of the actor, and the host keeps the
*pending* result in memory. Later queries read that result, and the next turn that can store state
stores it, unless the migrations had other effects (rule "one migrated copy").
"""

import inspect
import pickle
import threading
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from hashlib import blake2b
from typing import Any, Final, NamedTuple, Protocol, override

from paxos_ray.durable.collections.owner import current_collections
from paxos_ray.durable.collections.table import ItemChanges
from paxos_ray.durable.context import ActorContext, ActorGroup
from paxos_ray.durable.data.buffer_index import BUFFERS, split_index
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.durable.host.slots import Actor, Turn
from paxos_ray.durable.host.turns.turn_results import Outcome, TurnKind
from paxos_ray.durable.runtime.actor_loops import ActorLoops
from paxos_ray.durable.runtime.event_loops import discard
from paxos_ray.durable.runtime.hooks import call_within
from paxos_ray.durable.runtime.state.storing import Instance, StateWriter
from paxos_ray.durable.runtime.workers import timeout_suspended
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.durable.states.state_buffers import Buffers
from paxos_ray.durable.states.state_pickling import state_digest
from paxos_ray.durable.states.state_splitting import Packed
from paxos_ray.durable.states.writers import Writers
from paxos_ray.machines.actors.schema.item_rows import (
    ITEM_BYTES,
    ItemsPage,
    PageRequest,
    StoredItem,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import (
    MigrationFailed,
    TurnCancelled,
)
from paxos_ray.machines.user_code.reductions.http_credentials import format_redacted
from paxos_ray.system import real_time
from paxos_ray.wire.errors import ValueLost

_MIGRATION_WARNING: Final = (
    "produces different results for the same state. A query could not store the result, as "
    "happens during a run, so the actor may end up with different values than queries saw. "
    "Derive new values from the state and context().key, for example with uuid.uuid5"
)

_COMPARISONS: Final = 20  # how many states a host migrates twice to compare the results
_ENTRY_BYTES: Final = 1_000


class TrialContext(ActorContext):
    """The context for trial migrations, whose timers and messages are discarded."""

    has_effects = False
    is_second = False

    @property
    @override
    def now(self) -> datetime:
        """The current time, which is later in a second trial even if the clock has not moved."""
        return super().now + timedelta(milliseconds=1 if self.is_second else 0)

    @override
    def _check_open(self) -> None:
        super()._check_open()
        self.has_effects = True


class Migrated(NamedTuple):
    """The result of a trial migration.

    Attributes:
        source: The stored state that was migrated, and its version.
        pages: Digests of the items that were read.
        outcome: The outcome of the migrations.
        have_effects: Whether the migrations affected items, timers or messages. If not, a turn only
            has to store the outcome's state.
        item_digest: A digest of the item values that were used, since equal values can have
            different pickles.
    """

    source: tuple[bytes, int]
    pages: dict[PageRequest, bytes]
    outcome: Outcome
    have_effects: bool
    item_digest: bytes

    @property
    def packed(self) -> Packed:
        """The pickle and buffers of the migrated actor."""
        _, pickled = split_index(self.outcome.state or b"")
        return pickled, self.outcome.buffers

    @property
    def collection_changes(self) -> list[ItemChanges]:
        """The changes to the actor's own collections, as opposed to its buffers."""
        return [each for each in self.outcome.items if each.collection != BUFFERS]

    @property
    def size(self) -> int:
        """The approximate memory use of the migrated actor, apart from its buffers."""
        stored, _ = self.source
        items = (item for each in self.collection_changes for item in (*each.keys, *each.items))
        item_bytes = sum(ITEM_BYTES + len(item) for item in items)
        state_bytes = len(stored) + len(self.outcome.state or b"")
        return _ENTRY_BYTES * (1 + len(self.pages)) + state_bytes + item_bytes

    def differs_from(self, other: Migrated, code: ActorClass) -> bool:
        """Return whether two results are known to have different values."""
        if (
            self.collection_changes != other.collection_changes
            and self.item_digest != other.item_digest
        ):
            return True
        if self.packed != other.packed:
            with suppress(Exception):  # a warning must not fail a query
                return not code.is_same(self.packed, code.generation, other.packed)
        return False


def item_digest(outcome: Outcome, items: list[Any]) -> bytes:
    """Compute `Migrated.item_digest`, which is empty if the items cannot be compared."""
    with suppress(Exception):
        keys = [(each.removed, each.keys) for each in outcome.items if each.collection != BUFFERS]
        return state_digest((keys, items))
    return b""


def page_digest(page: ItemsPage) -> bytes:
    """Return a digest of a page's range and contents."""
    digest = blake2b(ascii((page.start, page.end, page.keys)).encode())
    for version, packed in page.items:
        digest.update(b"%d %d %b" % (version, len(packed), packed))
    return digest.digest()


class PendingMigrations:
    """Caches migration results that queries cannot store (rule "one migrated copy").

    A thread-safe LRU cache of migration results, limited to `most_bytes`.
    """

    def __init__(self, most_bytes: int) -> None:
        self._free_bytes = self._most_bytes = most_bytes
        self._by_actor: OrderedDict[str, Migrated] = OrderedDict()
        self._lock = threading.Lock()
        self.comparisons_left = _COMPARISONS

    def find(self, actor: Actor, read: Callable[[PageRequest], ItemsPage]) -> Migrated | None:
        """Return the cached result for an actor, if it is still current.

        A run can change items without changing the state, so the pages are read again.
        """
        with self._lock:
            found = self._by_actor.get(actor.key)
            if found is None or found.source != (actor.state, actor.version):
                return None
            self._by_actor.move_to_end(actor.key)
        is_current = all(page_digest(read(each)) == found.pages[each] for each in found.pages)
        return found if is_current else None

    def add(self, key: str, new: Migrated) -> Migrated:
        """Cache and return a result. If a concurrent query won the race, return its result."""
        with self._lock:
            if (old := self._by_actor.get(key)) is not None:
                if (old.source, old.pages) == (new.source, new.pages):
                    return old
                self._free_bytes += self._charge(self._by_actor.pop(key))
            if new.size <= self._most_bytes:
                self._by_actor[key] = new
                self._free_bytes -= self._charge(new)
            while self._free_bytes < 0:
                _, oldest = self._by_actor.popitem(last=False)
                self._free_bytes += self._charge(oldest)
        return new

    def _charge(self, migrated: Migrated) -> int:
        """Return how much of the cache a result occupies. No buffers are too large to keep."""
        buffers = migrated.outcome.buffers
        buffer_bytes = 0 if buffers is None else min(buffers.size, self._most_bytes // 4)
        return min(migrated.size + buffer_bytes, self._most_bytes)


class LoadingRunner(ActorGroup, Protocol):
    """The parts of `Runner` that are needed to load an actor."""

    code: ActorClass
    deployment: Deployed
    states: StateWriter
    loops: ActorLoops
    pending_migrations: PendingMigrations
    running: dict[Turn, ActorContext]
    read_items: Callable[[Turn, PageRequest], ItemsPage]
    on_failed_migration: Callable[[str, str], None]


def load_actor(runner: LoadingRunner, turn: Turn, instance: Instance, stored: bytes) -> bool:
    """Set `instance.object` from the actor's stored state.

    Returns whether the turn must store the result of a migration. May raise `MigrationFailed` or
    `TurnCancelled`.
    """
    actor = turn.actor
    # The generations that wrote a state determine which migrations it has had. See `Writers`.
    state, writers = Writers.split(stored, actor.version)
    instance.suffix = writers.suffix(runner.deployment)
    if writers.due(runner.deployment):
        return ActorMigration(runner, turn, stored).load_into(instance)
    buffers = None
    if not state.startswith(pickle.PROTO):
        state, buffers = _with_buffers(runner, turn, state)
    code = runner.code
    try:
        instance.object = code.load(state, actor.version, is_copy=actor.is_copy, buffers=buffers)
    except MigrationFailed, TurnCancelled:
        raise
    except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
        raise _cannot_load(code, error) from None
    instance.state = state
    instance.buffers = instance.stored_buffers = buffers
    instance.version = actor.version
    instance.note_collections(instance.object)
    if buffers is not None:
        runner.states.note_loaded(instance)
    return False


def _with_buffers(runner: LoadingRunner, turn: Turn, state: bytes) -> Packed:
    """Return a stored state's pickle and buffers, reading them only if the host has no copy."""
    try:
        index, pickled = split_index(state)
        if index is None:
            return pickled, None
        actor = turn.actor
        # A turn may have a stand-in for its actor. The revision shows which copy is the right one.
        for holder in actor, turn, actor.slot.actors.get(actor.key, actor):
            buffers = holder.buffers
            if buffers is not None and buffers.index.revision == index.revision:
                return pickled, buffers
        with timeout_suspended(turn):
            turn.buffers = Buffers.read(index, partial(runner.read_items, turn))
        return pickled, turn.buffers
    except (LookupError, ValueError) as error:
        raise _cannot_load(runner.code, error) from None


def _cannot_load(code: ActorClass, error: BaseException) -> MigrationFailed:
    reason = f"this {code.name} cannot be loaded: {format_redacted(error)}"
    if not isinstance(error, ValueLost):  # that has its own advice
        reason += ". Its state is kept: deploy code that can load it, or delete the actor"
    return MigrationFailed(reason)


class ActorMigration:
    """Migrates a turn's actor, whose stored state is missing at least one migration."""

    def __init__(self, runner: LoadingRunner, turn: Turn, stored: bytes) -> None:
        self._runner = runner
        self._turn = turn
        self._stored = stored
        state, self._writers = Writers.split(stored, turn.actor.version)
        self._state, self._buffers = _with_buffers(runner, turn, state)
        self._migrations = self._writers.due(runner.deployment)

    def load_into(self, instance: Instance) -> bool:
        """Load the migrated actor. See `load_actor` for the result and exceptions."""
        runner = self._runner
        turn = self._turn
        instance.stored_buffers = self._buffers
        pending = self._find_pending()
        is_query = turn.kind is not TurnKind.ACTIVATION and turn.method in runner.code.queries
        if is_query and runner.states.cannot_store(turn):
            self._load_pending(instance, pending or self._add_pending())
            # The instance will be marked as stored even though it is not, so no other turn may use
            # it.
            turn.instance = None
            return False
        if pending and not pending.have_effects:
            self._load_pending(instance, pending)
        else:
            self._load_and_migrate(instance, is_copy=turn.actor.is_copy)
        return True

    def migrated_copy(self) -> Migrated:
        """Return the pending migration result, running a trial if there is none yet.

        May raise `MigrationFailed`, `CannotSnapshot` or `TooLarge`.
        """
        key = self._turn.actor.key
        return self._find_pending() or self._runner.pending_migrations.add(key, self._try())

    def _load_and_migrate(self, instance: Instance, is_copy: bool) -> None:
        code = self._runner.code
        version = self._turn.actor.version
        migrate = partial(self._migrate, instance)
        try:
            instance.object = code.load(
                self._state, version, migrate, is_copy=is_copy, buffers=self._buffers
            )
        except MigrationFailed, TurnCancelled:
            raise
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            self._runner.on_failed_migration(self._migrations[-1].digest, format_redacted(error))
            raise _cannot_load(code, error) from None
        instance.state = self._state
        instance.buffers = self._buffers
        instance.version = version

    def _migrate(self, instance: Instance, actor: Any) -> Any:
        """Apply the migrations to the user's object and return it or its replacement."""
        runner = self._runner
        code = runner.code
        instance.note_collections(actor)  # the collections before the migration
        for migration in self._migrations:
            try:
                function = code.load_migration(migration)
                result = call_within(code.hosting.around, partial(function, actor))
                if inspect.iscoroutine(result):
                    result = runner.loops.complete(self._turn, instance, result)
                if result is not None and type(result) is not type(actor):
                    raise TypeError(f"it must return None or a {code.name}")
            except BaseException as error:  # noqa: BLE001 - user code can raise anything
                if self._turn.is_cancelled:  # not the migration's fault
                    raise TurnCancelled(f"{migration.name} was cancelled") from None
                why = f"{migration.name} raised {format_redacted(error)}"
                runner.on_failed_migration(migration.digest, why)
                raise MigrationFailed(
                    f"{why}. The state of this {code.name} is kept: deploy a corrected function of "
                    "that name"
                ) from None
            if result is not None:
                actor = result
        return actor

    # -- migrations whose result cannot be stored yet -------------------------------------------

    def _find_pending(self) -> Migrated | None:
        read = partial(self._runner.read_items, self._turn)
        return self._runner.pending_migrations.find(self._turn.actor, read)

    def _load_pending(self, instance: Instance, pending: Migrated) -> None:
        """Load the migrated state, and read its collections with the migrations' changes."""
        runner = self._runner
        turn = self._turn

        def read(request: PageRequest) -> ItemsPage:
            page = runner.read_items(turn, request)
            return with_changes(page, request.collection, pending.outcome)

        instance.collections.reader = read
        instance.state, instance.buffers = pending.packed
        instance.version = runner.code.generation
        instance.object = runner.code.load(
            instance.state, instance.version, is_copy=turn.actor.is_copy, buffers=instance.buffers
        )
        instance.note_collections(instance.object)

    def _add_pending(self) -> Migrated:
        """Migrate a copy of the actor for a query, and cache the result.

        Another host would migrate the actor again, so the first few calls run the migrations twice
        and warn if the results differ.
        """
        runner = self._runner
        query = self._turn
        pending = runner.pending_migrations
        migrated = self._try()
        if pending.comparisons_left > 0 and not query.is_cancelled:
            pending.comparisons_left -= 1
            # The comparison must not use up the query's timeout.
            query.timed_from = real_time.monotonic()
            second = self._try(is_second=True)
            token = current_collections.set(runner.states.new_collections())
            if second.differs_from(migrated, runner.code):
                names = " or ".join(each.name for each in self._migrations)
                runner.warn(f"the migration {names} {_MIGRATION_WARNING}")
            current_collections.reset(token)
        return pending.add(query.actor.key, migrated)

    def _try(self, is_second: bool = False) -> Migrated:
        """Migrate a copy of the actor.

        The copy has its own context and collections, so nothing the migrations do affects the turn.
        """
        runner = self._runner
        turn = self._turn
        pages: dict[PageRequest, bytes] = {}  # the result is valid only while these are unchanged

        def read(request: PageRequest) -> ItemsPage:
            page = runner.read_items(turn, request)
            pages[request] = page_digest(page)
            return page

        copy = Instance(runner.states.new_collections())
        copy.collections.reader = read
        copy.stored_buffers = self._buffers
        copy.suffix = self._writers.suffix(runner.deployment)
        outer_context = current_context.get()
        context = TrialContext(runner, turn)
        context.is_second = is_second
        runner.running[turn] = context  # the host must see which actors a migration waits for
        context_token = current_context.set(context)
        collections_token = current_collections.set(copy.collections)
        try:
            self._load_and_migrate(copy, is_copy=True)
            outcome, items = runner.states.trial_outcome(copy)
        finally:
            context._close()  # noqa: SLF001 - internal API
            current_collections.reset(collections_token)
            current_context.reset(context_token)
            runner.running[turn] = outer_context
            if copy.loop is not None:
                discard(copy.loop)
        have_effects = context.has_effects or any(
            each.collection != BUFFERS for each in outcome.items
        )
        source = self._stored, turn.actor.version
        return Migrated(source, pages, outcome, have_effects, item_digest(outcome, items))


def with_changes(page: ItemsPage, collection: int, outcome: Outcome) -> ItemsPage:
    """Return a stored collection page with the outcome's changes applied."""
    items = dict(zip(page.keys, page.items, strict=True))
    for changes in outcome.items:
        if changes.collection == collection:
            for start, end in changes.removed:
                for key in page.keys[_between(page.keys, start, end)]:
                    items.pop(key, None)
            part = _between(changes.keys, page.start, page.end)
            for key, packed in zip(changes.keys[part], changes.items[part], strict=True):
                items[key] = StoredItem(outcome.version, packed)
    keys = sorted(items)
    return page._replace(keys=keys, items=[items[key] for key in keys])


def _between(keys: Sequence[str], start: str, end: str) -> slice:
    """Return the slice of sorted keys from `start` (inclusive) to `end` (exclusive)."""
    return slice(bisect_left(keys, start), bisect_left(keys, end))
