"""Reads a durable actor's stored data without loading or running any user code."""

import copyreg
import pickle
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from io import BytesIO
from itertools import zip_longest
from reprlib import recursive_repr
from typing import Any, ClassVar, Self
from zoneinfo import ZoneInfo

from paxos_ray.durable.activity import RunningTurn
from paxos_ray.durable.data.buffer_index import split_index
from paxos_ray.durable.data.cron import Cron
from paxos_ray.durable.data.deployment_fields import HiddenFields, Layouts, layouts_of
from paxos_ray.durable.data.later_fields import gains_fields
from paxos_ray.machines.actors.schema.answers import Inspection, ListedMessage, ListedTimer
from paxos_ray.machines.actors.schema.cron_rows import unpack_times
from paxos_ray.machines.actors.schema.keys import ActorKey, decode_key
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.layouts import Layout, hidden_fields_in
from paxos_ray.machines.values.scalar_types import ATOMS

_IMPORTABLE_NAMES = {
    "builtins": "bool bytearray bytes complex dict float frozenset int list range set str tuple",
    "collections": "Counter OrderedDict defaultdict deque",
    "datetime": "date datetime time timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "uuid": "UUID",
    "zoneinfo": "ZoneInfo",
    "numpy": "_frombuffer _reconstruct dtype ndarray scalar",
}
"""The names that are actually loaded rather than replaced with stand-ins, by package."""


class StoredObject:
    """A stand-in for a stored instance whose class was not loaded.

    It prints like `Line(article='rope', count=2)`. A pandas DataFrame or Series has only a `shape`
    field. Similarly, torch, Arrow and Polars values show their `shape`, or the `value` of their
    only item, instead of their data. So do NumPy arrays that are stored outside the actor's pickle,
    while such `bytes` show their `size`.

    Pydantic secrets and fields with `repr=False` are shown as `<hidden>`.
    """

    class_name: str
    fields: dict[str, Any]
    """The instance's attributes by name."""
    values: list[Any]
    """Stored values that have no name, such as the items of a `list` subclass."""

    @recursive_repr()
    def __repr__(self) -> str:
        named = (f"{name}={value!r}" for name, value in self.fields.items())
        return f"{self.class_name}({', '.join([*map(repr, self.values), *named])})"


