"""The base class of standard objects, the names of their methods, and ownership by sessions.

A method can be called by its name alone, or with its object's kind, as in `"lock.acquire"`. That
prevents the method of another kind from being called: `put`, for example, is one of maps and of
queues.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from sys import maxsize
from typing import Any, ClassVar, Self, TypeVar, cast

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidSnapshot, UnknownMethod, island_full
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.operations import qualified
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.paging.weighing import Weighing, weighing
from paxos_ray.machines.standard.method_spec import CHANGE_MARK, QUERY_MARK, MethodSpec
from paxos_ray.machines.values.checks import Duration

MAX_ENDED_PER_ENTRY = 1_000
"""From `Feature.PAGED_STATE` on, the maximum number of leases, or of a session's holdings, that end
in an object before one entry. The rest end before the next entries."""

T = TypeVar("T")


class Standard:
    """A machine (see `Machine`) whose methods are declared by the decorators of `method_spec`."""

    __slots__ = ()

    kind: ClassVar[str]
    """The name of the kind."""
    since: ClassVar[int] = FIRST
    """The feature level that introduced the kind."""
    changes: ClassVar[dict[str, MethodSpec]] = {}
    """The methods that go through the log, by name."""
    queries: ClassVar[dict[str, MethodSpec]] = {}
    """The methods that only read, by name."""
    _changes: ClassVar[dict[str, MethodSpec]] = {}  # also by their names with the kind
    _queries: ClassVar[dict[str, MethodSpec]] = {}

    @property
    def owned(self) -> BySession | None:
        """The keys that each session owns. An object with this index is not notified of the end of
        a session that owns nothing in it."""
        return getattr(self, "_owned", None)

    def __init_subclass__(cls, **arguments: Any) -> None:
        super().__init_subclass__(**arguments)
        # The first base comes last, so that its methods win, as they do among the attributes.
        bases = [base for base in reversed(cls.__bases__) if issubclass(base, Standard)]
        cls.changes = {name: spec for base in bases for name, spec in base.changes.items()}
        cls.queries = {name: spec for base in bases for name, spec in base.queries.items()}
        for name, function in vars(cls).copy().items():
            if hasattr(function, CHANGE_MARK):
                cls.changes[name] = MethodSpec(
                    function, getattr(function, CHANGE_MARK), 2, cls.since
                )
            elif hasattr(function, QUERY_MARK):
                cls.queries[name] = MethodSpec(
                    function, getattr(function, QUERY_MARK), 1, cls.since
                )
        if not hasattr(cls, "kind"):
            return  # a base of several kinds
        cls._changes, cls._queries = (
            table | {qualified(cls.kind, name): method for name, method in table.items()}
            for table in (cls.changes, cls.queries)
        )

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """See `Machine.apply`. Raises `UnknownMethod`, `InvalidArguments`, and whatever the method
        raises."""
        spec = self._changes.get(method)
        if spec is None or spec.since > context.level:
            raise UnknownMethod(f"a {self.kind} has no method {method!r} that changes it")
        if spec.fields and len(arguments) == spec.most + 1:
            if context.level >= Feature.NAMED_FIELDS:  # below it, they are one argument too many
                arguments, fields = arguments[:-1], arguments[-1]
                spec.check(arguments)
                spec.check_fields(fields, context.level)
                return spec.function(self, context, *arguments, **fields)
        spec.check(arguments)
        return spec.function(self, context, *arguments)

    def query(self, method: str, arguments: tuple[Any, ...]) -> Any:
        """See `Machine.query`. Raises `UnknownMethod`, `InvalidArguments`."""
        spec = self._queries.get(method)
        if spec is None:
            raise UnknownMethod(f"a {self.kind} has no method {method!r} that reads it")
        spec.check(arguments)
        return spec.function(self, *arguments)

    def snapshot(self) -> Any:
        """See `Machine.snapshot`."""
        raise NotImplementedError

    def restore(self, snapshot: Any) -> None:
        """See `Machine.restore`. Raises `InvalidSnapshot`."""
        restored = self._blank()
        try:
            restored.load(snapshot)
        except (AssertionError, AttributeError, LookupError, TypeError, ValueError):
            raise InvalidSnapshot(f"the snapshot of a {self.kind} is malformed") from None
        for field in self._attributes():
            setattr(self, field, getattr(restored, field))

    def _blank(self) -> Self:
        """A new object that can take the place of this one."""
        return type(self)()

    def load(self, snapshot: Any) -> None:
        """Fill a new object from `snapshot`. May raise anything if that is malformed."""
        raise NotImplementedError

    def discard(self) -> None:
        """Free the large parts of an object that was removed, in pieces."""
        for field in self._attributes():
            part = getattr(self, field)
            if hasattr(part, "let_go"):
                release(part)

    def weighing(self) -> Weighing:
        """The approximate bytes of the object's contents. The object may change between the
        steps."""
        total = 0
        for field in self._attributes():
            part = getattr(self, field)
            if isinstance(part, Pages) and part:
                total += yield from part.weighing()
            elif isinstance(part, dict) and part:
                total += yield from weighing(list(part.values()))
        return total

    def _attributes(self) -> Iterator[str]:
        for owner in type(self).__mro__:
            yield from vars(owner).get("__slots__", ())


class BySession:
    """The keys that each session owns in an object: numbers or texts, in order."""

    __slots__ = ("_name", "_owned", "_owners")

    def __init__(self) -> None:
        # dicts, as the order of sets differs by process
        self._owned: dict[tuple[int, ...], dict[Any, None]] = {}
        self._owners: Owners | None = None
        self._name = ""

    def add(self, session: tuple[int, ...], key: Any) -> None:
        """Record that `key` belongs to the session."""
        owned = self._owned.get(session)
        if owned is None:
            self._owned[session] = {key: None}
            if self._owners is not None:
                self._owners.setdefault(session, {})[self._name] = None
        else:
            owned[key] = None

    def remove(self, session: tuple[int, ...], key: Any) -> None:
        """Record that `key` no longer belongs to the session."""
        owned = self._owned[session]
        del owned[key]
        if not owned:
            del self._owned[session]

    def ending(self, session: tuple[int, ...], context: Context) -> list[Any]:
        """The session's keys that are to end now, in order; at most
        `MAX_ENDED_PER_ENTRY`. Keys must have been added in order."""
        return sorted(islice(self._owned.get(session, ()), ending_limit(context)))

    def __contains__(self, session: tuple[int, ...]) -> bool:
        return session in self._owned

    def forget(self, session: tuple[int, ...]) -> None:
        """Called when a session has ended and owns nothing any more. This index has nothing to drop
        then."""

    def tell(self, owners: Owners, name: str) -> None:
        """From now on enter `name` in `owners` for each session that owns a key here."""
        self._owners, self._name = owners, name
        for session in self._owned:
            owners.setdefault(session, {})[name] = None


Owners = dict[tuple[int, ...], dict[str, None]]
"""For each session, the names of the objects in which it owns or has owned something."""


def check_quota(context: Context) -> None:
    """Raise `IslandFull` unless the present call may add to the state."""
    if not context.may_grow:
        raise island_full()


def whole_ms(duration: Duration | None) -> int | None:
    """A duration among the arguments of a method. The annotation `Duration` is for callers: the
    method itself only gets the integer that `MethodSpec.accept` has made of it."""
    return cast("int | None", duration)


def stamp_after(context: Context, duration: Duration | None) -> int | None:
    """The stamp at which a duration that begins now ends; None for None."""
    ms = whole_ms(duration)
    return None if ms is None else context.stamp + ms


def ending_limit(context: Context) -> int | None:
    """How many leases or holdings may end in an object before one entry; None: all."""
    return MAX_ENDED_PER_ENTRY if context.level >= Feature.PAGED_STATE else None


def first(items: Iterable[T], limit: int | None) -> Iterator[T]:
    """The first `limit` items; None: all."""
    return islice(items, None if limit is None else min(limit, maxsize))


def natural(value: Any) -> int:
    """An integer of at least 0 from a snapshot. Raises `TypeError`."""
    if type(value) is not int or value < 0:
        raise TypeError
    return value


def session_of(value: Any) -> tuple[int, int]:
    """The name of a session from a snapshot. Raises `TypeError`, `ValueError`."""
    government, entry = value
    return natural(government), natural(entry)
