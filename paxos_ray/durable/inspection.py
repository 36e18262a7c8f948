"""Reads what the island stores of one durable actor, without loading or running any user's code."""

from __future__ import annotations

import copyreg
import pickle
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import zip_longest
from reprlib import recursive_repr
from typing import Any, ClassVar, Self
from zoneinfo import ZoneInfo

from paxos_ray.durable.activity import RunningTurn
from paxos_ray.durable.data.cron import Cron
from paxos_ray.durable.data.deployment_fields import HiddenFields, Layouts, layouts_of
from paxos_ray.durable.data.later_fields import gains_fields
from paxos_ray.durable.previews.shapes import frame_shape, is_frame
from paxos_ray.durable.previews.summaries import summary_of
from paxos_ray.machines.actors.schema.answers import Inspection, ListedMessage, ListedTimer
from paxos_ray.machines.actors.schema.cron_rows import unpack_times
from paxos_ray.machines.actors.schema.keys import ActorKey, decode_key
from paxos_ray.machines.pickling.by_value import Key
from paxos_ray.machines.pickling.hidden_fields import hidden_fields_in
from paxos_ray.machines.pickling.layouts import Layout
from paxos_ray.machines.values.scalar_types import ATOMS

_LOADED = {
    "builtins": "bool bytearray bytes complex dict float frozenset int list range set str tuple",
    "collections": "Counter OrderedDict defaultdict deque",
    "datetime": "date datetime time timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "uuid": "UUID",
    "zoneinfo": "ZoneInfo",
    "numpy": "_frombuffer _reconstruct dtype ndarray scalar",
}
"""The names that are really loaded, by their package."""


class StoredObject:
    """Stands for an instance in a stored state whose class was not loaded, and prints like
    `Line(article='rope', count=2)`. A frame or a series of pandas has only the field `shape`.
    Likewise, values of torch, arrow and polars have their `shape`, or the `value` of their only
    item, in place of their data.

    The secrets of pydantic, and fields with `repr=False`, have `<hidden>` as their value."""

    class_name: str
    fields: dict[str, Any]
    """The instance's attributes by name."""
    values: list[Any]
    """All that is stored without a name, such as the items of a subclass of `list`."""

    @recursive_repr()
    def __repr__(self) -> str:
        named = (f"{name}={value!r}" for name, value in self.fields.items())
        return f"{self.class_name}({', '.join([*map(repr, self.values), *named])})"


@dataclass(frozen=True, slots=True)
class StoredCollection:
    """Stands for a `DurableList` or a `DurableDict` in a stored state: its `kind` is `"list"` or
    `"dict"`. It has `length` items, which `Actors.inspect_items` reads, and which take about
    `size_bytes` in each citizen. `number` and `first` say where they are stored."""

    kind: str
    number: int
    first: int
    length: int
    size_bytes: int = 0

    def __repr__(self) -> str:
        items = f"{self.length:,} {'item' if self.length == 1 else 'items'}"
        return f"<Durable{self.kind.title()} of {items}, {self.size_bytes:,} bytes>"


@gains_fields
@dataclass(frozen=True, slots=True)
class ActorTimer:
    """A timer or a delayed message. `name` is None if it has none. `due` is when it next calls
    `method`, or None if the island does not know the time yet. `every` is its period, if any.

    A schedule has its `cron` expression and its `zone` instead. While its last message waits, it is
    still `due` at the time of that message. `catch_up` is the option of `cron`, and `skipped` holds
    the latest 20 times that did not run, in UTC and oldest first."""

    name: str | None
    method: str
    due: datetime | None
    every: timedelta | None
    cron: str | None = None
    zone: str | None = None
    catch_up: int | None = None
    skipped: tuple[datetime, ...] = ()


