"""The base of all standard objects: tables of methods with checked arguments, and due times.

A method that changes the state is a function `(self, context, …)` under `@change`; one that only
reads is `(self, …)` under `@query`. Both decorators are given the kind of each argument, by name.
Calls with other arguments raise `InvalidArguments` before the method begins.

A method can be called by its name alone, or with its object's kind, as in `"lock.acquire"`. That
prevents the method of another kind from being called: `put`, for example, is one of maps and of
queues.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from itertools import islice
from sys import maxsize
from typing import Any, ClassVar, TypeVar, cast

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidArguments, InvalidSnapshot, UnknownMethod
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.values.checks import Duration, in_milliseconds, native
from paxos_ray.machines.values.convert import converted
from paxos_ray.machines.values.limits import ArgumentKind, is_plain
from paxos_ray.machines.values.scalar_types import ATOMS

REGISTRY = ""
"""The name by which the registry of objects is called."""

MAX_ENDED_PER_ENTRY = 1_000
"""From `Feature.PAGED_STATE` on, at most this many leases or belongings of a
session end in an object before one entry. The rest follows before the next ones."""

_CHANGE, _QUERY, _SINCE = "change_of", "query_of", "since"
T = TypeVar("T")
Function = TypeVar("Function", bound=Callable[..., Any])


class MethodSpec:
    """One method: its name, parameters and function.

    `parameters` maps the names of the arguments, in order, to their kinds. At least `least` and at
    most `most` arguments must be given. There is the method from the feature level `since` on.
    """

    __slots__ = ("_checks", "function", "least", "most", "name", "parameters", "signature", "since")

    def __init__(
        self, function: Callable[..., Any], kinds: dict[str, ArgumentKind], skip: int, since: int
    ) -> None:
        signature = inspect.signature(function)
        given = list(signature.parameters.values())[skip:]
        assert [each.name for each in given] == list(kinds), f"{function} has other arguments"
        self.name = function.__name__
        self.since: int = getattr(function, _SINCE, since)
        self.function = function
        self.parameters = kinds
        self.signature = signature.replace(parameters=given)
        self.most = len(given)
        self.least = sum(each.default is each.empty for each in given)
        self._checks = [(name, kind.says, kind.fits) for name, kind in kinds.items()]

    def check(self, arguments: tuple[Any, ...]) -> None:
        """Raises `InvalidArguments` unless the method can be called with these arguments."""
        if not self.least <= len(arguments) <= self.most:
            raise self._wrong_count(len(arguments))
        for (name, says, fits), argument in zip(self._checks, arguments, strict=False):
            if not fits(argument):
                raise self._unfit(name, says, argument)

    def accept(self, arguments: tuple[Any, ...]) -> tuple[tuple[Any, ...], bool]:
        """Check and convert the arguments of a caller. Returns the arguments to send, and whether
        they contain dates, decimals or UUIDs, which need the feature level
        `Feature.EXTENDED_VALUES`.

        The arguments to send are plain copies, in which numpy's numbers, for example, are Python's
        own; see `conversion`. Arguments whose names end in `_ms` are durations, and become whole
        milliseconds. Raises `InvalidArguments`; the message names the place.
        """
        if not self.least <= len(arguments) <= self.most:
            raise self._wrong_count(len(arguments))
        accepted, extended = list(arguments), False
        for place, argument in enumerate(arguments):
            name, says, fits = self._checks[place]
            if type(argument) not in ATOMS:
                depth = self.parameters[name].depth
                if depth:
                    try:
                        argument, found = converted(argument, name, depth)
                    except InvalidArguments as error:
                        raise InvalidArguments(f"{self.name}: {error}") from None
                    extended = extended or found
                else:
                    argument = native(argument)
                accepted[place] = argument
                if fits is is_plain:
                    continue  # `converted` has checked it
            if not fits(argument):
                if not name.endswith("_ms"):
                    raise self._unfit(name, says, argument)
                accepted[place] = self.duration(name, argument)
        return tuple(accepted), extended

    def duration(self, name: str, argument: Any) -> int:
        """The argument called `name` as whole milliseconds. Raises `InvalidArguments`."""
        found, fits = in_milliseconds(argument), self.parameters[name].fits
        if found is None or not fits(found):
            bound = "not below 0" if fits(0) else "above 0"
            given = argument if isinstance(argument, float | timedelta) else _describe(argument)
            raise InvalidArguments(
                f"{self.name}: {name} must be a finite number of milliseconds or a timedelta, "
                f"{bound}{', or None' if fits(None) else ''}, not {given}"
            )
        return found

    def _wrong_count(self, given: int) -> InvalidArguments:
        count = str(self.most) if self.least == self.most else f"{self.least} to {self.most}"
        what = "argument" if count == "1" else "arguments"
        names = ", ".join(
            name if at < self.least else f"{name}={self.signature.parameters[name].default!r}"
            for at, name in enumerate(self.parameters)
        )
        were = "was" if given == 1 else "were"
        return InvalidArguments(f"{self.name}({names}) takes {count} {what}, {given} {were} given")

    def _unfit(self, name: str, says: str, argument: Any) -> InvalidArguments:
        return InvalidArguments(f"{self.name}: {name} must be {says}, not {_describe(argument)}")


def qualified(kind: str, method: str) -> str:
    """The name of a method that only objects of this kind have."""
    return f"{kind}.{method}"


def kind_in_name(method: str) -> str | None:
    """The kind that is part of a method's name, or None."""
    kind, dot, _ = method.partition(".")
    return kind if dot else None


