"""The replica: everything that is replicated, as of one position of the log."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any, NamedTuple, TypeVar

from paxos_ray.core.government import Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.core.renamed import formerly_promise
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.recorded_failures import Failures
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.context import ClockSetting, Context, Event, Reading
from paxos_ray.machines.errors import ClassNeeded, InvalidSnapshot, Malformed, describe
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
    SetFull,
    SetStored,
    decode,
    may_deploy,
    runs_code,
    sends_to_code,
    without_key,
)
from paxos_ray.machines.replica.meter import StateMeter
from paxos_ray.machines.replica.quota import Quota
from paxos_ray.machines.replica.registry import DEPLOYED, ObjectRegistry
from paxos_ray.machines.replica.scheduling import HookContexts
from paxos_ray.machines.replica.sessions import Sessions
from paxos_ray.machines.replies import ERROR, EXPIRED, Reply
from paxos_ray.machines.standard.base import natural
from paxos_ray.machines.stored.tables import Checkpoint, StoredTables
from paxos_ray.machines.values.digest import digest, digesting, run_steps
from paxos_ray.machines.values.paged_snapshot import snapshot_level

_VERSIONS = {1: 2, 2: 3}
"""The version of a snapshot at each feature level; from level 3 on it is `_VERSION`. A release that
does not know the level refuses the snapshot."""
_VERSION = 4

M = TypeVar("M")


@formerly_promise
class Applied(NamedTuple):
    """The outcome of one entry.

    `position` is the entry's. If the entry opened a session, it is also the session's name, and
    there are no replies. A batch has one reply for each operation, in order; only a batch without
    operations, of a session that is not open, has one `EXPIRED`. A malformed body has one `ERROR`.
    The last `fresh` operations were applied by this entry; those before them were applied earlier,
    or never. `events` are those that objects published meanwhile, in order. With `audit`, every
    citizen is asked for a digest as of this entry.
    """

    position: Position
    replies: list[Reply]
    fresh: int = 0
    events: Sequence[Event] = ()
    audit: bool = False


class Replica:
    """The objects and sessions, made by applying the log in order, from its start or from a
    snapshot on."""

    __slots__ = (
        "_acclimated",
        "_citizens",
        "_objects",
        "_sessions",
        "applied",
        "clock",
        "last_stamp",
        "level",
        "python",
    )

    def __init__(self, *, stored: StoredTables | None = None) -> None:
        """With `stored`, the large tables move to a state file at the first `checkpoint`. From
        then on, a snapshot lacks the rows that this file has. Such a replica can `restore` only
        once, before its first entry."""
        self._objects = ObjectRegistry(ObjectServices(), stored)
        self._sessions = Sessions()
        self._citizens: tuple[str, ...] = ()  # those of the last government
        self._acclimated: tuple[str, ...] = ()
        self.applied: Position = NOTHING
        """The position up to which the log is applied."""
        self.last_stamp = 0
        """The stamp of the entry at `applied`, in ms of log time."""
        self.clock: ClockSetting | None = None
        """Relates log time to the wall clock; None until the leader has set it."""
        self.level: int = FIRST
        """The island's feature level, see `paxos_ray.machines.level`."""
        self.python = ""
        """The Python that the citizens run as of `applied`; empty if the log does not say."""

    def apply(self, entry: Entry) -> Applied | None:
        """Apply the next entry. Returns None for an entry that was applied before, and for a
        government without events."""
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
        if type(decoded) is SetClock:  # first, so that timers that are due get the new time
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
                # Below that level, two hooks of the same entry can get the same ids.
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
            self._objects.deliver_messages(stamp, contexts or self._hook_contexts(events))
        if type(decoded) is Raise and set(self._citizens) <= set(decoded.citizens):
            self._raise_level(decoded.level)  # last: all else in this entry has the old level
        if decoded is None and not events:
            return None
        fields = position, replies, fresh, events, type(decoded) is Pass and decoded.audit
        return tuple.__new__(Applied, fields)  # half the time of `Applied(…)`

    def _set_clock(self, setting: SetClock) -> None:
        if self.clock is not None and self.level >= Feature.WALL_CLOCK_RATES:
            former_offset_ms, _ = self.clock
            self._objects.note_clock_jump(setting.offset_ms - former_offset_ms, self.last_stamp)
        self.clock = (setting.offset_ms, setting.seed)
        self._objects.set_clock(self.clock)

    def _hook_contexts(self, events: list[Event], step: int = -1) -> HookContexts:
        return HookContexts(self.applied, self.last_stamp, events, self.level, self.clock, step)

    def needs_clock(self, body: object = None) -> bool:
        """Whether a user's method may run in the next entry, which has this body, and read the wall
        clock. An island without deployed objects needs no `SetClock`."""
        return self.level >= Feature.WALL_CLOCK and (self._objects.uses_clock or may_deploy(body))

    @property
    def failures(self) -> Failures:
        """The calls of users' code that failed in the last entry."""
        return self._objects.failures

    @property
    def must_say_python(self) -> bool:
        """Whether the next write to a stored island must come after an entry that says which Python
        runs here."""
        return self.level >= Feature.UPGRADES and self.python != PYTHON

    def must_say_stored(self, is_stored: bool) -> bool:
        """Whether the next write must come after an entry that says if the island `is_stored`."""
        is_known = is_stored == self._objects.keys.is_island_stored
        return not is_known and self.level >= Feature.STORED_KEYS

    def check(self, entries: Iterable[Entry]) -> None:
        """Raises `ClassNeeded` if only another Python can apply all these entries. Those up to the
        present state do not matter."""
        python = self.python
        for entry in entries:
            if entry.position > self.applied and python not in ("", PYTHON):
                if self._objects.missed_by(entry.stamp):
                    raise ClassNeeded(_python_needed(python))
            if entry.position > self.applied and type(entry.body) is bytes:
                with suppress(Malformed):
                    decoded = decode(entry.body)
                    if isinstance(decoded, Runs):
                        python = decoded.python
                    elif isinstance(decoded, Batch):
                        _check_code(decoded.operations, python)

    def hold(self) -> None:
        """Until the registry's method `release`: give durable actors no hosts, fire no timers of
        them or of deployed objects, and deliver no messages.

        This is no entry of the log, since timers that are due fire before the next entry. So it is
        only for the first citizen of a restored island, before others can have its state."""
        self._raise_level(Feature.HOLD)
        self._objects.hold()

    @property
    def is_held(self) -> bool:
        """See `hold`."""
        return self._objects.messages.is_held

    @property
    def quota(self) -> Quota:
        """The limit of the state's size, and whether the log says that it is reached."""
        return self._objects.messages.quota

    @property
    def change_token(self) -> object:
        """A value that differs after any call, timer or expiry that may have changed a group of
        actors. Unlike `applied`, it ignores keepalives. It can be read without a lock."""
        return self._objects.change_count, self.quota, self.level

    @property
    def actor_bytes(self) -> int:
        """The bytes that durable actors have stored. Unlike a meter's total, it is always known."""
        return sum(store.content_bytes for store in self._objects.messages.stores.values())

    @property
    def stored(self) -> StoredTables | None:
        """The tables that can lie in a state file; None if it has none."""
        return self._objects.stored

    @property
    def is_in_file(self) -> bool:
        """Whether the replica's snapshots need the rows of its state file."""
        return self.stored is not None and self.stored.is_in_file

    @property
    def table_bytes(self) -> int:
        """About the size of all that can lie in a state file."""
        stores = self._objects.messages.stores.values()
        return sum(store.size_bytes for store in stores) + self._objects.keys.size_bytes

    def new_meter(self) -> StateMeter:
        """A meter of this state, in place of any other. It is of no use after `restore`."""
        return StateMeter(self._objects)

    def pending(self) -> list[str]:
        """The names of the objects and groups of actors for which timers or messages wait."""
        return self._objects.pending()

    def renew(self) -> None:
        """Make new checkpoints of all deployed objects, so that another Python can read the next
        snapshot."""
        for name, kind in self.objects().items():
            if kind == DEPLOYED and self.deployed(name).checkpoints.journal:
                self.deployed(name).renew()

    def query(self, object: str, method: str, arguments: tuple[Any, ...] = ()) -> Any:
        """Ask the object called `object`. Returns a copy of its answer. Raises `UnknownObject`, and
        whatever the object raises."""
        return deepcopy(self._objects.query(object, method, arguments))

    def ask(self, object: str, method: str, arguments: tuple[Any, ...] = ()) -> Reply:
        """Ask an object of any kind, as `query` does. An error is returned as the reply."""
        reading = Reading(self.applied, self.last_stamp)
        return self._objects.ask(object, method, arguments, reading)

    def standard(self, name: str, kind: type[M]) -> M | None:
        """The standard object called `name`, to read only; None if there is none of this kind."""
        machine = self._objects.standard(name)
        return machine if isinstance(machine, kind) else None

    def objects(self) -> dict[str, str]:
        """The kind of each object, sorted by name."""
        return self._objects.kinds()

    @property
    def sessions(self) -> int:
        """The number of open sessions."""
        return len(self._sessions)

    def session_names(self) -> list[Position]:
        """The names of the open sessions."""
        return self._sessions.names()

    @property
    def extra_calls(self) -> int:
        """See `IslandServices.extra_calls`."""
        return self._objects.messages.extra_calls

    @property
    def needs_audit(self) -> bool:
        """Whether a commit since the last audit has shown that another replica differs."""
        return self._objects.messages.needs_audit

    @property
    def erased_at(self) -> Position | None:
        """The last entry with an erasure. Snapshots below `Feature.SCRUB` omit it, so replicas can
        differ in it, and digests omit it too."""
        return self._objects.messages.erased_at

    @property
    def erasure_age_ms(self) -> int:
        """The log time since the entry `erased_at`, or 0 if that is unknown."""
        stamp = self._objects.messages.erased_stamp
        return self.last_stamp - stamp if stamp else 0

    def due(self) -> int | None:
        """The least stamp (ms of log time) at which any entry would trigger something: an alarm, or
        the end of a session that an object listens to. None if there is none."""
        alarm = self._objects.due()
        if not self._objects.has_session_listeners:
            return alarm
        deadline = self._sessions.deadline()
        if deadline is None:
            return alarm
        return deadline + 1 if alarm is None else min(alarm, deadline + 1)

    def deployed(self, name: str) -> DeployedObject:
        """The deployed object called `name`. Raises `UnknownObject`."""
        return self._objects.deployed(name)

    @property
    def services(self) -> ObjectServices:
        """The services for the replica's deployed objects. A citizen fills them in."""
        return self._objects.services

    host = services  # its released name

    def renew_aside(self, on_stale: Callable[[DeployedObject], None]) -> None:
        """From now on call `on_stale` for each deployed object that should get a new checkpoint, at
        each of its calls until it has one, instead of making it within the call."""
        self.services.on_stale = on_stale

    def snapshot(self) -> object:
        """A copy of the whole state, made quickly: large mappings are `Frozen` copies in it. It can
        be pickled in another thread meanwhile; unpickled, it has plain values.

        If the replica `is_in_file`, it has only those rows that the file may lack."""
        stored = self.stored
        pending = {"tables": stored.pending()} if stored and stored.is_in_file else {}
        return self._snapshot() | pending

    def checkpoint(self) -> tuple[Checkpoint, object]:
        """Begin a checkpoint of the `stored` tables. Also returns the *head*: the snapshot that
        belongs to the file after this checkpoint."""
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
            keys |= self._beside_keys()
            messages = self._messages()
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
            **({} if self.clock is None else {"clock": self.clock}),
            **({"held": True} if self.is_held else {}),
            **({"quota": tuple(self.quota)} if self.quota.limit else {}),
            **erasure,
            **keys,
            **messages,
            **uploads,
        }

    def _beside_keys(self) -> dict[str, Any]:
        """The other parts of a snapshot that concern idempotency keys, unless they are empty."""
        keys = self._objects.keys
        parts: dict[str, Any] = {}
        if holdings := keys.holdings.frozen():
            parts["held keys"] = holdings
        if keys.retired.next_keys:
            parts["retired keys"] = keys.retired.frozen()
        if keys.is_island_stored:
            parts["stored"] = True
        return parts

    def _messages(self) -> dict[str, Any]:
        """The waiting messages to objects, as a part of a snapshot; empty if there never were
        any."""
        waiting = self._objects.messages.waiting
        return {"messages": waiting.snapshot()} if waiting.was_used else {}

    def restore(self, snapshot: Any) -> None:
        """Take the state of `snapshot`, or raise `InvalidSnapshot` and change nothing."""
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
        """Free the objects of a replica that is no longer used, large ones in pieces. Stores of
        actors are in reference cycles, which a citizen may never collect."""
        self._objects.discard()

    def digest(self) -> str:
        """The sha256, in hex, of the whole state: objects, sessions, last stamp, `applied`.

        Equal states have equal digests, in every process and whatever led to them.
        """
        return digest(self.digests())

    def digests(self) -> dict[str, str]:
        """The digest of each object by its name, and, as `""`, that of all other state."""
        return run_steps(self._digesting(list(self._objects.kinds())))

    def digesting(self) -> Generator[None, None, dict[str, str]]:
        """Compute in short steps the `digests` of the present state: the replica can change
        meanwhile, and another thread can do the steps. Objects with a slow digest are left out."""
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
        # citizens of release 0.1.0 leave it out, and their digests are compared with these
        if self.level > FIRST:
            rest["level"] = self.level
        if self.level >= Feature.UPGRADES:
            rest["python"] = self.python
        if self.level >= Feature.TIMERS:
            rest["timers"] = self._objects.timers()
        if self.clock is not None:
            rest["clock"] = self.clock
        if self.is_held:
            rest["held"] = True
        if self.quota.limit:
            rest["quota"] = tuple(self.quota)
        rest |= self._objects.messages.uploads.snapshot()
        if self._objects.keys:
            rest["keys"] = self._objects.keys.snapshot()[0]
        rest.update(self._beside_keys())
        rest.update(self._messages())
        kinds = self._objects.kinds()
        parts = {name: (kinds[name], self._objects.deterministic_part(name)) for name in names}
        return _digests({"": rest, **parts}, self.level)

    def _raise_level(self, level: int) -> None:
        """Raise the feature level. It is never lowered."""
        if level > LEVEL:
            # The entry names all citizens, unless one has joined since. That one must end rather
            # than differ from the others.
            raise RuntimeError(_level_too_high(level))
        self.level = max(self.level, level)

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
        """The replies, and how many of the last operations were applied now."""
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
            self._objects.perform(operations, context, fresh)
            session.keep(fresh)
            replies += fresh
        return replies, len(fresh)


def _check_code(operations: Sequence[Operation], python: str) -> None:
    """Raises `ClassNeeded` if that Python was needed for the results of these operations."""
    if python not in ("", PYTHON) and any(
        runs_code(without_key(operation)) or sends_to_code(operation) for operation in operations
    ):
        raise ClassNeeded(_python_needed(python))


def _python_needed(python: str) -> str:
    return (
        f"the log has calls of deployed objects that only Python {python} can repeat, and this is "
        f"Python {PYTHON}. Start the island there once, and shut it down"
    )


def _digests(parts: dict[str, Any], level: int) -> Generator[None, None, dict[str, str]]:
    digests = {}
    for name in list(parts):
        digests[name] = yield from digesting(parts.pop(name), level)
    return digests


def _level_too_high(level: int) -> str:
    return f"feature level {level} needs a newer paxos_ray: this one knows levels up to {LEVEL}"


def _ids(value: Any) -> tuple[str, ...]:
    """The ids in a snapshot. Raises `TypeError`."""
    if type(value) not in (tuple, list) or not all(type(id) is str for id in value):
        raise TypeError
    return tuple(value)