@dataclass(frozen=True, slots=True)
class StoredCollection:
    """A stand-in for a `DurableList` or `DurableDict` in stored state.

    Use `Actors.inspect_items` to read its items.

    Attributes:
        kind: `"list"` or `"dict"`.
        number: The number under which the collection is stored.
        first: The storage key of a list's first item.
        length: The number of items.
        size_bytes: The approximate size of the items on each citizen, in bytes.
    """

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
    """A timer, schedule or delayed message.

    Attributes:
        name: The timer's name, or None if it has none.
        method: The method that the timer calls.
        due: When the timer next fires, or None if the island does not know the time yet. While a
            schedule's last message is still queued, this is that message's time.
        every: The repeat interval, if any. A schedule has `cron` and `zone` instead.
        cron: A schedule's cron expression.
        zone: A schedule's time zone.
        catch_up: The `catch_up` option that was passed to `ActorContext.cron`.
        skipped: The last 20 scheduled times that did not run, in UTC, oldest first.
    """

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
    """A message that its actor has not handled yet.

    Attributes:
        method: The method that the message calls.
        args: The positional arguments.
        kwargs: The keyword arguments.
        attempts: The number of failed attempts.
        id: The message ID, which you can pass to `Actors.drop_waiting`.
        error: The last error, if the message is waiting to be retried.
        next_attempt: When that retry is due.

    #### Barrier messages

    If a program sends a message or starts a run while its earlier calls to that actor are still
    pending, it waits 50 ms for them. It then stores each of those calls, plus an end marker, as a
    message whose `method` is `<barrier>`. Do not drop these messages, or later messages can
    overtake the calls. If the program was killed or the island was restored, the actor waits at the
    barrier until the program's session expires, which takes a minute by default.

    Calls are not stored if they would fill more than half of the group's message capacity, have
    large arguments, or lose their host at that moment. If such calls are then lost, the messages
    and starts queued behind them fail with an alarm, even those from other programs.
    """

    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    attempts: int
    id: str = field(default="", compare=False)
    error: str | None = field(default=None, compare=False)
    next_attempt: datetime | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class ActorInspection:
    """A snapshot of one actor's stored data.

    Attributes:
        key: The actor's key.
        class_name: The name of the deployed class.
        attributes: The actor's attributes as of its last commit, before any pending migration.
            Instances of anything but common Python and NumPy classes appear as `StoredObject`, and
            values stored without a name appear under `<values>`. None if no message has created the
            actor yet.
        state_bytes: The size of the pickled state, in bytes.
        host: The ID of the host that owns the actor, or None if there currently is none.
        timers: The first 100 timers.
        messages: The first 100 queued messages.
        running: The running turn. None if there is none or the host does not respond within 2
            seconds.
        run_id: The ID of the workflow run that occupies the actor, if any.
        buffer_bytes: The size of the large arrays and tensors that are stored outside the pickle.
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
    buffer_bytes: int = 0

    @property
    def collections(self) -> dict[str, StoredCollection]:
        """The actor's collections, by name.

        A collection nested in another value is named by its path, such as `rooms.lobby`.
        """
        found = {}
        seen = set()
        left = deque((str(name), value) for name, value in (self.attributes or {}).items())
        while left:
            path, value = left.popleft()
            if isinstance(value, StoredCollection):
                if path in found:  # different paths can have the same spelling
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
    """Build an inspection from the store's `inspect` result.

    `deployment` provides the `class` and `layouts` fields.
    """
    state = found["state"]
    attributes = None
    if state is not None:
        actor = load_without_code(state, deployment, found["version"], found.get("collections"))
        attributes = _attributes_of(actor)
    timers = [
        _timer_of(parser_of(ListedTimer)(fields), cron, found)
        for fields, cron in zip_longest(found["timers"], found.get("crons", ()))
    ]
    messages = _messages_in(found, deployment)
    # A timer with no method ends the backoff after a failure. Its name holds the error.
    pauses = [timer for timer in timers if not timer.method]
    if pauses and messages and messages[0].attempts:
        messages[0] = replace(messages[0], error=pauses[-1].name, next_attempt=pauses[-1].due)
    index, _ = split_index(state or b"")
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
        buffer_bytes=0 if index is None else sum(index.sizes),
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
        method, attempts, payload = parser_of(ListedMessage)(fields)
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
    """Unpickle a value, substituting a `StoredObject` for each instance of a user class.

    Fields are named as they were in the given deployment `version` (default: the latest). `sizes`
    holds the collection sizes. When loading a collection item, `code_of` reads its `stored_code`.
    """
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
    """Convert milliseconds since 1970 to a UTC datetime."""
    with suppress(OverflowError):
        return datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=ms)
    return datetime.max.replace(tzinfo=UTC)


class _Name(type):
    """The metaclass of the stand-ins for classes, functions and enum members."""

    def __repr__(cls) -> str:
        return cls.__name__


class _StandIn(StoredObject, metaclass=_Name):
    """Records how a pickle builds an instance. Each name in the pickle gets its own subclass."""

    layout: ClassVar[Layout] = Layout("class")
    module: ClassVar[str] = ""
    hidden: ClassVar[tuple[str, ...] | None] = ()
    """The fields whose values are hidden, or None to hide all of them."""

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Self:
        name = cls.__name__
        layout = cls.layout
        for member, value in layout.members:
            if args == (value,):
                return _attribute(cls, member)  # type: ignore[no-any-return]
        if name == "_make_function":  # from cloudpickle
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
        """Pickle as a `StoredObject`, since other processes cannot import a stand-in's class."""
        return StoredObject, (), vars(self)

    def __setstate__(self, state: Any) -> None:
        names = self.layout.fields
        is_sequence = type(state) in (tuple, list)
        if self.module.startswith("paxos_ray") and self.class_name in ("Credentials", "Authority"):
            return  # hide the key in another island's handle; pickles use the released class name
        from paxos_ray.durable.data.previews import frame_shape, is_frame, summary_of

        if summary := summary_of(self.module, self.class_name, state if is_sequence else (state,)):
            self.class_name, self.fields = summary
        elif type(state) is dict and "_secret_value" in state:  # a pydantic secret or subclass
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
        # SQLAlchemy's bookkeeping duplicates the row and would crowd out its columns.
        self.fields.pop("_sa_instance_state", None)
        self._hide()

    def _hide(self) -> None:
        """Mask hidden fields, and all unnamed values since they may belong to a hidden field.

        Collections stay visible because their stand-ins contain no items.
        """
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
        """Record list items. The unpickler calls this."""
        self.values.extend(items)


def _name(name: str) -> _Name:
    return _Name(name, (_StandIn,), {})


_HIDDEN = _name("<hidden>")

copyreg.pickle(_Name, lambda cls: (_name, (cls.__name__,)))


