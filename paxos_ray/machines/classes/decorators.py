"""Marks users' classes as replicated, and reads their marks.

@paxos_ray.replicated
class Inventory:
    def __init__(self) -> None:
        self.stock: dict[str, int] = {}

    def add(self, sku: str, n: int) -> int: ...

    @paxos_ray.query
    def left(self, sku: str) -> int: ...
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from inspect import Parameter
from types import FunctionType
from typing import Any, NamedTuple, TypeVar, overload

from paxos_ray.machines.errors import InvalidClass, UnknownMethod
from paxos_ray.machines.pickling.annotations import signature_of
from paxos_ray.machines.values.checks import native
from paxos_ray.released_names import keep_names

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

ARGUMENT_BYTES = 1 << 20
"""The default limit for the pickled arguments of one call."""

MAX_ARGUMENT_BYTES = 1 << 28

GOVERNMENT_HOOKS = frozenset(("arrive", "acclimated", "depart", "government"))
"""Hooks that are called when the government changes."""

HOOKS = GOVERNMENT_HOOKS | {"bootstrap", "snapshot", "join", "session_ended", "due", "tick"}
"""Methods that only the island calls."""

_MARK = "__paxos_replicated__"
_QUERY = "__paxos_query__"
_LIVE = "__paxos_live__"
_SHRINKS = "__paxos_shrinks__"
WORKFLOW_MARK = "__paxos_workflow__"
ON_FAILURE_MARK = "__paxos_on_failure__"
PINNED = "pinned"
_CONCURRENT = "concurrent"


class ClassOptions(NamedTuple):
    """The arguments of `replicated` for a class."""

    argument_bytes: int
    checks_first: bool


@overload
def replicated(cls: type[T], /) -> type[T]: ...
@overload
def replicated(
    *, argument_bytes: int = ..., checks_first: bool = ...
) -> Callable[[type[T]], type[T]]: ...
def replicated(
    cls: type[T] | None = None,
    /,
    *,
    argument_bytes: int = ARGUMENT_BYTES,
    checks_first: bool = False,
) -> type[T] | Callable[[type[T]], type[T]]:
    """Mark a class, so that its instances can be deployed on an island. The class itself is not
    changed.

    ```python
    @paxos_ray.replicated
    class Auction:
        def __init__(self):
            self.highest = 0

        def bid(self, amount):
            self.highest = max(self.highest, amount)
            return self.highest

    print(island.deploy("auction", Auction).bid(30))  # 30
    ```

    Its public methods are called through the log, on every citizen, except those marked with
    `query`. They must be deterministic: no clock, no random numbers, no order of a set, nothing
    from outside. Use `paxos_ray.context()` instead.

    The pickled arguments of one call may have `argument_bytes` bytes. With `checks_first` you
    promise that a method that raises has changed nothing. Then a failed call is not undone from a
    copy of the state, and `CannotSnapshot` and `QueryWrites` are not checked. That saves time if
    the state has many megabytes. Raises `InvalidClass`.

    A method must not catch `RecursionError`: if it runs out of stack, it is called again with a
    larger stack. Methods named `call` or `watch` are reached through `Handle.call`.

    Besides `bootstrap`, `session_ended`, `snapshot` and `join`, the class can have these hooks,
    which all citizens call at the same position of the log:

    - `due()` returns a log time in ms, at which the island calls `tick()`; or None for no call. A
      `tick` that has failed is not repeated before the object's next call.
    - `arrive(id)` is called when a citizen is added, `acclimated(id)` when it has received the
      state, and `depart(id)` when it is removed.
    - `government(number, leader)` is called when a new government begins.

    Up to 64 KiB of pickled state, a citizen copies the object after each call. Above that, it makes
    copies less often: to undo a call, it restores the last copy, and repeats the calls since then.
    So two mistakes are then found only later. A state that cannot be pickled is reported in the
    citizen's log, and a query that writes is found when the replicas are compared, which an
    embedded island never does.

    On Ray, an object above 1 MiB moves to a process of its own. To undo a call, the citizen returns
    to a paused copy of that process, and repeats up to 50 ms of calls. Allow about 80 MB of memory
    for the process itself, and up to twice the object's size while the object is copied, compared,
    or read or changed as a whole.

    The output of an object process appears in the citizen's output, although `os.getpid()` differs.
    The citizen stays responsive while a method runs there. A query that takes more than 20 ms, or
    returns more than about 1 MiB, runs in a copy of the process while other calls continue. If the
    process is killed, its citizen ends, too, and is replaced.

    Reference cycles may never be freed, because searching a large state for them would block the
    citizen. If your class drops many cycles, break them first, as in `node.parent = None`."""
    argument_bytes = native(argument_bytes)
    if type(argument_bytes) is not int or not 0 < argument_bytes <= MAX_ARGUMENT_BYTES:
        raise InvalidClass(
            f"argument_bytes must be a whole number from 1 to {MAX_ARGUMENT_BYTES}, "
            f"not {argument_bytes!r}"
        )
    options = ClassOptions(argument_bytes, bool(checks_first))

    def mark(cls: type[T]) -> type[T]:
        check_class(cls)
        setattr(cls, _MARK, tuple(options))
        return cls

    return mark if cls is None else mark(cls)


@overload
def query(method: F) -> F: ...
@overload
def query(*, waits: bool = ..., live: bool = ...) -> Callable[[F], F]: ...
def query(
    method: F | None = None, *, waits: bool = True, live: bool = False
) -> F | Callable[[F], F]:
    """Mark a method that only reads. It does not go through the log.

    ```python
    class Account:
        cents = 0

        @paxos_ray.query
        def balance(self):
            return self.cents

    print(island.actors("accounts", Account)["ann"].balance())  # 0
    ```

    With `waits=False`, a durable actor answers it even while another of its methods runs, from the
    state before that one. So it may overtake calls that are not answered yet. For a replicated
    class, this makes no difference. Raises `InvalidClass`.

    A query with `waits=False` runs on a copy of the actor. Each copy builds its own transient
    attributes, and runs the constructor or the migrations if their result is not stored yet. On
    other actors, the query can only call queries with `waits=False`. It sees collections as they
    were when it began: if a turn changes items that the query is about to load, the query runs
    again, and the actor's next turn waits for it.

    While a workflow's run is open, a query sees the actor as it was before that run. With
    `live=True`, it gets a copy of the run's own `self` instead, with its collections, as the method
    has left them when it last waited. That includes the effects of earlier signals, and nothing
    that a crash could take back. It is an ordinary query if no run has begun, if the run is paused,
    or if the run is pinned to code that lacks the query. Otherwise a pinned run's code answers it.

    A live query waits while the workflow's method computes or blocks, but never for a step. The
    host pickles `self` once for all the queries until the method goes on. A run that is not in
    memory is replayed for that, without steps, messages or log records. If `self` cannot be
    pickled, or the replay fails, the query raises `CannotSnapshot`, and the run goes on. So keep
    tasks, futures and asyncio's locks in variables, or in `transient` attributes, which the copy
    builds anew. A copy of more than a quarter of `cache_bytes` raises `TooLarge`. A replicated
    class has no runs, and refuses `live`."""
    if type(waits) is not bool:
        raise InvalidClass(f"waits must be True or False, not {waits!r}")
    if type(live) is not bool:
        raise InvalidClass(f"live must be True or False, not {live!r}")

    def mark(method: F) -> F:
        if not isinstance(method, FunctionType):
            raise InvalidClass(f"query can only mark a plain method, not {type(method).__name__}")
        setattr(method, _QUERY, True if waits else _CONCURRENT)
        if live:  # a further mark on other queries would change the fingerprints of their classes
            setattr(method, _LIVE, True)
        return method

    return mark if method is None else mark(method)


def shrinks(method: F) -> F:
    """Mark a method of a replicated class that deletes data, or adds none. It can be called
    while the island is full, when other methods raise `IslandFull`. The promise is not checked.

    Durable actors need no mark, since their growth is measured. Raises `InvalidClass`."""
    if not isinstance(method, FunctionType):
        raise InvalidClass(f"shrinks can only mark a plain method, not {type(method).__name__}")
    setattr(method, _SHRINKS, True)
    return method


def is_shrinking(method: object) -> bool:
    """Whether a method is marked with `shrinks`."""
    return hasattr(method, _SHRINKS)


def is_workflow(method: object) -> bool:
    """Whether a method is marked with `workflow`."""
    return hasattr(method, WORKFLOW_MARK)


def is_pinned(method: object) -> bool:
    """Whether a method is marked with `workflow(pinned=True)`."""
    return getattr(method, WORKFLOW_MARK, False) == PINNED


def failure_handler(method: object) -> str:
    """The name that a workflow has as its `on_failure`; empty if it has none."""
    return getattr(method, ON_FAILURE_MARK, "")


def is_concurrent(method: object) -> bool:
    """Whether a method is marked with `query(waits=False)`."""
    return getattr(method, _QUERY, False) == _CONCURRENT


def is_live(method: object) -> bool:
    """Whether a method is marked with `query(live=True)`."""
    return hasattr(method, _LIVE)


def is_query(method: object) -> bool:
    """Whether a method is marked with `query`."""
    return bool(getattr(method, _QUERY, False))


def options_of(cls: object) -> ClassOptions:
    """The arguments that the class was marked with. Raises `InvalidClass` if it was not marked."""
    marked = vars(cls).get(_MARK) if isinstance(cls, type) else None
    if marked is not None:
        return ClassOptions(*marked)
    why = "is not a class marked with @paxos_ray.replicated"
    if not isinstance(cls, type):
        if hasattr(type(cls), _MARK):
            why += f": pass the class, {type(cls).__qualname__}, and its arguments"
        raise InvalidClass(f"{cls!r} {why}")
    if hasattr(cls, _MARK):
        why += ": only its base is, so mark it as well"
    raise InvalidClass(f"{cls.__qualname__} {why}")


def unknown_method(cls: str, methods: Iterable[str], name: str, hint: str = "") -> UnknownMethod:
    """The error for a call of `name`, which lists the methods of the class called `cls`, and ends
    with `hint`."""
    why = f"{cls} has no public method {name!r}, but {', '.join(methods)}"
    if name in HOOKS:
        return UnknownMethod(f"{why}. Only the island calls a method of that name")
    return UnknownMethod(
        f"{why}. Callers only reach plain methods: to read an attribute or a property, write a "
        f"method that returns it{hint}"
    )


def methods_of(cls: type) -> dict[str, bool]:
    """The public methods by name, and whether each is a query."""
    methods = {}
    for name in dir(cls):
        if name.startswith("_") or name in HOOKS:
            continue
        method = inspect.getattr_static(cls, name)
        if isinstance(method, FunctionType):
            methods[name] = is_query(method)
    return methods


def parameters_of(cls: type) -> dict[str, list[str]]:
    """The names of the parameters of each public method, without those that `**kwargs` takes. Plain
    values."""
    named = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
    names = {}
    for name in methods_of(cls):
        parameters = list(signature_of(getattr(cls, name)).parameters.values())[1:]
        names[name] = [parameter.name for parameter in parameters if parameter.kind in named]
    return names


def hooks_of(cls: type) -> frozenset[str]:
    """The hooks that the class defines."""
    return frozenset(
        name for name in HOOKS if isinstance(inspect.getattr_static(cls, name, None), FunctionType)
    )


def check_class(cls: object) -> None:
    """Raises `InvalidClass` if the class cannot be replicated, regardless of its methods' code."""
    if not isinstance(cls, type):
        raise InvalidClass(f"only a class can be marked as replicated, not {cls!r}")
    name = cls.__qualname__
    methods, hooks = methods_of(cls), hooks_of(cls)
    for method_name in sorted((*methods, *hooks)):
        method = inspect.getattr_static(cls, method_name)
        if is_workflow(method):
            raise InvalidClass(
                f"{name}.{method_name} is a workflow, which only durable actors can have: remove "
                "@paxos_ray.replicated, and deploy the class with island.actors"
            )
        if is_live(method):
            raise InvalidClass(
                f"{name}.{method_name} has live=True, which shows the run of a workflow. A "
                "replicated class has none, and its queries see all its changes: remove that option"
            )
        if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
            raise InvalidClass(f"{name}.{method_name} is async: a replicated method cannot wait")
        if inspect.isgeneratorfunction(method):
            raise InvalidClass(
                f"{name}.{method_name} is a generator: it would run outside of the log"
            )
    for one, other in (("snapshot", "join"), ("due", "tick")):
        if (one in hooks) != (other in hooks):
            raise InvalidClass(
                f"{name} has only one of {one} and {other}: the island calls both, so define both, "
                "or give a method for callers another name"
            )
    if not methods:
        raise InvalidClass(f"{name} has no public method")


keep_names(__name__)
