"""All objects of a replica, by name: their registry, calls, hooks and alarms."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.missing_class import ObjectWithoutClass, restored
from paxos_ray.machines.classes.recorded_failures import Failures
from paxos_ray.machines.classes.upgrade import (
    UPGRADES,
    Successor,
    compare,
    moved_classes,
    other_code,
)
from paxos_ray.machines.context import Context, Reading
from paxos_ray.machines.errors import (
    AlreadyDeployed,
    InvalidArguments,
    InvalidSnapshot,
    UnknownMethod,
    WrongKind,
    describe,
    unknown_object,
)
from paxos_ray.machines.machine import Change, Machine
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.pickling.changed_classes import BY_NAME
from paxos_ray.machines.replica.hook_contexts import HookContexts
from paxos_ray.machines.replica.idempotency import IDEMPOTENCY_KEYS, KEYED, IdempotencyKeys
from paxos_ray.machines.replica.scheduling import Alarms
from paxos_ray.machines.replies import ERROR, OK, Reply
from paxos_ray.machines.standard.base import (
    MAX_ENDED_PER_ENTRY,
    REGISTRY,
    Owners,
    Standard,
    kind_in_name,
    runs_code,
    session_of,
)
from paxos_ray.machines.standard.kinds import KINDS, new
from paxos_ray.machines.values.paged_snapshot import PAGED

DEPLOYED = "object"
"""The kind of objects that users have deployed."""

RETIRED = ("retired",)
"""The event, without a key, of an object that was removed."""

TICKS = 1_000
"""How often an object is ticked before one entry at most. If more is due, it waits for the next."""

OWNERS_ONLY = 5
"""From this feature level on (see `level`), objects in which nothing belongs to a session any more
are not told of its end."""

ENDING = ""
"""Takes the place of a kind in a snapshot, for the ends of sessions that some objects are still to
be told of. Only from the feature level `PAGED` on."""


class ObjectRegistry:
    """All objects by name, and what each of them has to be told."""

    __slots__ = (
        *("_alarms", "_curious", "_ending", "_hosted", "_kinds"),
        *("_listeners", "_machines", "_owners", "failures", "keys", "on_stale"),
    )

    def __init__(self) -> None:
        self._machines: dict[str, Machine] = {}
        self._hosted: dict[str, DeployedObject] = {}
        self._kinds: dict[str, str] = {}
        self._listeners: list[str] = []  # names of objects with `session_ended`, sorted
        self._owners: Owners = {}
        self._curious: dict[str, None] = {}  # listeners that want to hear of every session
        # objects still to be told that a session has ended
        self._ending: deque[tuple[Position, str]] = deque()
        self._alarms = Alarms()
        self.failures = Failures()
        self.keys = IdempotencyKeys()
        self.on_stale: Callable[[DeployedObject], None] | None = None
        """See `DeployedObject.on_stale`."""

    def perform(self, operations: Sequence[Operation], context: Context, to: list[Reply]) -> None:
        """Apply operations, and append the replies to `to`. The context counts them."""
        machines = self._machines
        reply = tuple.__new__  # this is the hot loop, and `Reply(…)` takes twice as long
        for name, method, arguments in operations:
            machine = machines.get(name)
            if machine is None:
                to.append(self._uncommon(name, method, arguments, context))
                continue
            try:
                value = machine.apply(method, arguments, context)
            except (MemoryError, RecursionError):
                # this process alone has run out, so it must stop rather than reply otherwise than
                # the others
                raise
            except Exception as error:  # noqa: BLE001 - it is the reply, whatever it is
                if method == KEYED and context.level >= IDEMPOTENCY_KEYS:
                    # No machine has this method. Checking here costs other calls no time.
                    to.append(self._uncommon(name, method, arguments, context))
                    continue
                context.withdraw()
                to.append(Reply(ERROR, describe(self._precise(error, name, method))))
            else:
                to.append(reply(Reply, (OK, value)))
        if self._alarms.due:
            for name in dict.fromkeys(name for name, _, _ in operations):
                self._set_alarm_of(name)

    def _uncommon(
        self, name: str, method: str, arguments: tuple[Any, ...], context: Context
    ) -> Reply:
        if method == KEYED and context.level >= IDEMPOTENCY_KEYS:
            apply = partial(self._apply_keyed, context)
            return self.keys.call((name, method, arguments), context.stamp, apply)
        hosted = self._hosted.get(name)
        if hosted is not None and kind_in_name(method) is None:
            reply = hosted.apply(method, arguments, context)
            if hosted.timers:
                self._alarms.due.setdefault(name, None)  # so that `perform` sets its alarm
            return reply
        call = partial(self._apply_to_registry_or_new, name, method, arguments, context)
        if name == REGISTRY and runs_code((name, method, arguments)):
            deployed = arguments[0] if arguments and type(arguments[0]) is str else ""
            return self.failures.run((context.index, deployed, method), call)
        return call()

    def _apply_keyed(self, context: Context, operation: Operation) -> Reply:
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
            if name in self._hosted:
                raise _wrong_kind(name, DEPLOYED, kind)
            if name == REGISTRY:
                return self._register(method, arguments, context)
            if runs_code((name, method, arguments)):
                raise unknown_object(name)
            kind = "counter" if kind is None else kind
            machine = new(kind, context.level)
            value = machine.apply(method, arguments, context)
        except (MemoryError, RecursionError):
            raise
        except Exception as error:  # noqa: BLE001 - it is the reply, whatever it is
            context.withdraw()
            return Reply(ERROR, describe(error))
        self._add(name, kind, machine)  # not if the call raised
        return Reply(OK, value)

    def query(self, name: str, method: str, arguments: tuple[Any, ...]) -> Any:
        """Ask a standard object or the registry. Raises `UnknownObject`, and whatever the object
        raises. If there is no such object, but the method's name contains its kind, a new object of
        that kind answers."""
        if name == REGISTRY:
            return self._look_up(method, arguments)
        machine = self._machines.get(name)
        if machine is None:
            kind = kind_in_name(method)
            if kind is None:
                raise unknown_object(name)
            return new(kind).query(method, arguments)
        try:
            return machine.query(method, arguments)
        except UnknownMethod as error:
            raise self._precise(error, name, method) from None

    def ask(self, name: str, method: str, arguments: tuple[Any, ...], reading: Reading) -> Reply:
        """Ask any object. An error is returned as the reply."""
        hosted = self._hosted.get(name)
        try:
            if hosted is not None:
                kind = kind_in_name(method)
                if kind is not None:
                    raise _wrong_kind(name, DEPLOYED, kind)
                return hosted.ask(method, arguments, reading)
            return Reply(OK, self.query(name, method, arguments))
        except Exception as error:  # noqa: BLE001 - queries change nothing, whatever they raise
            return Reply(ERROR, describe(error))

    def _precise(self, error: Exception, name: str, method: str) -> Exception:
        """The same error; or `WrongKind`, if the object's kind is not the one in the method's
        name."""
        kind, present = kind_in_name(method), self._kinds[name]
        if kind is None or kind == present or not isinstance(error, UnknownMethod):
            return error
        return _wrong_kind(name, present, kind)

    def _register(self, method: str, arguments: tuple[Any, ...], context: Context) -> Reply:
        match method, arguments:
            case "create", (str(name), str(kind)) if name:
                return Reply(OK, self._create(name, kind, context.level))
            case "deploy", (str(name), str(fingerprint), bytes(packed), bytes(given)) if name:
                return self._deploy(name, fingerprint, packed, given, context)
            case "upgrade", (str(name), str(present), *given) if context.level >= UPGRADES:
                return self._upgrade(name, present, Successor.checked(tuple(given)), context)
            case "retire", (str(name),):
                self._retire(name)
                self.keys.retire(name)
                with context.about(name):
                    context.publish(RETIRED)
                return Reply(OK, None)
            case (("create" | "deploy" | "retire"), _):
                raise InvalidArguments(f"the registry's {method} takes other arguments")
        raise UnknownMethod(f"the registry has no method {method!r} that changes it")

    def _create(self, name: str, kind: str, level: int) -> bool:
        present = self._kinds.get(name)
        if present is not None and present != kind:
            raise _wrong_kind(name, present, kind)
        machine = new(kind, level)
        if present is None:
            self._add(name, kind, machine)
        return present is None

    def _deploy(
        self, name: str, fingerprint: str, packed: bytes, given: bytes, context: Context
    ) -> Reply:
        if name in self._kinds:
            there = self._of_a_class(name)
            if isinstance(there, ObjectWithoutClass):
                raise there.needs_class()
            if there.blueprint.fingerprint == fingerprint:
                return Reply(OK, False)
            raise other_code(name, there.blueprint, packed)
        blueprint = DeployedClass(fingerprint, packed)
        blueprint.check_size("__init__", len(given))
        hosted, reply = DeployedObject.deploy(name, blueprint, given, context)
        if hosted is not None:
            self._add(name, DEPLOYED, hosted)
        return reply

    def _upgrade(self, name: str, present: str, successor: Successor, context: Context) -> Reply:
        """Give the object another class, if it still has the one with the fingerprint `present`.
        The reply's value is False if it has the new one already."""
        there = self._of_a_class(name)
        fingerprint = there.blueprint.fingerprint
        if fingerprint == successor.fingerprint and not isinstance(there, ObjectWithoutClass):
            if context.level < BY_NAME or not moved_classes(there.blueprint, successor.packed):
                return Reply(OK, False)
            successor = successor._replace(migrate=b"")  # only the names of modules change
        elif fingerprint != present:
            raise AlreadyDeployed(
                f"{name!r} was upgraded to another {there.blueprint.name} at the same time: look "
                "at its present code, and upgrade it again if that is still right"
            )
        upgraded, reply = there.upgraded(successor, context)
        if upgraded is not None:
            self._retire(name)
            self._add(name, DEPLOYED, upgraded)
        return reply

    def _of_a_class(self, name: str) -> DeployedObject:
        """The deployed object of that name. Raises `UnknownObject`, `WrongKind`."""
        if self._kinds.get(name, DEPLOYED) != DEPLOYED:
            raise WrongKind(f"{name!r} is a {self._kinds[name]}, not an object of a class")
        return self.deployed(name)

    def _retire(self, name: str) -> None:
        if name not in self._kinds:
            raise unknown_object(name)
        del self._kinds[name]
        machine = self._machines.pop(name, None)
        if isinstance(machine, Standard):
            machine.discard()
        self._hosted.pop(name, None)
        self._alarms.due.pop(name, None)
        self._curious.pop(name, None)
        if self._listens(name):
            del self._listeners[bisect_left(self._listeners, name)]

    def _look_up(self, method: str, arguments: tuple[Any, ...]) -> Any:
        match method, arguments:
            case "objects", ():
                return [
                    (name, kind, self._hosted[name].blueprint.name if kind == DEPLOYED else "")
                    for name, kind in self.kinds().items()
                ]
            case "describe", (str(name),):
                if name not in self._kinds:
                    raise unknown_object(name)
                hosted = self._hosted.get(name)
                more = {} if hosted is None else hosted.blueprint.about
                return {"kind": self._kinds[name], **more}
            case "compare", (str(name), str(fingerprint), bytes(packed)):
                return compare(self._of_a_class(name).blueprint, fingerprint, packed)
            case (("objects" | "describe" | "compare"), _):
                raise InvalidArguments(f"the registry's {method} takes other arguments")
        raise UnknownMethod(f"the registry has no method {method!r} that reads it")

    def deployed(self, name: str) -> DeployedObject:
        """The deployed object of that name. Raises `UnknownObject`."""
        hosted = self._hosted.get(name)
        if hosted is None:
            raise unknown_object(name)
        return hosted

    def standard(self, name: str) -> Machine | None:
        """The standard object of that name, or None."""
        return self._machines.get(name)

    def kinds(self) -> dict[str, str]:
        """The kind of each object, sorted by name."""
        return dict(sorted(self._kinds.items()))

    def _add(self, name: str, kind: str, machine: Machine | DeployedObject) -> None:
        self._kinds[name] = kind
        if isinstance(machine, DeployedObject):
            machine.on_stale, machine.failures = self.on_stale, self.failures
            self._hosted[name] = machine
        else:
            self._machines[name] = machine
        if _has(machine, "session_ended"):
            insort(self._listeners, name)
            owned = getattr(machine, "owned", None)
            if owned is None:
                self._curious[name] = None
            else:
                owned.tell(self._owners, name)
        if _has(machine, "due") or getattr(machine, "timers", None):
            self._set_alarm(name)

    def _machine(self, name: str) -> Any:
        return self._hosted.get(name) or self._machines[name]

    @property
    def has_deployed(self) -> bool:
        """Whether any object is of a user's class."""
        return bool(self._hosted)

    @property
    def mind_sessions(self) -> bool:
        """Whether any object has to be told that a session has ended."""
        return bool(self._listeners)

    def _listens(self, name: str) -> bool:
        at = bisect_left(self._listeners, name)
        return self._listeners[at : at + 1] == [name]

    def session_ended(self, session: Position, telling: HookContexts) -> None:
        """Tell the objects that a session has ended, in the order of their names.

        Objects in which nothing belongs to the session are skipped at no cost, but still count for
        the indices of contexts. If there is very much to end, the rest waits for the next entries,
        from the feature level `PAGED` on.
        """
        names = self._owners.pop(session, None)
        passed = 0
        if names or self._curious:
            for name in sorted({**self._curious, **(names or {})}):
                if not self._listens(name):
                    continue  # it was removed
                at = bisect_left(self._listeners, name)
                telling.skip(at - passed)
                passed = at + 1
                owned = getattr(self._machine(name), "owned", None)
                # Replicas that were restored since do not know that anything belonged to it.
                if telling.level >= OWNERS_ONLY and owned is not None and session not in owned:
                    owned.forget(session)
                    telling.skip(1)
                elif self._ending or telling.is_long:
                    self._ending.append((session, name))
                    telling.skip(1)
                else:
                    self._end(session, name, telling)
        telling.skip(len(self._listeners) - passed)

    def _end(self, session: Position, name: str, telling: HookContexts) -> None:
        if self._machine(name).session_ended(session, telling.context(name)):
            self._ending.append((session, name))  # the object has more to end
            telling.told += MAX_ENDED_PER_ENTRY
        self._set_alarm_of(name)

    def governed(self, change: Change, telling: HookContexts) -> None:
        """Tell the objects of a new government, in the order of their names."""
        for name in sorted(self._hosted):
            hosted = self._hosted[name]
            if "governed" in hosted.hooks:
                for news, told in change.news():
                    hosted.governed(news, told, telling.context(name))
                self._set_alarm_of(name)

    @property
    def alarmed(self) -> bool:
        """Whether anything may become due."""
        return bool(self._alarms or self._ending)

    def due(self) -> int | None:
        """The least stamp at which there is something to do, or None."""
        return 0 if self._ending else self._alarms.next()

    def tick(self, stamp: int, telling: HookContexts) -> None:
        """Do all that is due at `stamp`: the earliest first, then by name."""
        while self._ending and not telling.is_long:
            session, name = self._ending.popleft()
            if self._listens(name):
                self._end(session, name, telling)
        ticked: dict[str, int] = {}
        late: list[tuple[int, str]] = []
        while (due := self._alarms.next()) is not None and due <= stamp:
            name = self._alarms.pop()
            ticked[name] = ticked.get(name, 0) + 1
            if ticked[name] > (TICKS if telling.level < PAGED or name in self._hosted else 1):
                late.append((due, name))
                continue
            self._machine(name).tick(telling.context(name))
            self._set_alarm(name)
        for due, name in late:
            self._alarms.set(name, due)

    def _set_alarm_of(self, name: str) -> None:
        if name in self._alarms.due or (name in self._hosted and self._hosted[name].timers):
            self._set_alarm(name)

    def _set_alarm(self, name: str) -> None:
        self._alarms.set(name, self._machine(name).due())

    def snapshot(self) -> dict[str, dict[str, Any]]:
        """The state of each object, in plain values: `{kind: {name: state}}`."""
        objects: dict[str, dict[str, Any]] = {}
        for name, kind in self._kinds.items():
            state = self._machine(name).snapshot()
            if kind == DEPLOYED and self._alarms.due.get(name) is not None:
                state.setdefault("due", self._alarms.due[name])
            objects.setdefault(kind, {})[name] = state
        if self._ending:
            objects[ENDING] = {"": [(tuple(session), name) for session, name in self._ending]}
        return objects

    def restore(self, snapshot: Any) -> None:
        """Fill a new `ObjectRegistry` from a snapshot. Raises `InvalidSnapshot`, and other errors
        for a malformed one."""
        for kind, states in snapshot.items():
            for name, state in states.items():
                if kind == ENDING:
                    self._ending.extend((Position(*session_of(each)), to) for each, to in state)
                    continue
                if kind == DEPLOYED:
                    self._add(name, kind, restored(name, state))
                    continue
                if kind not in KINDS:
                    raise InvalidSnapshot(f"there is no kind {kind!r}")
                machine = KINDS[kind]()
                machine.restore(state)
                self._add(name, kind, machine)

    def likeness(self, name: str) -> Any:
        """The part of an object's state that is the same on every citizen, in plain values."""
        hosted = self._hosted.get(name)
        return hosted.likeness() if hosted is not None else self._machines[name].snapshot()

    def missed_by(self, stamp: int) -> bool:
        """Whether a timer or a `tick` was due at this stamp, of an object whose code cannot run
        here."""
        waiting = [each for each in self._hosted.values() if isinstance(each, ObjectWithoutClass)]
        return any(each.was_due is not None and each.was_due <= stamp for each in waiting)

    def timers(self) -> dict[str, Any]:
        """The timers of all objects that have any, as far as they are the same on every citizen."""
        timed = sorted(name for name, hosted in self._hosted.items() if hosted.timers)
        return {name: self._hosted[name].timers.likeness() for name in timed}

    def set_on_stale(self, on_stale: Callable[[DeployedObject], None]) -> None:
        """From now on call `on_stale` instead of making new checkpoints within calls."""
        self.on_stale = on_stale
        for hosted in self._hosted.values():
            hosted.on_stale = on_stale


def _has(machine: Any, hook: str) -> bool:
    hooks = getattr(machine, "hooks", None)
    return hook in hooks if hooks is not None else hasattr(machine, hook)


def _wrong_kind(name: str, present: str, wanted: str | None) -> WrongKind:
    is_a = "an object of a class" if present == DEPLOYED else f"a {present}"
    return WrongKind(f"{name!r} is {is_a}, not a {wanted}")
