"""The replica: all replicated state as of one log position."""

import math
from collections import deque
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import TYPE_CHECKING, Any, NamedTuple

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.deployed_class import PYTHON, ReplayNeedsPython
from paxos_ray.machines.classes.recorded_failures import Failures
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.context import ClockSetting, Context, Event, Reading
from paxos_ray.machines.errors import InvalidSnapshot, Malformed, describe
from paxos_ray.machines.level import FIRST, LEVEL, Feature
from paxos_ray.machines.machine import Change
from paxos_ray.machines.operations import (
    Batch,
    Body,
    Close,
    Open,
    Operation,
    Pass,
    Raise,
    Runs,
    SetClock,
    SetClockFrom,
    SetFull,
    SetStored,
    decode,
    may_deploy,
    may_keep,
    runs_code,
    sends_to_code,
    without_key,
)
from paxos_ray.machines.quota import Quota
from paxos_ray.machines.replica.meter import StateMeter
from paxos_ray.machines.replica.registry import DEPLOYED, ObjectRegistry
from paxos_ray.machines.replica.scheduling import HookContexts
from paxos_ray.machines.replica.sessions import Sessions
from paxos_ray.machines.replies import ERROR, EXPIRED, Reply
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.standard.rate_clock import ClockJump, RateClock
from paxos_ray.machines.stored.tables import Checkpoint, StoredTables
from paxos_ray.machines.values.digest import digest, digesting, run_steps
from paxos_ray.machines.values.paged_snapshot import snapshot_level

if TYPE_CHECKING:
    from paxos_ray.machines.classes.deployed_object import DeployedObject

_VERSIONS = {1: 2, 2: 3}
"""The snapshot version for each feature level. Levels 3 and later use `_VERSION`.

A release that does not support the level rejects the snapshot.
"""
_VERSION = 4


class Applied(NamedTuple):
    """The outcome of applying one entry.

    Attributes:
        position: The entry's position. If the entry opened a session, this is also the session's
            name, and there are no replies.
        replies: For a batch, one reply per operation, in order. As an exception, an empty batch for
            a session that is not open gets one `EXPIRED`. A malformed body gets one `ERROR`.
        fresh: How many trailing operations this entry applied. The ones before them were applied
            earlier or never.
        events: The events that objects published during the entry, in order.
        audit: Whether every citizen is asked for a digest as of this entry.
    """

    position: Position
    replies: list[Reply]
    fresh: int = 0
    events: Sequence[Event] = ()
    audit: bool = False