@dataclass(frozen=True, slots=True)
class WaitingMessage:
    """A message that its actor has yet to handle, and how many `attempts` at it have failed. While
    it waits for its `next_attempt`, it has the last `error`. `drop_waiting` takes its `id`.

    If a program sends a message or starts a run while its earlier calls to that actor are
    unanswered, it waits 50 ms for them. It then stores each of these calls, and their end, as a
    message with the `method` `<barrier>`. Do not drop those, or later messages can overtake the
    calls. If the program was killed, or the island restored, the actor waits there until the
    program's session expires, by default after a minute.

    Calls are not stored if they would fill more than half of the group's room for messages, have
    large arguments, or lose their host just then. If they are then lost, the messages and starts
    behind them fail with an alarm, even those of other programs."""

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    attempts: int
    id: str = field(default="", compare=False)
    error: str | None = field(default=None, compare=False)
    next_attempt: datetime | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class ActorInspection:
    """What the island stores of one actor.

    - `attributes`: as of its last commit, before any migration that is still to run. Instances of
      other than the usual classes of Python and NumPy are `StoredObject`s, and all that is stored
      without a name is under `<values>`. None if no message has created the actor yet.
    - `state_bytes`: the size of its pickled state.
    - `host`: the id of the host that owns it; None if there is none now.
    - `timers`, `messages`: the first hundred of each.
    - `running`: the turn that it runs now; None also if its host does not answer within 2 s.
    - `run_id`: the run of a workflow that occupies it, if any.
    """

    key: ActorKey
    class_name: str
    attributes: dict[str, Any] | None
    state_bytes: int
    host: str | None
    timers: tuple[ActorTimer, ...]
    messages: tuple[WaitingMessage, ...]
    running: RunningTurn | None = None
    run_id: str | None = None

    @property
    def collections(self) -> dict[str, StoredCollection]:
        """The collections among the attributes, by name. One within another value has its path as
        its name, such as `rooms.lobby`."""
        found = {}
        seen = set()
        left = deque((str(name), value) for name, value in (self.attributes or {}).items())
        while left:
            path, value = left.popleft()
            if isinstance(value, StoredCollection):
                if path in found:  # two paths can read the same
                    path = f"{path}#{value.number}"
                found[path] = value
            elif id(value) not in seen:
                seen.add(id(value))
                for name, part in _parts(value):
                    if type(part) not in ATOMS:
                        left.append((f"{path}.{name}", part))
        return found


def _parts(value: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(value, StoredObject):
        return *value.fields.items(), *enumerate(value.values)
    if isinstance(value, dict):
        return value.items()
    return enumerate(value) if isinstance(value, list | tuple | deque) else ()


def inspection_of(
    key: ActorKey, found: Inspection, deployment: Layouts, running: RunningTurn | None = None
) -> ActorInspection:
    """The inspection, from the store's answer to `inspect`, and the `class` and `layouts` of its
    deployment."""
    state = found["state"]
    attributes = None
    if state is not None:
        actor = load_without_code(state, deployment, found["version"], found.get("collections"))
        attributes = _attributes_of(actor)
    timers = [
        _timer_of(ListedTimer._make(fields), cron, found)
        for fields, cron in zip_longest(found["timers"], found.get("crons", ()))
    ]
    messages = _messages_in(found, deployment)
    # A timer without a method ends the pause after a failure, and has the error as its name.
    pauses = [timer for timer in timers if not timer.method]
    if pauses and messages and messages[0].attempts:
        messages[0] = replace(messages[0], error=pauses[-1].name, next_attempt=pauses[-1].due)
    return ActorInspection(
        key=key,
        class_name=deployment["class"],
        attributes=attributes,
        state_bytes=len(state or b""),
        host=found["host"] or None,
        timers=tuple(timer for timer in timers if timer.method),
        messages=tuple(messages),
        running=running,
        run_id=found.get("run") or None,
    )


def _attributes_of(actor: Any) -> dict[str, Any]:
    if isinstance(actor, StoredObject):
        attributes = dict(actor.fields)
        if actor.values:
            attributes["<values>"] = actor.values
        return attributes
    if type(actor) is dict:
        return actor
    return {"<values>": [actor]}  # its class has a `__reduce__`


def _timer_of(timer: ListedTimer, cron: bytes | None, found: Inspection) -> ActorTimer:
    clock = found["clock"]
    due = None
    if timer.is_wall_time:
        due = time_of(timer.due_ms)
    elif clock is not None:
        due = time_of(timer.due_ms + clock)
    every = None if timer.every_ms is None else timedelta(milliseconds=timer.every_ms)
    if not cron:
        return ActorTimer(timer.name or None, timer.method, due, every)
    skipped = tuple(map(time_of, unpack_times(found.get("skipped", {}).get(timer.name, b""))))
    return ActorTimer(timer.name or None, timer.method, due, every, *Cron.unpack(cron), skipped)


def _messages_in(found: Inspection, deployment: Layouts) -> list[WaitingMessage]:
    messages = []
    for fields, id in zip(found["messages"], found["ids"], strict=True):
        method, attempts, payload = ListedMessage._make(fields)
        args, kwargs = load_without_code(payload, deployment)
        messages.append(WaitingMessage(method, args, kwargs, attempts, id))
    return messages


def load_without_code(
    packed: bytes,
    deployment: Layouts | None,
    version: int | None = None,
    sizes: Mapping[int, int] | None = None,
    code_of: Callable[[str], bytes] = lambda _: b"",
) -> Any:
    """The value of a pickle, with a `StoredObject` for each instance of a user's class. Their
    fields get the names that they had in this `version` of a deployment, by default its last.
    `sizes` are those of the collections. For an item, `code_of` reads its `stored_code`."""
    if deployment is None:
        return _Reader(packed, "", layouts={}, hidden={}, sizes={}, code_of=code_of).load()
    changes = layouts_of(deployment)
    *_, latest = (each for each in changes if not version or each.since <= version)
    hidden = latest.hidden()
    for key, names in changes[-1].hidden().items():  # new code also hides what was stored before
        hidden[key] = hidden.get(key, ()) + names
    name = deployment["class"]
    return _Reader(packed, name, latest.unpack(), hidden, sizes or {}, code_of).load()


def time_of(ms: int) -> datetime:
    """The time of this many milliseconds since 1970."""
    with suppress(OverflowError):
        return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=ms)
    return datetime.max.replace(tzinfo=UTC)


