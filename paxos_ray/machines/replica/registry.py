"""The registry of a replica's objects, which dispatches their calls, hooks and alarms."""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from paxos_ray.core.position import Position
from paxos_ray.machines.actors.schema.source_rows import UploadedPiece
from paxos_ray.machines.actors.schema.turn_keys import is_turn_key
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.classes.call_shapes import shapes_of
from paxos_ray.machines.classes.deployed_class import ClassCache, DeployedClass
from paxos_ray.machines.classes.recorded_failures import Failures
from paxos_ray.machines.classes.services import ObjectServices
from paxos_ray.machines.context import ClockSetting, Context, Reading
from paxos_ray.machines.errors import (
    AlreadyDeployed,
    InvalidArguments,
    InvalidSnapshot,
    UnknownMethod,
    WrongKind,
    describe,
    island_held,
    unknown_object,
)
from paxos_ray.machines.level import LEVEL, Feature
from paxos_ray.machines.machine import Change, Machine
from paxos_ray.machines.operations import KEYED, REGISTRY, Operation, kind_in_name, runs_code
from paxos_ray.machines.replica.idempotency import IdempotencyKeys
from paxos_ray.machines.replica.message_router import MessageRouter
from paxos_ray.machines.replica.scheduling import Alarms, HookContexts
from paxos_ray.machines.replies import ERROR, OK, Reply
from paxos_ray.machines.standard.base import (
    MAX_ENDED_PER_ENTRY,
    Owners,
    Standard,
    check_quota,
    session_of,
)
from paxos_ray.machines.standard.leases import LeasedObject
from paxos_ray.machines.standard.rate_clock import ClockJump
from paxos_ray.machines.stored.tables import StoredTables, TablePlace
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode
from paxos_ray.machines.values.argument_kinds import rows_of

if TYPE_CHECKING:
    from paxos_ray.machines.classes.deployed_object import DeployedObject
    from paxos_ray.machines.classes.missing_class import ObjectWithoutClass
    from paxos_ray.machines.classes.upgrade import Successor
    from paxos_ray.machines.classes.upgrade_history import MigrationRecord
    from paxos_ray.machines.standard.rate_limiter import RateLimiter

DEPLOYED = "object"
"""The kind of objects that users have deployed."""

RETIRED = ("retired",)
"""The keyless event that is published when an object is removed."""

NEED_DEPLOYMENT = frozenset({ActorStore.kind})
"""The kinds that can be created only by deploying a class, which a held island rejects."""

NEED_ROOM = frozenset({"counter", "sequence", ActorStore.kind})
"""The kinds that a full island does not create. Other kinds check the quota in their methods."""

MAX_TICKS = 1_000
"""The maximum ticks per object before each entry. Remaining work waits for the next entry."""

PENDING_ENDS = ""
"""A pseudo-kind in snapshots, for session ends that some objects have not been told about.

Used since `Feature.PAGED_STATE`.
"""

_UPLOADED = rows_of(UploadedPiece)