class Replica:
    """The objects and sessions, built by applying the log from its start or a snapshot."""

    __slots__ = (
        "_acclimated",
        "_citizens",
        "_clock_source",
        "_objects",
        "_sessions",
        "applied",
        "clock",
        "last_stamp",
        "level",
        "python",
    )

    def __init__(self, *, stored: StoredTables | None = None) -> None:
        """Create an empty replica.

        If `stored` is given, the large tables move to a state file at the first `checkpoint`, and
        later snapshots omit the rows in that file. Such a replica can `restore` only once, before
        its first entry.
        """
        self._objects = ObjectRegistry(ObjectServices(), stored)
        self._sessions = Sessions()
        self._citizens: tuple[str, ...] = ()  # as of the latest government
        self._acclimated: tuple[str, ...] = ()
        self._clock_source: tuple[bytes, ...] = ()  # see `SetClockFrom`
        self.applied: Position = NOTHING
        """The position up to which the log is applied."""
        self.last_stamp = 0
        """The stamp of the entry at `applied`, in ms of log time."""
        self.clock: ClockSetting | None = None
        """Maps log time to wall-clock time. None until the leader sets it."""
        self.level: int = FIRST
        """The island's feature level (see `paxos_ray.machines.level`)."""
        self.python = ""
        """The citizens' Python version as of `applied`, or empty if the log does not record it."""

    def apply(self, entry: Entry) -> Applied | None:
        """Apply the next entry.

        Returns None if the entry was already applied, or is a government that produced no events.
        """
        position, previous, stamp, body = entry
        if position <= self.applied:
            return None
        assert previous == self.applied, f"{position} of {previous} applied at {self.applied}"
        assert stamp >= self.last_stamp, f"{position}: stamp {stamp} after {self.last_stamp}"
        if self._objects.failures.now:
            self._objects.failures.now = {}
        keys = self._objects.keys
        if stamp > keys.next_expiry:
            keys.expire(stamp)
        if keys.holdings.released:
            keys.guard_released(stamp)
        if keys.retired.next_keys:
            keys.remove_retired()
        if self._objects.messages.uploads.deadlines:
            self._objects.messages.uploads.expire(stamp)
        ended = self._sessions.expire(stamp)
        self.applied, self.last_stamp = position, stamp
        events: list[Event] = []
        decoded: Body | Malformed | None
        try:
            decoded = decode(body, self.level) if position.entry else None
        except Malformed as error:
            decoded = error
        if isinstance(decoded, (SetClock, SetClockFrom)):  # first, so due timers see the new time
            self._set_clock(decoded)
        contexts: HookContexts | None = None
        if ended or self._objects.has_alarms:
            contexts = self._hook_contexts(events)
            for session in ended:
                self._objects.session_ended(session, contexts)
            self._objects.tick(stamp, contexts)
        replies: list[Reply] = []
        fresh = 0
        if isinstance(decoded, Batch):
            replies, fresh = self._batch(decoded, events)
        elif decoded is None:
            if isinstance(body, Government):
                self._govern(body, self._hook_contexts(events, step=1))
        elif isinstance(decoded, Malformed):  # it is in the log, so all citizens reply alike
            replies = [Reply(ERROR, describe(decoded))]
        elif isinstance(decoded, Open):
            self._sessions.open(position, decoded.lifetime_ms, stamp)
        elif isinstance(decoded, Close):
            if self._sessions.close(decoded.session):
                # Below that level, two hooks in the same entry can get the same IDs.
                if contexts is None or self.level < Feature.TIMERS:
                    contexts = self._hook_contexts(events)
                self._objects.session_ended(decoded.session, contexts)
        elif isinstance(decoded, Runs):
            self.python = decoded.python
        elif isinstance(decoded, SetFull) and decoded.limit == self.quota.limit:
            self._objects.messages.quota = Quota(*decoded)
        elif isinstance(decoded, SetStored):
            keys.is_island_stored = decoded.is_stored
        elif isinstance(decoded, Pass) and decoded.audit:
            self._objects.messages.needs_audit = False
        messages = self._objects.messages
        if messages.sent or messages.waiting.was_used:
            self._objects.deliver_messages(contexts or self._hook_contexts(events))
        if type(decoded) is Raise and set(self._citizens) <= set(decoded.citizens):
            self._raise_level(decoded.level)  # last: the rest of the entry uses the old level
        if decoded is None and not events:
            return None
        fields = position, replies, fresh, events, type(decoded) is Pass and decoded.audit
        return tuple.__new__(Applied, fields)  # twice as fast as `Applied(…)`

    def _set_clock(self, setting: SetClock | SetClockFrom) -> None:
        source = setting.source if isinstance(setting, SetClockFrom) else ()
        if self.clock is not None and self.level >= Feature.WALL_CLOCK_RATES:
            former_offset_ms, _ = self.clock
            before = self._clock_source
            jump = ClockJump(
                setting.offset_ms - former_offset_ms,
                self.last_stamp,
                is_same_machine=any(id in before[1:] for id in source[1:]),
                is_same_process=before[:1] == source[:1],
            )
            self._objects.note_clock_jump(jump)
            if self.level >= Feature.LEASE_DOWNTIME and not jump.is_same_process:
                if down_ms := RateClock().after_jump(jump).skipped_ms:
                    self._objects.note_downtime(self.last_stamp, down_ms)
        self._clock_source = source
        self.clock = (setting.offset_ms, setting.seed)
        self._objects.set_clock(self.clock)

    def _hook_contexts(self, events: list[Event], step: int = -1) -> HookContexts:
        return HookContexts(self.applied, self.last_stamp, events, self.level, self.clock, step)

    def needs_clock(self, body: object = None) -> bool:
        """Return whether the next entry may depend on the wall clock, given its body.

        An island that never had a deployed object, a rate limiter, a kept lease or a waiting
        message does not need `SetClock`.
        """
        if self.level < Feature.WALL_CLOCK:
            return False
        if self._objects.uses_clock or may_deploy(body):
            return True
        if self.level >= Feature.DEATH_TIMES and self._objects.messages.waiting.was_used:
            return True
        return self.level >= Feature.LEASE_DOWNTIME and (self.clock is not None or may_keep(body))

    @property
    def failures(self) -> Failures:
        """The calls to user code that failed in the last entry."""
        return self._objects.failures

    @property
    def must_say_python(self) -> bool:
        """Whether a stored island must log this Python version before its next write."""
        return self.level >= Feature.UPGRADES and self.python != PYTHON

    def must_say_stored(self, is_stored: bool) -> bool:
        """Return whether the log must record `is_stored` before the next write."""
        is_known = is_stored == self._objects.keys.is_island_stored
        return not is_known and self.level >= Feature.STORED_KEYS

    def check(self, entries: Iterable[Entry]) -> None:
        """Raise `ReplayNeedsPython` if the state or these entries need another Python version.

        Entries that are already applied are ignored.
        """
        for deployed in self._objects.without_class.values():
            deployed.check_journal()
        python = self.python
        for entry in entries:
            if entry.position <= self.applied:
                continue
            if type(entry.body) is bytes:
                with suppress(Malformed):
                    decoded = decode(entry.body)
                    if isinstance(decoded, Runs):
                        python = decoded.python
                    elif isinstance(decoded, Batch):
                        _check_code(decoded.operations, python)
            if python not in ("", PYTHON) and self._objects.has_code_due(entry.stamp):
                raise ReplayNeedsPython(python)

    @property
    def actor_stores(self) -> Mapping[str, ActorStore]:
        """The stores of all groups of durable actors, by name."""
        return self._objects.messages.stores

    def objects_needing_python(self) -> list[tuple[str, str, str]]:
        """Return the name, class name and Python version of each object that needs its class.

        The island keeps its feature level for these objects. The list is therefore empty while the
        redeployment of one of them waits for the next level.
        """
        waiting = sorted(self._objects.without_class.items())
        if self.level < Feature.FUNCTION_TEXT and any(each.code.needs_level for _, each in waiting):
            return []
        return [(name, deployed.code.name, deployed.code.python) for name, deployed in waiting]

    def hold(self) -> None:
        """Hold the island until the registry's `release` method is called.

        While it is held, durable actors get no hosts, timers of actors and deployed objects do not
        fire, and messages are not delivered.

        This cannot be a log entry, because due timers fire before the next entry. Only the first
        citizen of a restored island may call it, before any other citizen can copy its state.
        """
        self._raise_level(Feature.HOLD)
        self._objects.hold()

    @property
    def is_held(self) -> bool:
        """See `hold`."""
        return self._objects.messages.is_held

    @property
    def quota(self) -> Quota:
        """The state size limit, and whether the log marks it as reached."""
        return self._objects.messages.quota

    @property
    def change_token(self) -> object:
        """A value that changes after any call, timer or expiry that may affect an actor group.

        Unlike `applied`, it ignores keepalives. It can be read without a lock.
        """
        return self._objects.change_count, self.quota, self.level

    @property
    def actor_bytes(self) -> int:
        """The bytes stored by durable actors. Unlike a meter's total, this is always known."""
        return sum(store.content_bytes for store in self._objects.messages.stores.values())

    @property
    def stored(self) -> StoredTables | None:
        """The tables that can be kept in a state file, or None if there is no state file."""
        return self._objects.stored

    @property
    def is_in_file(self) -> bool:
        """Whether the replica's snapshots need the rows of its state file."""
        return self.stored is not None and self.stored.is_in_file

    @property
    def table_bytes(self) -> int:
        """The approximate size of everything that can be kept in a state file."""
        stores = self._objects.messages.stores.values()
        size = sum(store.size_bytes - store.tables.packs.content_bytes for store in stores)
        return size + self._objects.keys.size_bytes

    @property
    def freed_packs(self) -> deque[str]:
        """See `RunValues.freed_packs`."""
        return self._objects.messages.values.freed_packs

    def new_meter(self) -> StateMeter:
        """Create a meter for this state, replacing any other. `restore` invalidates it."""
        return StateMeter(self._objects)

    def pending(self) -> list[str]:
        """Return the names of objects and actor groups with pending timers or messages."""
        return self._objects.pending()

    def renew(self, max_bytes: float = math.inf) -> None:
        """Checkpoint the deployed objects so other Python versions can read the next snapshot.

        Objects that do not fit in a total of `max_bytes` are skipped.
        """
        for name, kind in self.objects().items():
            if kind == DEPLOYED and (deployed := self.deployed(name)).checkpoints.journal:
                if deployed.size_bytes <= max_bytes:
                    max_bytes -= deployed.size_bytes
                    deployed.renew()

    def query(self, object: str, method: str, arguments: tuple[Any, ...] = ()) -> Any:
        """Query the named object and return a copy of the result.

        Raises `UnknownObject` or whatever the object raises.
        """
        return deepcopy(self._objects.query(object, method, arguments))

    def ask(self, object: str, method: str, arguments: tuple[Any, ...] = ()) -> Reply:
        """Query an object of any kind. Unlike `query`, this returns errors as replies."""
        reading = Reading(self.applied, self.last_stamp)
        return self._objects.ask(object, method, arguments, reading)

    def standard[M](self, name: str, kind: type[M]) -> M | None:
        """Return the named standard object for read-only use, or None if none has this kind."""
        machine = self._objects.standard(name)
        return machine if isinstance(machine, kind) else None

    def objects(self) -> dict[str, str]:
        """Return each object's kind, sorted by object name."""
        return self._objects.kinds()

    @property
    def sessions(self) -> int:
        """The number of open sessions."""
        return len(self._sessions)

    def session_names(self) -> list[Position]:
        """Return the names of the open sessions."""
        return self._sessions.names()

    @property
    def extra_calls(self) -> int:
        """See `IslandServices.extra_calls`."""
        return self._objects.messages.extra_calls

    @property
    def needs_audit(self) -> bool:
        """Whether a commit since the last audit revealed that another replica has diverged."""
        return self._objects.messages.needs_audit

    @property
    def erased_at(self) -> Position | None:
        """The position of the last entry with an erasure.

        Snapshots below `Feature.SCRUB` omit it, so it can differ between replicas and is excluded
        from digests.
        """
        return self._objects.messages.erased_at

    @property
    def erasure_age_ms(self) -> int:
        """The log time elapsed since `erased_at`, or 0 if unknown."""
        stamp = self._objects.messages.erased_stamp
        return self.last_stamp - stamp if stamp else 0

    def due(self) -> int | None:
        """Return the earliest stamp (ms of log time) at which an entry would trigger work.

        The work is an alarm or a session expiry that an object listens for. Returns None if there
        is none.
        """
        alarm = self._objects.due()
        if not self._objects.has_session_listeners:
            return alarm
        deadline = self._sessions.deadline()
        if deadline is None:
            return alarm
        return deadline + 1 if alarm is None else min(alarm, deadline + 1)

    def deployed(self, name: str) -> DeployedObject:
        """Return the named deployed object, or raise `UnknownObject`."""
        return self._objects.deployed(name)

    @property
    def services(self) -> ObjectServices:
        """The services for the replica's deployed objects, which a citizen provides."""
        return self._objects.services

    def renew_aside(self, on_stale: Callable[[DeployedObject], None]) -> None:
        """Delegate checkpointing to `on_stale` instead of doing it during calls.

        When a deployed object needs a new checkpoint, `on_stale` is invoked on each of its calls
        until it has one.
        """
        self.services.on_stale = on_stale

    def snapshot(self) -> object:
        """Return a fast copy of the entire state, with large mappings as `Frozen` copies.

        Another thread can pickle the copy while the replica changes. It unpickles as plain values.
        If `is_in_file` is true, it contains only the rows that may be missing from the file.
        """
        stored = self.stored
        pending = {"tables": stored.pending()} if stored and stored.is_in_file else {}
        return self._snapshot() | pending

    def checkpoint(self) -> tuple[Checkpoint, object]:
        """Start a checkpoint of the `stored` tables.

        Also returns the *head*: the snapshot that matches the file after this checkpoint.
        """
        stored = self.stored
        assert stored is not None
        assert self.level >= Feature.STATE_FILE
        was_in_file, stored.is_in_file = stored.is_in_file, True
        try:
            head = self._snapshot() | {"tables": None}
        finally:
            stored.is_in_file = was_in_file
        return stored.freeze(), head

    def _snapshot(self) -> dict[str, Any]:
        with snapshot_level(self.level):
            objects = self._objects.snapshot()
            keys = {"keys": self._objects.keys.snapshot()} if self._objects.keys else {}
            keys_and_messages = keys | self._key_metadata_and_messages()
            uploads = self._objects.messages.uploads.snapshot()
        erasure: dict[str, object] = {}
        if self.erased_at is not None and self.level >= Feature.SCRUB:
            erasure["erased at"] = tuple(self.erased_at)
            erasure["erased stamp"] = self._objects.messages.erased_stamp
        return {
            "version": _VERSIONS.get(self.level, _VERSION),
            "applied": tuple(self.applied),
            "last_stamp": self.last_stamp,
            "sessions": self._sessions.snapshot(),
            "citizens": self._citizens,
            "acclimated": self._acclimated,
            "objects": objects,
            "level": self.level,
            "python": self.python,
            **self._settings(),
            **erasure,
            **keys_and_messages,
            **uploads,
        }

    def _settings(self) -> dict[str, Any]:
        """Return the clock, hold and quota for a snapshot or digest, omitting the unset ones."""
        settings = {
            "clock": self.clock,
            "clock source": self._clock_source,
            "held": self.is_held,
            "quota": self.quota.limit and tuple(self.quota),
        }
        return {name: value for name, value in settings.items() if value}

    def _key_metadata_and_messages(self) -> dict[str, Any]:
        """Return the other non-empty parts for idempotency keys, and any messages to objects."""
        keys = self._objects.keys
        parts: dict[str, Any] = {}
        if holdings := keys.holdings.frozen():
            parts["held keys"] = holdings
        if keys.retired.next_keys:
            parts["retired keys"] = keys.retired.frozen()
        if keys.is_island_stored:
            parts["stored"] = True
        if self._objects.messages.waiting.was_used:
            parts["messages"] = self._objects.messages.waiting.snapshot()
        return parts

    def restore(self, snapshot: Any) -> None:
        """Load the state from `snapshot`, or raise `InvalidSnapshot` and change nothing."""
        if isinstance(snapshot, dict) and "tables" in snapshot:
            if self.stored is None:
                raise InvalidSnapshot("the snapshot needs the rows of a state file")
            self.stored.load(snapshot["tables"])
        restored = Replica(stored=self.stored)
        restored._objects.services = self.services
        try:
            restored.level = natural(snapshot.get("level", FIRST))
            if snapshot["version"] != _VERSIONS.get(restored.level, _VERSION):
                raise InvalidSnapshot(
                    f"the snapshot has the unknown version {snapshot['version']!r}"
                )
            if not FIRST <= restored.level <= LEVEL:
                raise InvalidSnapshot(_level_too_high(restored.level))
            government, number = snapshot["applied"]
            restored.applied = Position(natural(government), natural(number))
            restored.last_stamp = natural(snapshot["last_stamp"])
            restored._sessions.restore(snapshot["sessions"])
            restored.python = str(snapshot.get("python", ""))
            if "clock" in snapshot:
                offset_ms, seed = snapshot["clock"]
                restored.clock = (int(offset_ms), bytes(seed))
            restored._clock_source = tuple(map(bytes, snapshot.get("clock source", ())))
            restored._citizens = _ids(snapshot["citizens"])
            restored._acclimated = _ids(snapshot["acclimated"])
            restored._objects.set_clock(restored.clock)
            restored._objects.messages.is_held = bool(snapshot.get("held"))
            restored._objects.restore(snapshot["objects"])
            if "messages" in snapshot:
                restored._objects.messages.waiting.restore(snapshot["messages"])
            restored._objects.messages.uploads.load(snapshot)
            if "quota" in snapshot:
                limit, is_full = snapshot["quota"]
                restored._objects.messages.quota = Quota(natural(limit), bool(is_full))
            if "erased at" in snapshot:
                erased_at = Position(*map(natural, snapshot["erased at"]))
                restored._objects.messages.erased_at = erased_at
                restored._objects.messages.erased_stamp = natural(snapshot.get("erased stamp", 0))
            if "keys" in snapshot:
                restored._objects.keys.restore(snapshot["keys"])
            if "held keys" in snapshot:
                restored._objects.keys.holdings.load(snapshot["held keys"])
            if "retired keys" in snapshot:
                restored._objects.keys.retired.load(snapshot["retired keys"])
            restored._objects.keys.is_island_stored = bool(snapshot.get("stored"))
            restored._objects.keys.large.set_level(restored.level)
            stale = restored.applied < self.applied
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            if isinstance(error, InvalidSnapshot):
                raise
            raise InvalidSnapshot("the snapshot is malformed") from None
        if stale:
            raise InvalidSnapshot(
                f"the snapshot of {restored.applied} is older than the state at {self.applied}"
            )
        for field in self.__slots__:
            setattr(self, field, getattr(restored, field))

    def discard(self) -> None:
        """Free the objects of a replica that is no longer used, large ones incrementally.

        Actor stores are part of reference cycles, which a citizen may never collect.
        """
        self._objects.discard()

    def digest(self) -> str:
        """Return the hex SHA-256 of the objects, sessions, last stamp and `applied`.

        This covers the entire state. Equal states have equal digests in every process, regardless
        of history.
        """
        return digest(self.digests())

    def digests(self) -> dict[str, str]:
        """Return each object's digest by name, plus the digest of all other state under `""`."""
        return run_steps(self._digesting(list(self._objects.kinds())))

    def digesting(self) -> Generator[None, None, dict[str, str]]:
        """Compute the current state's `digests` in short steps.

        The steps can run in another thread while the replica changes. Objects with slow digests are
        omitted.
        """
        kinds = self._objects.kinds()
        names = [
            name
            for name in kinds
            if kinds[name] != DEPLOYED or not self._objects.deployed(name).has_slow_digest
        ]
        return self._digesting(names)

    def _digesting(self, names: Sequence[str]) -> Generator[None, None, dict[str, str]]:
        rest = {
            "applied": tuple(self.applied),
            "last_stamp": self.last_stamp,
            "sessions": self._sessions.snapshot(alike=True),
            "citizens": (self._citizens, self._acclimated),
        }
        # Level 1 digests omit the level, as they did in release 0.1.0.
        if self.level > FIRST:
            rest["level"] = self.level
        if self.level >= Feature.UPGRADES:
            rest["python"] = self.python
        if self.level >= Feature.TIMERS:
            rest["timers"] = self._objects.timers()
        rest |= self._settings()
        rest |= self._objects.messages.uploads.snapshot()
        if self._objects.keys:
            rest["keys"] = self._objects.keys.snapshot()[0]
        rest |= self._key_metadata_and_messages()
        kinds = self._objects.kinds()
        parts = {name: (kinds[name], self._objects.deterministic_part(name)) for name in names}
        return _digests({"": rest, **parts}, self.level)

    def _raise_level(self, level: int) -> None:
        """Raise the feature level. It is never lowered."""
        if level > LEVEL:
            # The entry lists all citizens, unless one joined later. Such a citizen must exit rather
            # than diverge.
            raise RuntimeError(_level_too_high(level))
        if level > self.level and level >= Feature.EARLIER_HOSTS:
            self._objects.note_new_level()
        self.level = max(self.level, level)
        self._objects.keys.large.set_level(self.level)

    def _govern(self, government: Government, contexts: HookContexts) -> None:
        before, acclimated = self._citizens, self._acclimated
        self._citizens = tuple(sorted(government.citizens))
        self._acclimated = tuple(sorted(government.acclimated))
        change = Change(
            number=government.number,
            leader=government.leader,
            arrived=tuple(id for id in self._citizens if id not in before),
            acclimated=tuple(id for id in self._acclimated if id not in acclimated),
            departed=tuple(id for id in before if id not in self._citizens),
        )
        self._objects.governed(change, contexts)

    def _batch(self, batch: Batch, events: list[Event]) -> tuple[list[Reply], int]:
        """Apply a batch. Returns the replies and how many trailing operations were new."""
        operations = batch.operations
        session = self._sessions.use(batch.session, self.last_stamp)
        if session is None:
            return [Reply(EXPIRED, None)] * max(1, len(operations)), 0
        session.acknowledge(batch.acknowledged)
        replies = session.settled(batch.first, len(operations))
        fresh: list[Reply] = []
        if len(replies) < len(operations):
            first, operations = len(replies), operations[len(replies) :]
            if self.python and self.python != PYTHON:
                _check_code(operations, self.python)
            place = self.applied, self.last_stamp, batch.session, first
            context = Context(*place, None, events, self.level, operations, fresh, self.clock)
            context.may_grow = not self._objects.messages.quota.is_full
            if len(operations) > 1 and self.is_in_file:
                self._prefetch(operations)
            self._objects.perform(operations, context, fresh)
            session.keep(fresh)
            replies += fresh
        return replies, len(fresh)

    def _prefetch(self, operations: Sequence[Operation]) -> None:
        """Prepare for a batch of starts, which usually all go to the same group."""
        name, _, _ = operations[0]
        if (store := self._objects.messages.stores.get(name)) is not None:
            store.prefetch_starts(operations)


def _check_code(operations: Sequence[Operation], python: str) -> None:
    """Raise `ReplayNeedsPython` if these operations ran user code on another Python version."""
    if python not in ("", PYTHON) and any(
        runs_code(without_key(operation)) or sends_to_code(operation) for operation in operations
    ):
        raise ReplayNeedsPython(python)


def _digests(parts: dict[str, Any], level: int) -> Generator[None, None, dict[str, str]]:
    digests = {}
    for name in list(parts):
        digests[name] = yield from digesting(parts.pop(name), level)
    return digests


def _level_too_high(level: int) -> str:
    return (
        f"feature level {level} needs a newer paxos_ray: this one knows levels up to {LEVEL}. "
        "Install the newer release, or restore a backup from before the upgrade"
    )


def _ids(value: Any) -> tuple[str, ...]:
    """Validate and return a snapshot's IDs, or raise `TypeError`."""
    if type(value) not in (tuple, list) or not all(type(id) is str for id in value):
        raise TypeError
    return tuple(value)