class _Name(type):
    """The type of the stand-ins for classes, functions and members of enums."""

    def __repr__(cls) -> str:
        return cls.__name__


class _StandIn(StoredObject, metaclass=_Name):
    """Records what a pickle does to make an instance. Each name in the pickle gets a subclass."""

    layout: ClassVar[Layout] = Layout("class")
    module: ClassVar[str] = ""
    hidden: ClassVar[tuple[str, ...] | None] = ()
    """The fields whose values are not shown; None for all."""

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Self:
        name = cls.__name__
        layout = cls.layout
        for member, value in layout.members:
            if args == (value,):
                return _attribute(cls, member)  # type: ignore[no-any-return]
        if name == "_make_function":  # of cloudpickle
            return _name("<function>")  # type: ignore[return-value]
        is_ours = cls.module.startswith("paxos_ray")
        is_handle = is_ours and args and repr(args[0]) == "home_client()"
        if is_handle:
            if name == "ActorHandle":
                _, group, key = args
                args = group, decode_key(key)
            else:  # any other handle is shown by the name of its object
                args = args[1:2]
        self = super().__new__(cls)
        self.class_name = name
        self.fields = kwargs
        self.values = []
        if args:
            self.__setstate__(args)
        self._hide()
        return self

    def __call__(self, /, *args: Any) -> Any:
        return _name(repr(self))(*args)

    def __reduce__(self) -> tuple[Any, ...]:
        """The class of a stand-in has no name by which another process could find it."""
        return StoredObject, (), vars(self)

    def __setstate__(self, state: Any) -> None:
        names = self.layout.fields
        is_sequence = type(state) in (tuple, list)
        if self.module.startswith("paxos_ray") and self.class_name in ("Credentials", "Authority"):
            return  # the key in a handle of another island; pickles have the released name
        if summary := summary_of(self.module, self.class_name, state if is_sequence else (state,)):
            self.class_name, self.fields = summary
        elif type(state) is dict and "_secret_value" in state:  # of pydantic, also in subclasses
            self.values = [_HIDDEN]
        elif is_frame(state):
            self.fields = {"shape": frame_shape(state)}
        elif type(state) is dict and "__pydantic_fields_set__" in state:
            for part in ("__dict__", "__pydantic_extra__", "__pydantic_private__"):
                self.fields.update(state.get(part) or {})
        elif type(state) is dict:
            self.fields.update(state)
        elif self.layout.form != "NamedTuple" and _is_state_with_slots(state):
            attributes, slots = state
            self.fields.update(attributes or {})
            self.fields.update(slots)
        elif is_sequence and len(state) == len(names):
            self.fields.update(zip(names, state, strict=True))
        else:
            self.values.extend(state if is_sequence else [state])
        # SQLAlchemy's bookkeeping has the row again, and would crowd out its columns.
        self.fields.pop("_sa_instance_state", None)
        self._hide()

    def _hide(self) -> None:
        """Any value without a name could be that of a hidden field. A collection stays, since its
        stand-in has none of its items."""
        if self.hidden == ():
            return
        self.values = [_HIDDEN for _ in self.values]
        for name, value in self.fields.items():
            is_hidden = self.hidden is None or name in self.hidden
            if is_hidden and not isinstance(value, StoredCollection):
                self.fields[name] = _HIDDEN

    def __setitem__(self, key: Any, value: Any) -> None:
        self.values.append((key, value))

    def extend(self, items: Iterable[Any]) -> None:
        """Pickle adds the items of a list with this."""
        self.values.extend(items)


