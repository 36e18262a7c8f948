"""The base class for standard objects, with method lookup and session ownership.

A method can be called by its bare name or qualified with its object's kind, as in `"lock.acquire"`.
Qualifying the name prevents calling another kind's method by mistake. For example, both maps and
queues have `put`.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from importlib import import_module
from itertools import islice
from sys import maxsize
from typing import Any, ClassVar, Final, NamedTuple, Self, cast

from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import InvalidSnapshot, UnknownMethod, island_full
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.operations import kind_in_name, qualified, unqualified
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.paging.weighing import Weighing, weighing
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.method_spec import CHANGE_MARK, QUERY_MARK, MethodSpec
from paxos_ray.machines.standard.roles import Action, Arguments, Role
from paxos_ray.machines.values.checks import Duration
from paxos_ray.machines.values.limits import VALUE_BYTES, heft_of, memory_of

MAX_ENDED_PER_ENTRY = 1_000
"""The maximum number of leases or session holdings that an object ends before one entry.

The rest end before later entries. The limit applies as of `Feature.PAGED_STATE`.
"""

NO_SESSION = (0, 0)
"""The owner of a lease that has outlasted its session. It is no session's name, and never ends."""


imported_kinds: dict[str, type[Standard]] = {}
"""The machines that this process has imported, by kind. Only clients may depend on this."""

PAGE_BYTES: Final = 1 << 20
"""The default page size. A citizen measures this much data in a few milliseconds at most."""

PAGE_ENTRIES: Final = 1_000
"""The maximum number of map entries per page. `Limits.answer_bytes` never rejects this few."""


class Standard:
    """A `Machine` whose methods are declared with the decorators in `method_spec`."""

    __slots__ = ()

    kind: ClassVar[str]
    """The name of the kind."""
    since: ClassVar[int] = FIRST
    """The feature level that introduced the kind."""
    has_roles: ClassVar[bool] = True
    """Whether each change must declare its role. False for machines that only the island calls."""
    grant_noun: ClassVar[str | None] = None
    """What a grant's number is called, if the kind has leases. Clients then track its grants."""
    changes: ClassVar[dict[str, MethodSpec]] = {}
    """The methods that go through the log, by name."""
    queries: ClassVar[dict[str, MethodSpec]] = {}
    """The read-only methods, by name."""
    _changes: ClassVar[dict[str, MethodSpec]] = {}  # also keyed by kind-qualified name
    _queries: ClassVar[dict[str, MethodSpec]] = {}

    @property
    def owned(self) -> BySession | None:
        """The index of the keys that each session owns.

        An object with this index is notified of a session's end only if the session owns something
        in it.
        """
        return getattr(self, "_owned", None)

    def __init_subclass__(cls, **arguments: Any) -> None:
        super().__init_subclass__(**arguments)
        # Process the first base last so that its methods win, as they do in attribute lookup.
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
            return  # a base class shared by several kinds
        for spec in cls.changes.values() if cls.has_roles else ():
            cls._check_role(spec)
        imported_kinds.setdefault(cls.kind, cls)
        cls._changes, cls._queries = (
            table | {qualified(cls.kind, name): method for name, method in table.items()}
            for table in (cls.changes, cls.queries)
        )

    @classmethod
    def _check_role(cls, spec: MethodSpec) -> None:
        role, name = spec.role, f"{cls.__name__}.{spec.name}"
        if role is None:
            raise TypeError(f"{name} has no role: pass one from `roles` to @change")
        if role.lease is not None and role.lease not in spec.parameters:
            raise TypeError(f"{name} has no parameter {role.lease!r}, which its role names")
        if role.lease is not None and cls.grant_noun is None:
            raise TypeError(f"{name} has a lease, so {cls.__name__} needs a grant_noun")
        if role.action not in (Action.WRITE, Action.MANAGE, Action.REQUEST) and not spec.least:
            raise TypeError(f"{name} needs a first parameter for the number that it acts on")

    def apply(self, method: str, arguments: tuple[Any, ...], context: Context) -> Any:
        """See `Machine.apply`. Raises `UnknownMethod`, `InvalidArguments` or the method's error."""
        spec = self._changes.get(method)
        if spec is None or spec.since > context.level:
            raise UnknownMethod(f"a {self.kind} has no method {method!r} that changes it")
        if spec.fields and len(arguments) == spec.most + 1:
            if context.level >= Feature.NAMED_FIELDS:  # otherwise, the fields are an extra argument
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
        except AssertionError, AttributeError, LookupError, TypeError, ValueError:
            raise InvalidSnapshot(f"the snapshot of a {self.kind} is malformed") from None
        for field in self._attributes():
            setattr(self, field, getattr(restored, field))

    def _blank(self) -> Self:
        """Return an empty object that can replace this one."""
        return type(self)()

    def load(self, snapshot: Any) -> None:
        """Populate a new object from `snapshot`. A malformed snapshot may raise any exception."""
        raise NotImplementedError

    def discard(self) -> None:
        """Incrementally free the large parts of a removed object."""
        for part in self._contents():
            if hasattr(part, "let_go"):
                release(part)

    def weighing(self) -> Weighing:
        """Estimate the contents' size in bytes. The object may change between steps."""
        total = 0
        for part in self._contents():
            if isinstance(part, Pages) and part:
                total += yield from part.weighing()
            elif isinstance(part, dict) and part:
                total += yield from weighing(list(part.values()))
        return total

    def _contents(self) -> Iterator[Any]:
        """Yield the parts to weigh and to free. By default, these are the attributes."""
        return (getattr(self, field) for field in self._attributes())

    def _attributes(self) -> Iterator[str]:
        for owner in type(self).__mro__:
            yield from vars(owner).get("__slots__", ())