def _is_state_with_slots(state: Any) -> bool:
    return type(state) is tuple and tuple(map(type, state)) in ((dict, dict), (type(None), dict))


def _attribute(owner: Any, name: str) -> Any:
    """Stand in for `getattr`, which pickles use to refer to methods and enum members."""
    if owner is ZoneInfo:
        return lambda key, _: ZoneInfo(key)
    if isinstance(owner, type) and name in ("__new__", "__setattr__", "__setitem__", "append"):
        return partial(_call_base, name)
    return _name(f"{owner!r}.{name}")


def _call_base(name: str, target: Any, /, *args: Any) -> Any:
    """Stand in for a base's method that rebuilds a user's subclass. See `added_attributes`."""
    if name == "__new__":
        return target(*args)
    if isinstance(target, _StandIn) and name == "__setattr__":
        target.__setstate__(dict([args]))
    elif isinstance(target, _StandIn):
        target.extend(args if name == "append" else [args])
    return None


def _datetime(*args: Any) -> Any:
    """Wrap the `datetime` constructor, which rejects a stand-in as the time zone."""
    zone = args[-1]
    if isinstance(zone, StoredObject):
        stand_in = _name("datetime")
        return stand_in(datetime(*args[:-1]).isoformat(), zone)
    return datetime(*args)


class _UnloadedBuffer(StoredObject):
    """Stands in for an out-of-band buffer, since inspection never reads chunks."""

    def __init__(self, size: int, is_writable: int) -> None:
        self.class_name = "bytearray" if is_writable else "bytes"
        self.fields = {"size": size}
        self.values = []

    def __buffer__(self, flags: int) -> memoryview:
        """Let the unpickler check whether the buffer is read-only."""
        return memoryview(b"")

    __reduce__ = _StandIn.__reduce__


class _UnloadedArray(StoredObject):
    """Stands in for a NumPy array whose items may be in an `_UnloadedBuffer`."""

    def __init__(self, *_: Any) -> None:
        self.class_name = "ndarray"
        self.fields = {}
        self.values = []

    def __setstate__(self, state: tuple[Any, ...]) -> None:
        _, shape, dtype, *_ = state
        self.fields = {"shape": shape, "dtype": str(dtype)}

    __reduce__ = _StandIn.__reduce__


def _array_from_buffer(
    load: Callable[..., Any], buffer: Any, dtype: Any, shape: Any, *rest: Any
) -> Any:
    """Wrap NumPy's `_frombuffer`, which is `load`."""
    if not isinstance(buffer, _UnloadedBuffer):
        return load(buffer, dtype, shape, *rest)
    if len(rest) == 2 and rest[1] is not None:  # the axes are stored in the order of their strides
        shape = tuple(shape[axis] for axis in rest[1])
    array = _UnloadedArray()
    array.__setstate__((1, shape, dtype))
    return array


def _array_view(load: Callable[..., Any], shape: Any, dtype: Any, whole: Any, *rest: Any) -> Any:
    """Wrap NumPy's `ndarray`, which is `load`."""
    if isinstance(whole, _UnloadedArray):
        return _array_from_buffer(load, _UnloadedBuffer(0, 0), dtype, shape)
    return load(shape, dtype, whole, *rest)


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
        index, pickled = split_index(packed)
        buffers = () if index is None else map(_UnloadedBuffer, index.sizes, index.writable)
        super().__init__(BytesIO(pickled), buffers=buffers)
        self._has_buffers = index is not None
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
            case "numpy", "_frombuffer" if self._has_buffers:
                return partial(_array_from_buffer, self._import(package, module, name))
            case "numpy", "ndarray" if self._has_buffers:
                return partial(_array_view, self._import(package, module, name))
            case "numpy", "_reconstruct" if self._has_buffers:
                return _UnloadedArray
            case "numpy", "_reconstruct":  # it accepts no stand-in for a user's subclass
                load = self._import(package, module, name)
                return lambda cls, *rest: (_UnloadedArray if type(cls) is _Name else load)(
                    cls, *rest
                )
            case "builtins", "getattr":
                return _attribute
            case "inspect", "getattr_static":  # in a `RateGrant`
                return lambda owner, name, *_: _attribute(owner, name)
            case "datetime", "datetime":
                return _datetime
            case "copyreg", "_reconstructor":
                return lambda cls, _, value: cls(value)
        return self._import(package, module, name)

    def _import(self, package: str, module: str, name: str) -> Any:
        """Import a name if that is safe, or else return a stand-in."""
        if name in _IMPORTABLE_NAMES.get(package, "").split():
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