class ObjectRegistry:
    """All objects by name, with their alarms and the hooks that they listen to."""

    def __init__(self, services: ObjectServices, stored: StoredTables | None) -> None:
        self.stored = stored
        self._machines: dict[str, Machine] = {}
        self._deployed: dict[str, DeployedObject] = {}
        self.without_class: dict[str, ObjectWithoutClass] = {}
        """The deployed objects that wait for their class."""
        self._rate_limiters: dict[str, RateLimiter] = {}
        self._classes = ClassCache()
        self._kinds: dict[str, str] = {}
        self._listeners: list[str] = []  # names of objects with `session_ended`, sorted
        self._owners: Owners = {}
        self._always_notified: dict[str, None] = {}  # listeners that are notified of every session
        # Objects that have yet to be notified that a session ended.
        self._pending_ends: deque[tuple[Position, str]] = deque()
        self._alarms = Alarms()
        self.failures = Failures()
        self.keys = IdempotencyKeys(self._place(REGISTRY, "keys"))
        self.messages = MessageRouter(self.keys, self._alarms, self._machines)
        self.services = services
        self.changed: dict[str, None] | None = None
        """Collects the names of objects that may have changed, while a `StateMeter` exists."""
        self.change_count = 0
        """Increases whenever a group of actors may have changed. It is not replicated."""

    def perform(
        self, operations: Sequence[Operation], context: Context, replies: list[Reply]
    ) -> None:
        """Apply operations and append their replies to `replies`, which the context counts."""
        self.change_count += 1
        machines = self._machines
        reply = tuple.__new__  # this is the hot loop, and `Reply(…)` takes twice as long
        for name, method, arguments in operations:
            machine = machines.get(name)
            if machine is None:
                replies.append(self._apply_deployed_or_new(name, method, arguments, context))
                continue
            try:
                value = machine.apply(method, arguments, context)
            except MemoryError, RecursionError:
                # These errors are local to this process, so it must stop rather than reply
                # differently from the others.
                raise
            except Exception as error:  # noqa: BLE001 - any error becomes the reply
                if method == KEYED and context.level >= Feature.IDEMPOTENCY_KEYS:
                    # No machine has this method. Checking here adds no overhead to other calls.
                    replies.append(self._apply_deployed_or_new(name, method, arguments, context))
                    continue
                context.withdraw()
                replies.append(Reply(ERROR, describe(self._refine_error(error, name, method))))
            else:
                replies.append(reply(Reply, (OK, value)))
        if self._alarms.due:
            for name in dict.fromkeys(name for name, _, _ in operations):
                self._set_alarm_of(name)
        elif (changed := self.changed) is not None:
            for name, _, _ in operations:
                changed[name] = None

    def _apply_deployed_or_new(
        self, name: str, method: str, arguments: tuple[Any, ...], context: Context
    ) -> Reply:
        if method == KEYED and context.level >= Feature.IDEMPOTENCY_KEYS:
            apply = partial(self._apply_keyed, context, arguments)
            key = arguments[0] if arguments else None
            if type(key) is str and is_turn_key(key) and context.level >= Feature.TURN_KEYS:
                return self.messages.turn_keys.call((name, method, arguments), context, apply)
            store = self.messages.stores.get(name)
            reply = self.keys.call((name, method, arguments), context, apply, store)
            if reply.status is not ERROR:
                self.messages.retain_result(context, name, key=arguments[0])
            return reply
        deployed = self._deployed.get(name)
        if deployed is not None and kind_in_name(method) is None:
            reply = deployed.apply(method, arguments, self._with_full(context))
            if deployed.timers:
                self._alarms.due.setdefault(name, None)  # so that `perform` sets its alarm
            return reply
        call = partial(self._apply_to_registry_or_new, name, method, arguments, context)
        if name == REGISTRY and runs_code((name, method, arguments)):
            target = arguments[0] if arguments and type(arguments[0]) is str else ""
            return self.failures.run((context.index, target, method), call)
        return call()

    def _with_full(self, context: Context) -> Context:
        """Prepare and return the context for a method that may send messages."""
        if self.messages.stores or self.messages.waiting.was_used:
            context.full = tuple(sorted(self.messages.full()))
        return context

    def deliver_messages(self, contexts: HookContexts) -> None:
        """Deliver this entry's messages and any that are due."""

        def apply(operation: Operation) -> Reply:
            replies: list[Reply] = []
            self.perform([operation], contexts.context(operation[0]), replies)
            return replies[0]

        self.messages.deliver(contexts, apply)

    def note_new_level(self) -> None:
        """Tell all actor stores that the feature level has risen."""
        for name, store in self.messages.stores.items():
            store.note_new_level()
            self._note_change(name)

    def note_clock_jump(self, jump: ClockJump) -> None:
        """Tell all rate limits how far `set_clock` is about to move the wall clock."""
        for name, store in self.messages.stores.items():
            store.note_clock_jump(jump)
            self._note_change(name)
        for name, limiter in self._rate_limiters.items():
            limiter.note_clock_jump(jump)
            self._set_alarm_of(name)

    def note_downtime(self, stamp: int, down_ms: int) -> None:
        """See `LeasedObject.note_downtime`."""
        for name in sorted(name for name, due in self._alarms.due.items() if due is not None):
            if isinstance(machine := self._machine(name), LeasedObject):
                machine.note_downtime(stamp, down_ms)
                self._set_alarm_of(name)

    def set_clock(self, clock: ClockSetting | None) -> None:
        """Set the wall clock, which determines when some durable actor timers are due."""
        self.messages.clock = clock
        for name in self.messages.stores:
            self._set_alarm(name)

    def hold(self) -> None:
        """See `Replica.hold`."""
        for store in self.messages.stores.values():
            store.drop_hosts()
        self._set_held(True)

    def _release(self, context: Context) -> bool:
        """Undo `hold`. Returns whether the island was held."""
        if not self.messages.is_held:
            return False
        for name, store in sorted(self.messages.stores.items()):
            with context.about(name):
                store.plan_hosts(context)
        self._set_held(False)
        return True

    def _set_held(self, is_held: bool) -> None:
        self.messages.is_held = is_held
        for name in sorted([*self._deployed, *self.messages.stores]):
            self._set_alarm_of(name)

    def pending(self) -> list[str]:
        """See `Replica.pending`."""
        names = self.messages.waiting.targets()
        names += [
            name for name, each in self._deployed.items() if each.timers or each.due() is not None
        ]
        names += [name for name, store in self.messages.stores.items() if store.has_pending]
        return sorted(set(names))

    def _apply_keyed(self, context: Context, keyed: tuple[Any, ...], operation: Operation) -> Reply:
        self.messages.latest_key, *_ = keyed
        replies: list[Reply] = []
        context.keyed = True
        self.perform([operation], context, replies)
        context.keyed = False
        return replies[0]

    def _apply_to_registry_or_new(
        self, name: str, method: str, arguments: tuple[Any, ...], context: Context
    ) -> Reply:
        kind = kind_in_name(method)
        try:
            if name in self._deployed:
                raise _wrong_kind(name, DEPLOYED, kind)
            if name == REGISTRY:
                return self._change_registry(method, arguments, context)
            if runs_code((name, method, arguments)):
                raise unknown_object(name)
            kind = "counter" if kind is None else kind
            machine = self._new(name, kind, context.level)
            if isinstance(machine, ActorStore) and context.level >= Feature.SOURCE:
                machine.connect(self.messages, name)  # its first deployment may need uploads
            value = machine.apply(method, arguments, context)
            if self.messages.is_held and kind in NEED_DEPLOYMENT:
                raise island_held()
            if kind in NEED_ROOM:
                check_quota(context)
        except MemoryError, RecursionError:
            raise
        except Exception as error:  # noqa: BLE001 - any error becomes the reply
            context.withdraw()
            if kind in NEED_DEPLOYMENT and name not in self._kinds:
                self._drop_tables(name)
            return Reply(ERROR, describe(error))
        self._add(name, kind, machine)  # skipped if the call raised
        return Reply(OK, value)

    def _new(self, name: str, kind: str, level: int = LEVEL) -> Machine:
        return _new_machine(kind, level, self._place(name))

    def _place(self, *name: str) -> TablePlace | None:
        return None if self.stored is None else TablePlace(self.stored, name)

    def _drop_tables(self, name: str) -> None:
        if self.stored is not None and name != REGISTRY:  # the registry owns the idempotency keys
            self.stored.drop(name)

    def query(self, name: str, method: str, arguments: tuple[Any, ...]) -> Any:
        """Query a standard object or the registry.

        Raises `UnknownObject` or whatever the object raises. If the object does not exist but the
        method name includes its kind, a fresh object of that kind serves the query.
        """
        if name == REGISTRY:
            return self._query_registry(method, arguments)
        machine = self._machines.get(name)
        if machine is None:
            kind = kind_in_name(method)
            if kind is None:
                raise unknown_object(name)
            return _new_machine(kind).query(method, arguments)
        try:
            return machine.query(method, arguments)
        except UnknownMethod as error:
            raise self._refine_error(error, name, method) from None

    def ask(self, name: str, method: str, arguments: tuple[Any, ...], reading: Reading) -> Reply:
        """Query any object. Errors are returned as replies."""
        deployed = self._deployed.get(name)
        try:
            if deployed is not None:
                kind = kind_in_name(method)
                if kind is not None:
                    raise _wrong_kind(name, DEPLOYED, kind)
                return deployed.ask(method, arguments, reading)
            return Reply(OK, self.query(name, method, arguments))
        except Exception as error:  # noqa: BLE001 - queries change nothing, whatever they raise
            return Reply(ERROR, describe(error))

    def _refine_error(self, error: Exception, name: str, method: str) -> Exception:
        """Return `WrongKind` if the method name is for another kind, or `error` otherwise."""
        kind, present = kind_in_name(method), self._kinds[name]
        if kind is None or kind == present or not isinstance(error, UnknownMethod):
            return error
        return _wrong_kind(name, present, kind)

    def _change_registry(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        if context.level >= Feature.DURABLE_ACTORS and kind_in_name(method) == "messages":
            return Reply(OK, self.messages.waiting.apply(method, arguments, context))
        if method in ("upgrade", "note_migration"):
            from paxos_ray.machines.classes.upgrade import Successor
            from paxos_ray.machines.classes.upgrade_history import MigrationRecord
        match method, arguments:
            case "create", (str(name), str(kind)) if name:
                return Reply(OK, self._create(name, kind, context.level))
            case "deploy", (str(name), str(fingerprint), bytes(packed), bytes(payload)) if name:
                return self._deploy(name, fingerprint, packed, payload, context)
            case "upgrade", (
                str(name),
                str(present),
                *successor,
                (str(), str(), str()) as migration,
                bool(once),
            ) if context.level >= Feature.UPGRADE_HISTORY:
                checked, record = Successor.checked(tuple(successor)), MigrationRecord(*migration)
                if once and self._existing_deployed(name).upgrades.migration(record.name):
                    checked = checked._replace(migrate=b"")
                reply = self._upgrade(name, present, checked, context)
                if reply.status is OK:
                    self._note_migration(name, record)
                return reply
            case "note_migration", (str(name), (str(), str(), str()) as migration) if (
                context.level >= Feature.UPGRADE_HISTORY
            ):
                self._note_migration(name, MigrationRecord(*migration))
                return Reply(OK, None)
            case "upgrade", (str(name), str(present), *successor) if (
                context.level >= Feature.UPGRADES
            ):
                return self._upgrade(name, present, Successor.checked(tuple(successor)), context)
            case "retire", (str(name),):
                has_code = self._has_code(name)
                self.messages.end_runs(context, name)
                self._retire(name)
                if has_code:
                    self._drop_tables(name)
                self.keys.retire(name, context.level)
                if context.level >= Feature.RETIRED_TARGETS:
                    self.messages.retire(context, name, has_code)
                with context.about(name):
                    context.publish(RETIRED)
                return Reply(OK, None)
            case "release", () if context.level >= Feature.HOLD:
                return Reply(OK, self._release(context))
            case "set_quota", (None | int() as limit,) if context.level >= Feature.QUOTA:
                return self._set_quota(limit, context)
            case "upload", (str(name), rows) if context.level >= Feature.SOURCE:
                return self._upload(name, rows, context)
            case (("create" | "deploy" | "retire"), _):
                raise InvalidArguments(f"the registry's {method} takes other arguments")
        raise UnknownMethod(f"the registry has no method {method!r} that changes it")

    def _upload(self, name: str, rows: Any, context: Context) -> Reply:
        """Store pieces for a deployment of the group `name`, unless it would be rejected."""
        if not _UPLOADED.fits(rows):
            raise InvalidArguments("the registry's upload takes other arguments")
        if self.messages.is_held:
            raise island_held()
        store = self.messages.stores.get(name)
        if store is None:  # an existing group may need new code to free space
            check_quota(context)
        for piece in map(UploadedPiece._make, rows):
            if store is None or store.missing_pieces([piece.digest]):
                self.messages.uploads.add(name, piece, context.stamp)
        return Reply(OK, None)

    def _set_quota(self, limit: int | None, context: Context) -> Reply:
        if limit is not None and (type(limit) is not int or limit < 1):
            raise InvalidArguments("a quota must be a number of bytes above 0")
        self.messages.quota = self.messages.quota.with_limit(limit)
        context.may_grow |= not self.messages.quota.is_full
        return Reply(OK, None)

    def _create(self, name: str, kind: str, level: int) -> bool:
        present = self._kinds.get(name)
        if present is not None and present != kind:
            raise _wrong_kind(name, present, kind)
        machine = _new_machine(kind, level)
        if present is None and kind in NEED_DEPLOYMENT:
            raise InvalidArguments("durable actors are created by deploying their class")
        if present is None:
            self._add(name, kind, machine)
        return present is None

    def _deploy(
        self, name: str, fingerprint: str, packed: bytes, payload: bytes, context: Context
    ) -> Reply:
        if name in self._kinds:
            existing = self._existing_deployed(name)
            if name in self.without_class:
                raise self.without_class[name].needs_class()
            if existing.code.fingerprint == fingerprint:
                return Reply(OK, False)
            from paxos_ray.machines.classes.upgrade import difference_from, other_code

            raise other_code(name, difference_from(existing.code, packed))
        from paxos_ray.machines.classes.deployed_object import DeployedObject

        check_quota(context)
        guarded = context.level >= Feature.CONSTANT_GUARD
        code = self._classes.load(fingerprint, packed, guarded=guarded)
        code.check_size("__init__", len(payload))
        deployed, reply = DeployedObject.deploy(name, code, self.services, payload, context)
        if deployed is not None:
            self._add(name, DEPLOYED, deployed)
        return reply

    def _upgrade(self, name: str, present: str, successor: Successor, context: Context) -> Reply:
        """Upgrade the object's class if its fingerprint is still `present`.

        The reply's value is False if the object already has the new class.
        """
        from paxos_ray.machines.classes.upgrade import moved_classes, text_digest

        existing = self._existing_deployed(name)
        fingerprint = existing.code.fingerprint
        if fingerprint == successor.fingerprint and name not in self.without_class:
            gains_text = context.level >= Feature.FUNCTION_TEXT and (
                has_bare_bytecode(existing.code.packed) and not has_bare_bytecode(successor.packed)
            )
            has_moved = context.level >= Feature.FIELDS_BY_NAME and moved_classes(
                existing.code, successor.packed
            )
            if not gains_text and not has_moved:
                return Reply(OK, False)
            successor = successor._replace(migrate=b"")  # the code stays the same
        elif fingerprint != present:
            raise AlreadyDeployed(
                f"{name!r} was upgraded to another {existing.code.name} at the same time: look "
                "at its present code, and upgrade it again if that is still right"
            )
        # `migrate` could modify the class undetected, so give it a private copy.
        load = DeployedClass if successor.migrate else self._classes.load
        code = load(successor.fingerprint, successor.packed, guarded=True)
        upgraded, reply = existing.upgraded(code, successor, context)
        if upgraded is not None:
            if context.level >= Feature.UPGRADE_HISTORY:
                upgraded.upgrades = existing.upgrades.with_class(fingerprint, successor.fingerprint)
            if context.level >= Feature.FUNCTION_TEXT and fingerprint != successor.fingerprint:
                old, new = text_digest(existing.code.packed), text_digest(successor.packed)
                upgraded.upgrades = upgraded.upgrades.with_class(old, new)
            self._retire(name)
            self._add(name, DEPLOYED, upgraded)
        return reply

    def _note_migration(self, name: str, record: MigrationRecord) -> None:
        deployed = self._existing_deployed(name)
        deployed.upgrades = deployed.upgrades.with_migration(record)

    def _existing_deployed(self, name: str) -> DeployedObject:
        """Return the named deployed object. Raises `UnknownObject` or `WrongKind`."""
        if self._kinds.get(name, DEPLOYED) != DEPLOYED:
            raise WrongKind(f"{name!r} is a {self._kinds[name]}, not an object of a class")
        return self.deployed(name)

    def discard(self) -> None:
        """Remove all objects."""
        for name in list(self._kinds):
            self._retire(name)

    def _retire(self, name: str) -> None:
        if name not in self._kinds:
            raise unknown_object(name)
        del self._kinds[name]
        self._note_change(name)
        machine = self._machines.pop(name, None)
        if isinstance(machine, Standard):
            machine.discard()
        self._deployed.pop(name, None)
        self.without_class.pop(name, None)
        self._rate_limiters.pop(name, None)
        self.messages.stores.pop(name, None)
        self._alarms.due.pop(name, None)
        self._always_notified.pop(name, None)
        if self._listens(name):
            del self._listeners[bisect_left(self._listeners, name)]

    def _query_registry(self, method: str, arguments: tuple[Any, ...]) -> Any:
        if kind_in_name(method) == "messages":
            return self.messages.waiting.query(method, arguments)
        match method, arguments:
            case "actors", ():
                return {
                    name: store.summary() for name, store in sorted(self.messages.stores.items())
                }
            case "objects", ():
                return [
                    (name, kind, self._deployed[name].code.name if kind == DEPLOYED else "")
                    for name, kind in self.kinds().items()
                ]
            case "describe", (str(name),):
                if name not in self._kinds:
                    raise unknown_object(name)
                deployed = self._deployed.get(name)
                description = {} if deployed is None else deployed.describe()
                return {"kind": self._kinds[name], **description}
            case "compare", (str(name), str(fingerprint), bytes(packed)):
                existing = self._existing_deployed(name)
                from paxos_ray.machines.classes.upgrade import compare, text_digest

                comparison = compare(existing.code, existing.catalogue, fingerprint, packed)
                former = existing.upgrades.former
                is_former = comparison == "different" and former and text_digest(packed) in former
                return "former" if is_former else comparison
            case "upgrades", (str(name),):
                existing = self._existing_deployed(name)
                if name in self.without_class:  # any code for this Python will do
                    return existing.upgrades._replace(former=()).plain()
                return existing.upgrades.plain()
            case "shapes", (str(name),):
                code = self.deployed(name).code
                return code.name, {**dict.fromkeys(code.methods), **shapes_of(code.functions)}
            case (("objects" | "describe" | "compare" | "shapes"), _):
                raise InvalidArguments(f"the registry's {method} takes other arguments")
        raise UnknownMethod(f"the registry has no method {method!r} that reads it")

    def deployed(self, name: str) -> DeployedObject:
        """Return the named deployed object, or raise `UnknownObject`."""
        deployed = self._deployed.get(name)
        if deployed is None:
            raise unknown_object(name)
        return deployed

    def find_deployed(self, name: str) -> DeployedObject | None:
        """Return the named deployed object, or None."""
        return self._deployed.get(name)

    def names(self) -> dict[str, None]:
        """Return the names of all objects, in no particular order."""
        return dict.fromkeys(self._kinds)

    def standard(self, name: str) -> Machine | None:
        """Return the named standard object, or None."""
        return self._machines.get(name)

    def kinds(self) -> dict[str, str]:
        """Return each object's kind, sorted by object name."""
        return dict(sorted(self._kinds.items()))

    def _add(self, name: str, kind: str, machine: Any) -> None:
        self._kinds[name] = kind
        self._note_change(name)
        if kind == DEPLOYED:
            from paxos_ray.machines.classes.missing_class import ObjectWithoutClass

            machine.failures = self.failures
            self.messages.sent.extend(machine.sent)  # sent by its constructor
            machine.sent = self.messages.sent
            self._deployed[name] = machine
            if isinstance(machine, ObjectWithoutClass):
                self.without_class[name] = machine
        else:
            self._machines[name] = machine
            if kind == "rate_limiter":
                self._rate_limiters[name] = machine
        self.messages.note_created(name, machine)
        if _has_hook(machine, "session_ended"):
            insort(self._listeners, name)
            owned = getattr(machine, "owned", None)
            if owned is None:
                self._always_notified[name] = None
            else:
                owned.tell(self._owners, name)
        if _has_hook(machine, "due") or getattr(machine, "timers", None):
            self._set_alarm(name)

    def _has_code(self, name: str) -> bool:
        """Return whether an object is a user object or an actor store."""
        return name in self._deployed or name in self.messages.stores

    def _machine(self, name: str) -> Any:
        return self._deployed.get(name) or self._machines[name]

    @property
    def uses_clock(self) -> bool:
        """Whether any user object, actor store or rate limiter exists."""
        return bool(self._deployed or self.messages.stores or self._rate_limiters)

    @property
    def has_session_listeners(self) -> bool:
        """Whether any object has to be notified that a session has ended."""
        return bool(self._listeners)

    def _listens(self, name: str) -> bool:
        index = bisect_left(self._listeners, name)
        return self._listeners[index : index + 1] == [name]

    def session_ended(self, session: Position, contexts: HookContexts) -> None:
        """Notify objects, in name order, that a session has ended.

        Objects in which the session owns nothing are skipped at no cost, but still consume context
        indices. Since `Feature.PAGED_STATE`, work that does not fit in one entry is deferred to
        later entries.
        """
        names = self._owners.pop(session, None)
        passed = 0
        if names or self._always_notified:
            for name in sorted({**self._always_notified, **(names or {})}):
                if not self._listens(name):
                    continue  # it was removed
                index = bisect_left(self._listeners, name)
                contexts.skip(index - passed)
                passed = index + 1
                owned = getattr(self._machine(name), "owned", None)
                # A replica restored in the meantime does not know that the session ever owned
                # anything here.
                if (
                    contexts.level >= Feature.NOTIFY_OWNERS_ONLY
                    and owned is not None
                    and session not in owned
                ):
                    owned.forget(session)
                    contexts.skip(1)
                elif self._pending_ends or contexts.is_exhausted:
                    self._pending_ends.append((session, name))
                    contexts.skip(1)
                else:
                    self._notify_of_end(session, name, contexts)
        contexts.skip(len(self._listeners) - passed)

    def _notify_of_end(self, session: Position, name: str, contexts: HookContexts) -> None:
        if self._machine(name).session_ended(session, contexts.context(name)):
            self._pending_ends.append((session, name))  # the object has more to release
            contexts.work_done += MAX_ENDED_PER_ENTRY
        self._set_alarm_of(name)

    def governed(self, change: Change, contexts: HookContexts) -> None:
        """Notify objects, in name order, of a new government."""
        for name in sorted(self._deployed):
            deployed = self._deployed[name]
            if "governed" in deployed.hooks:
                for hook, args in change.news():
                    deployed.governed(hook, args, contexts.context(name))
                self._set_alarm_of(name)

    @property
    def has_alarms(self) -> bool:
        """Whether anything may become due."""
        return bool(self._alarms or self._pending_ends)

    def due(self) -> int | None:
        """Return the earliest stamp at which work is due, or None."""
        if self._pending_ends or self.keys.retired.next_keys:
            return 0
        alarm = self._alarms.next()
        if deadlines := self.messages.uploads.deadlines:
            expiry = min(deadlines.values())
            alarm = expiry if alarm is None else min(alarm, expiry)
        message = None if self.messages.is_held else self.messages.waiting.due()
        return alarm if message is None else message if alarm is None else min(alarm, message)

    def tick(self, stamp: int, contexts: HookContexts) -> None:
        """Fire all timers and alarms due at `stamp`, ordered by due time and then by name."""
        while self._pending_ends and not contexts.is_exhausted:
            session, name = self._pending_ends.popleft()
            if self._listens(name):
                self._notify_of_end(session, name, contexts)
        ticks: dict[str, int] = {}
        late: list[tuple[int, str]] = []
        while (due := self._alarms.next()) is not None and due <= stamp:
            name = self._alarms.pop()
            ticks[name] = ticks.get(name, 0) + 1
            if ticks[name] > (
                MAX_TICKS if contexts.level < Feature.PAGED_STATE or name in self._deployed else 1
            ):
                late.append((due, name))
                continue
            self._machine(name).tick(self._with_full(contexts.context(name)))
            self._note_change(name)
            self._set_alarm(name)
        for due, name in late:
            self._alarms.set(name, due)

    def _note_change(self, name: str) -> None:
        self.change_count += 1
        if self.changed is not None:
            self.changed[name] = None

    def _set_alarm_of(self, name: str) -> None:
        """Record that an object may have changed, and update its alarm."""
        self._note_change(name)
        if name in self._alarms.due or (name in self._deployed and self._deployed[name].timers):
            self._set_alarm(name)

    def _set_alarm(self, name: str) -> None:
        # Like sessions, the leases and delays of standard objects follow log time even on a held
        # island.
        is_held = self.messages.is_held and self._has_code(name)
        self._alarms.set(name, None if is_held else self._machine(name).due())

    def snapshot(self) -> dict[str, dict[str, Any]]:
        """Return each object's state as plain values: `{kind: {name: state}}`."""
        objects: dict[str, dict[str, Any]] = {}
        for name, kind in self._kinds.items():
            state = self._machine(name).snapshot()
            if kind == DEPLOYED and self._alarms.due.get(name) is not None:
                state.setdefault("due", self._alarms.due[name])
            if kind == DEPLOYED and any(upgrades := self._deployed[name].upgrades):
                state["upgrades"] = upgrades.plain()
            objects.setdefault(kind, {})[name] = state
        if self._pending_ends:
            objects[PENDING_ENDS] = {
                "": [(tuple(session), name) for session, name in self._pending_ends]
            }
        return objects

    def restore(self, snapshot: Any) -> None:
        """Load a snapshot into a new `ObjectRegistry`.

        Raises `InvalidSnapshot`. A malformed snapshot can also cause other errors.
        """
        for kind, states in snapshot.items():
            for name, state in states.items():
                if kind == PENDING_ENDS:
                    self._pending_ends.extend(
                        (Position(*session_of(session)), target) for session, target in state
                    )
                    continue
                if kind == DEPLOYED:
                    from paxos_ray.machines.classes.missing_class import restored
                    from paxos_ray.machines.classes.upgrade_history import UpgradeHistory

                    deployed = restored(name, state, self._classes, self.services)
                    deployed.upgrades = UpgradeHistory.parse(state.get("upgrades", ((), ())))
                    self._add(name, kind, deployed)
                    continue
                try:
                    machine = self._new(name, kind)
                except InvalidArguments:
                    raise InvalidSnapshot(f"there is no kind {kind!r}") from None
                machine.restore(state)
                self._add(name, kind, machine)

    def deterministic_part(self, name: str) -> Any:
        """Return the part of an object's state that matches on all citizens, as plain values."""
        deployed = self._deployed.get(name)
        return deployed.digest() if deployed is not None else self._machines[name].snapshot()

    def has_code_due(self, stamp: int) -> bool:
        """Return whether a deployed object has a timer, a `tick` or a message due at `stamp`."""
        if self.messages.is_held or not self._deployed:  # for releasing, see `sends_to_code`
            return False
        dues = [self._alarms.due.get(name) for name in self._deployed]
        dues += [deployed.was_due for deployed in self.without_class.values()]
        return any(due is not None and due <= stamp for due in dues) or any(
            name in self._deployed for name in self.messages.waiting.targets_by(stamp)
        )

    def timers(self) -> dict[str, Any]:
        """Return the deterministic timer fields of every object that has timers."""
        timed = sorted(name for name, deployed in self._deployed.items() if deployed.timers)
        return {name: self._deployed[name].timers.deterministic_part() for name in timed}


def _new_machine(kind: str, level: int = LEVEL, place: TablePlace | None = None) -> Machine:
    """See `kinds.new`. With `place`, an actor store keeps its large tables in a state file."""
    if kind == ActorStore.kind and level >= ActorStore.since:
        return ActorStore(place)
    from paxos_ray.machines.replica import kinds

    return kinds.new(kind, level)


def _has_hook(machine: Any, hook: str) -> bool:
    hooks = getattr(machine, "hooks", None)
    return hook in hooks if hooks is not None else hasattr(machine, hook)


def _wrong_kind(name: str, present: str, wanted: str | None) -> WrongKind:
    is_a = "an object of a class" if present == DEPLOYED else f"a {present}"
    return WrongKind(f"{name!r} is {is_a}, not a {wanted}")