class BySession:
    """The keys (numbers or strings) that each session owns in an object, in order."""

    __slots__ = ("_name", "_owned", "_owners")

    def __init__(self) -> None:
        # Use dicts, because set order differs between processes.
        self._owned: dict[tuple[int, ...], dict[Any, None]] = {}
        self._owners: Owners | None = None
        self._name = ""

    def add(self, session: tuple[int, ...], key: Any) -> None:
        """Record that `key` belongs to the session."""
        owned = self._owned.get(session)
        if owned is None:
            self._owned[session] = {key: None}
            if self._owners is not None and session != NO_SESSION:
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
        """Return up to `MAX_ENDED_PER_ENTRY` of the session's keys to end now, in order.

        The keys must have been added in order.
        """
        return sorted(islice(self._owned.get(session, ()), ending_limit(context)))

    def __contains__(self, session: tuple[int, ...]) -> bool:
        return session in self._owned

    def forget(self, session: tuple[int, ...]) -> None:
        """Forget an ended session that no longer owns anything. This index has nothing to drop."""

    def tell(self, owners: Owners, name: str) -> None:
        """Register `name` in `owners` for each session that owns a key here, now or later."""
        self._owners, self._name = owners, name
        for session in self._owned:
            if session != NO_SESSION:
                owners.setdefault(session, {})[name] = None


Owners = dict[tuple[int, ...], dict[str, None]]
"""For each session, the names of the objects in which it owns or has owned something."""


def check_quota(context: Context) -> None:
    """Raise `IslandFull` unless the current call is allowed to grow the state."""
    if not context.may_grow:
        raise island_full()


def check_replacement(context: Context, old: Any, new: Any) -> None:
    """Raise `IslandFull` if the current call may not grow the state, and `new` is larger."""
    if context.may_grow:
        return
    # A number's digits have no heft, but can hold a large map's value. A few more are harmless.
    counts_digits = context.level >= Feature.INLINE_VALUES
    if heft_of(new) > heft_of(old) or (
        counts_digits and memory_of(new) > memory_of(old) + VALUE_BYTES
    ):
        raise island_full()


def whole_ms(duration: Duration | None) -> int | None:
    """Narrow the type of a duration argument to whole milliseconds.

    The `Duration` annotation is for callers. The method itself only receives the integer that
    `MethodSpec.accept` produced.
    """
    return cast("int | None", duration)


def stamp_after(context: Context, duration: Duration | None) -> int | None:
    """Return the stamp that is `duration` from now, or None if `duration` is None."""
    ms = whole_ms(duration)
    return None if ms is None else context.stamp + ms


def ending_limit(context: Context) -> int | None:
    """Return how many leases or holdings an object may end before one entry, or None for all."""
    return MAX_ENDED_PER_ENTRY if context.level >= Feature.PAGED_STATE else None


def first[T](items: Iterable[T], limit: int | None) -> Iterator[T]:
    """Return the first `limit` items, or all items if `limit` is None."""
    return islice(items, None if limit is None else min(limit, maxsize))


def natural(value: Any) -> int:
    """Validate and return a non-negative integer from a snapshot. Raises `TypeError`."""
    if type(value) is not int or value < 0:
        raise TypeError
    return value


def session_of(value: Any) -> tuple[int, int]:
    """Validate and return a session name from a snapshot. Raises `TypeError` or `ValueError`."""
    government, entry = value
    return natural(government), natural(entry)


class Declaration(NamedTuple):
    """A method's role. Only the methods of standard objects have a `machine` and a `spec`."""

    role: Role
    machine: type[Standard] | None = None
    spec: MethodSpec | None = None

    def named(self, arguments: Sequence[Any]) -> Arguments:
        """Return a call's arguments by parameter name."""
        return {} if self.spec is None else self.spec.named(arguments)

    def holds(self, arguments: Sequence[Any]) -> bool:
        """Return whether a successful call leaves something that belongs to the session."""
        if self.role.holds_if is None:
            return self.role.action is Action.REQUEST
        return self.role.holds_if(self.named(arguments))


@lru_cache(maxsize=4_096)
def declaration_of(method: str) -> Declaration:
    """Return the declaration of a method, given the name that an operation uses for it.

    Handles' methods are pickled by value, also into stored state and for other releases. They must
    therefore not keep any of this in their attributes.

    The methods of counters and replicated classes count as writes. Queries and the methods of the
    island's own machines have no role, and need no special treatment.
    """
    if (kind := kind_in_name(method)) is None:
        return Declaration(roles.WRITE)
    machine = imported_kinds.get(kind)  # importing the other kinds would slow down a first call
    if machine is None:
        kinds = import_module("paxos_ray.machines.replica.kinds")  # imports every kind
        machine = next((each for each in kinds.STANDARD if each.kind == kind), None)
    if machine is None or not machine.has_roles:
        return Declaration(roles.MANAGE)
    name = unqualified(method)
    spec = machine.changes.get(name) or machine.queries.get(name)
    return Declaration((spec and spec.role) or roles.MANAGE, machine, spec)


def within_bytes[T](entries: Iterable[T], limit_bytes: int) -> Iterator[T]:
    """Yield the leading entries that fit in about `limit_bytes`, always including the first.

    Limits the size in bytes of each page in a paginated read.
    """
    left_bytes = limit_bytes
    for index, entry in enumerate(entries):
        left_bytes -= heft_of(entry, left_bytes)
        if left_bytes < 0 and index:
            return
        yield entry