def _name(name: str) -> _Name:
    return _Name(name, (_StandIn,), {})


_HIDDEN = _name("<hidden>")

copyreg.pickle(_Name, lambda cls: (_name, (cls.__name__,)))


def _is_state_with_slots(state: Any) -> bool:
    return type(state) is tuple and tuple(map(type, state)) in ((dict, dict), (type(None), dict))


def _attribute(owner: Any, name: str) -> Any:
    """In place of `getattr`, by which pickles refer to methods and members of enums."""
    if owner is ZoneInfo:
        return lambda key, _: ZoneInfo(key)
    return _name(f"{owner!r}.{name}")


def _datetime(*args: Any) -> Any:
    """In place of `datetime`, which refuses a stand-in as its time zone."""
    zone = args[-1]
    if isinstance(zone, StoredObject):
        stand_in = _name("datetime")
        return stand_in(datetime(*args[:-1]).isoformat(), zone)
    return datetime(*args)


class _Reader(pickle.Unpickler):
    def __init__(
        self,
        packed: bytes,
        class_name: str,
        layouts: Mapping[Key, Layout],
        hidden: HiddenFields,
        sizes: Mapping[int, int],
        code_of: Callable[[str], bytes],
    ) -> None:
        super().__init__(BytesIO(packed))
        self._class_name = class_name
        self._layouts = layouts
        self._hidden = hidden
        self._sizes = sizes
        self._code_of = code_of

    def find_class(self, module: str, name: str) -> Any:
        package = module.partition(".")[0]
        match package, name:
            case "paxos_ray", "resolve":
                return self._stand_in
            case "paxos_ray", "stored_collection":
                return self._collection
            case "paxos_ray", "stored_code":
                return self._code_of
            case "builtins", "getattr":
                return _attribute
            case "datetime", "datetime":
                return _datetime
            case "copyreg", "_reconstructor":
                return lambda cls, _, value: cls(value)
        if name in _LOADED.get(package, "").split():
            with suppress(ImportError):
                return super().find_class(module, name)
        return self._stand_in(module, name)

    def _collection(self, kind: str, number: int, first: int, length: int) -> StoredCollection:
        return StoredCollection(kind, number, first, length, self._sizes.get(number, 0))

    def _stand_in(self, module: str, name: str, code: bytes = b"") -> type:
        layout = self._layouts.get((module, name), Layout("class"))
        try:
            hidden = self._hidden.get((module, name), ()) + (hidden_fields_in(code) if code else ())
        except Exception:  # noqa: BLE001 - unpickling can raise anything
            hidden = None
        attributes = {"layout": layout, "module": module, "hidden": hidden}
        return _Name(name or self._class_name, (_StandIn,), attributes)