def runs_code(operation: Operation) -> bool:
    """Whether the operation is for a deployed object, so that it runs code of a user's class."""
    name, method, arguments = operation
    if name == REGISTRY:
        return method in ("deploy", "upgrade")
    packed = len(arguments) == 1 and type(arguments[0]) is bytes
    return packed and kind_in_name(method) is None


def change(**kinds: ArgumentKind) -> Callable[[Function], Function]:
    """Mark a method that changes the state; `kinds` are the kinds of its arguments, by name."""
    return _marked(_CHANGE, kinds)


def query(**kinds: ArgumentKind) -> Callable[[Function], Function]:
    """Mark a method that only reads; `kinds` are the kinds of its arguments, by name."""
    return _marked(_QUERY, kinds)


def since(level: int) -> Callable[[Function], Function]:
    """Mark a method that there is only from this feature level on."""

    def marked(function: Function) -> Function:
        setattr(function, _SINCE, level)
        return function

    return marked


def _marked(mark: str, kinds: dict[str, ArgumentKind]) -> Callable[[Function], Function]:
    def marked(function: Function) -> Function:
        setattr(function, mark, kinds)
        return function

    return marked


class Standard:
    """A machine (see `Machine`) made of marked methods."""

    __slots__ = ()

    kind: ClassVar[str]
    """The name of the kind."""
    since: ClassVar[int] = FIRST
    """The feature level from which on there is the kind."""
    changes: ClassVar[dict[str, MethodSpec]] = {}
    """The methods that go through the log, by name."""
    queries: ClassVar[dict[str, MethodSpec]] = {}
    """The methods that only read, by name."""
    _changes: ClassVar[dict[str, MethodSpec]] = {}  # also by their names with the kind
    _queries: ClassVar[dict[str, MethodSpec]] = {}

    @property
    def owned(self) -> BySession | None:
        """What belongs to which session. An object with this is not told of the end of a session to
        which nothing in it belongs."""
        return getattr(self, "_owned", None)

    def __init_subclass__(cls, **arguments: Any) -> None:
        super().__init_subclass__(**arguments)
        cls.changes, cls.queries = dict(cls.changes), dict(cls.queries)
        for name, function in vars(cls).items():
            if hasattr(function, _CHANGE):
                cls.changes[name] = MethodSpec(function, getattr(function, _CHANGE), 2, cls.since)
            elif hasattr(function, _QUERY):
                cls.queries[name] = MethodSpec(function, getattr(function, _QUERY), 1, cls.since)
        if not hasattr(cls, "kind"):
            return  # a base of several kinds
        cls._changes, cls._queries = (
            table | {qualified(cls.kind, name): method for name, method in table.items()}
            for table in (cls.changes, cls.queries)
        )

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """See `Machine.apply`. Raises `UnknownMethod`, `InvalidArguments`, and whatever the method
        raises."""
        found = self._changes.get(method)
        if found is None or found.since > context.level:
            raise UnknownMethod(f"a {self.kind} has no method {method!r} that changes it")
        found.check(arguments)
        return found.function(self, context, *arguments)

    def query(self, method: str, arguments: tuple[Any, ...]) -> Any:
        """See `Machine.query`. Raises `UnknownMethod`, `InvalidArguments`."""
        found = self._queries.get(method)
        if found is None:
            raise UnknownMethod(f"a {self.kind} has no method {method!r} that reads it")
        found.check(arguments)
        return found.function(self, *arguments)

    def snapshot(self) -> Any:
        """See `Machine.snapshot`."""
        raise NotImplementedError

    def restore(self, snapshot: Any) -> None:
        """See `Machine.restore`. Raises `InvalidSnapshot`."""
        restored = type(self)()
        try:
            restored.load(snapshot)
        except (AssertionError, AttributeError, LookupError, TypeError, ValueError):
            raise InvalidSnapshot(f"the snapshot of a {self.kind} is malformed") from None
        for field in self._attributes():
            setattr(self, field, getattr(restored, field))

    def load(self, snapshot: Any) -> None:
        """Fill a new object from `snapshot`. May raise anything if that is malformed."""
        raise NotImplementedError

    def discard(self) -> None:
        """Free the large parts of an object that was removed, in pieces."""
        for field in self._attributes():
            part = getattr(self, field)
            if hasattr(part, "let_go"):
                release(part)

    def _attributes(self) -> Iterator[str]:
        for owner in type(self).__mro__:
            yield from vars(owner).get("__slots__", ())


class BySession:
    """What belongs to which session: numbers or texts, in order."""

    __slots__ = ("_name", "_owned", "_owners")

    def __init__(self) -> None:
        # dicts, as the order of sets differs by process
        self._owned: dict[tuple[int, ...], dict[Any, None]] = {}
        self._owners: Owners | None = None
        self._name = ""

    def add(self, session: tuple[int, ...], key: Any) -> None:
        """Note that `key` belongs to the session."""
        owned = self._owned.get(session)
        if owned is None:
            self._owned[session] = {key: None}
            if self._owners is not None:
                self._owners.setdefault(session, {})[self._name] = None
        else:
            owned[key] = None

    def remove(self, session: tuple[int, ...], key: Any) -> None:
        """Note that `key` no longer belongs to the session."""
        owned = self._owned[session]
        del owned[key]
        if not owned:
            del self._owned[session]

    def ending(self, session: tuple[int, ...], context: Context) -> list[Any]:
        """What to end now of all that belongs to the session, in order; at most
        `MAX_ENDED_PER_ENTRY`. Keys must have been added in order."""
        return sorted(islice(self._owned.get(session, ()), at_once(context)))

    def __contains__(self, session: tuple[int, ...]) -> bool:
        return session in self._owned

    def forget(self, session: tuple[int, ...]) -> None:
        """The session has ended, and nothing belongs to it: there is nothing to drop."""

    def tell(self, owners: Owners, name: str) -> None:
        """From now on enter `name` in `owners` for each session that something here belongs to."""
        self._owners, self._name = owners, name
        for session in self._owned:
            owners.setdefault(session, {})[name] = None


Owners = dict[tuple[int, ...], dict[str, None]]
"""The names of the objects in which something belongs, or has belonged, to a session."""


def whole_ms(duration: Duration | None) -> int | None:
    """A duration among the arguments of a method. The annotation `Duration` is for callers: the
    method itself only gets the integer that `MethodSpec.accept` has made of it."""
    return cast("int | None", duration)


def stamp_after(context: Context, duration: Duration | None) -> int | None:
    """The stamp at which a duration that begins now ends; None for None."""
    ms = whole_ms(duration)
    return None if ms is None else context.stamp + ms


def at_once(context: Context) -> int | None:
    """How much may end in an object before one entry; None: everything."""
    return MAX_ENDED_PER_ENTRY if context.level >= Feature.PAGED_STATE else None


def first(items: Iterable[T], most: int | None) -> Iterator[T]:
    """The first `most` items; None: all."""
    return islice(items, None if most is None else min(most, maxsize))


def natural(value: Any) -> int:
    """An integer of at least 0 from a snapshot. Raises `TypeError`."""
    if type(value) is not int or value < 0:
        raise TypeError
    return value


def session_of(value: Any) -> tuple[int, int]:
    """The name of a session from a snapshot. Raises `TypeError`, `ValueError`."""
    government, entry = value
    return natural(government), natural(entry)


def _describe(argument: Any) -> str:
    """What errors call a wrong argument: short, and the same in every process."""
    kind = type(argument)
    if argument is None or kind is bool:
        return str(argument)
    if kind is int and abs(argument) < 10**18:
        return str(argument)
    return kind.__name__
