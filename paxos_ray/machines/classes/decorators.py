"""Decorators that mark user classes as replicated, and functions that read the marks.

```
@paxos_ray.replicated
class Inventory:
    def __init__(self) -> None:
        self.stock: dict[str, int] = {}

    def add(self, sku: str, n: int) -> int: ...

    @paxos_ray.query
    def left(self, sku: str) -> int: ...
```
"""

import inspect
from collections.abc import Callable, Iterable
from inspect import Parameter
from types import FunctionType
from typing import Any, NamedTuple, overload

from paxos_ray.machines.errors import InvalidClass, UnknownMethod
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.checks import native
from paxos_ray.released_names import keep_names

ARGUMENT_BYTES = 1 << 20
"""The default size limit for a call's pickled arguments."""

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
    """The options passed to `replicated` for a class."""

    argument_bytes: int
    checks_first: bool


@overload
def replicated[T](cls: type[T], /) -> type[T]: ...
@overload
def replicated[T](
    *, argument_bytes: int = ..., checks_first: bool = ...
) -> Callable[[type[T]], type[T]]: ...
def replicated[T](
    cls: type[T] | None = None,
    /,
    *,
    argument_bytes: int = ARGUMENT_BYTES,
    checks_first: bool = False,
) -> type[T] | Callable[[type[T]], type[T]]:
    """Mark a class so that its instances can be deployed on an island.

    Calls to its public methods go through the log and run on every citizen, unless the method is
    marked with `query`. These methods must be deterministic: they cannot depend on the clock,
    random numbers, set order or anything external. Use `paxos_ray.context()` instead.

    Args:
        cls: The class to mark. Omit it to pass options, as in `@replicated(checks_first=True)`.
        argument_bytes: Maximum size of one call's pickled arguments, in bytes. Defaults to 1 MiB
            and can be at most 256 MiB.
        checks_first: Promise that a method never modifies the state before it raises. Failed calls
            are then not rolled back from a copy of the state, and the checks for `CannotSnapshot`
            and `QueryWrites` are skipped. This saves time when the state is many megabytes.
            Defaults to False.

    Returns:
        The same class, unchanged apart from the mark, or a decorator if `cls` is omitted.

    Raises:
        InvalidClass: The class cannot be replicated, or `argument_bytes` is invalid.

    Example:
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

    #### Restrictions on methods

    A method must not catch `RecursionError`, because a method that overflows the stack is called
    again on a larger one. To invoke a method named `call` or `watch`, use `Handle.call`.

    #### Hooks

    In addition to `bootstrap`, `session_ended`, `snapshot` and `join`, the class can define the
    following hooks. All citizens call them at the same log position.

    - `due()` returns the log time, in milliseconds, at which the island should call `tick()`, or
      None if no call is needed. A failed `tick` is not retried until the object's next call.
    - `arrive(id)` is called when a citizen is added, `acclimated(id)` when it has received the
      state, and `depart(id)` when it is removed.
    - `government(number, leader)` is called when a new government starts.

    #### Large objects

    While the pickled state is at most 64 KiB, a citizen copies the object after every call. It
    copies larger objects less often, and rolls back a call by restoring the last copy and replaying
    the calls made since. This delays the detection of two mistakes. Unpicklable state is reported
    in the citizen's log, and a query that writes is detected when the replicas are compared, which
    never happens on an embedded island.

    On Ray, an object larger than 1 MiB moves to its own process. To roll back a call, the citizen
    reverts to a paused copy of that process and replays up to 50 ms of calls. Allow about 80 MB of
    memory for the process itself, and up to twice the object's size while the object is being
    copied, compared, or read or modified in full.

    An object process's output appears in the citizen's output, although `os.getpid()` differs. The
    citizen stays responsive while a method runs in that process. A query that takes more than 20 ms
    or returns more than about 1 MiB runs in a copy of the process while other calls continue. If
    the process is killed, its citizen also exits and is replaced.

    #### Reference cycles

    Reference cycles may never be garbage collected, because scanning a large state for them would
    block the citizen. If your class discards many cycles, break them first, as in
    `node.parent = None`.
    """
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
def query[F: Callable[..., Any]](method: F) -> F: ...
@overload
def query[F: Callable[..., Any]](*, waits: bool = ..., live: bool = ...) -> Callable[[F], F]: ...
def query[F: Callable[..., Any]](
    method: F | None = None, *, waits: bool = True, live: bool = False
) -> F | Callable[[F], F]:
    """Mark a method as read-only, so that calls to it bypass the log.

    Args:
        method: The method to mark. Omit it to pass options, as in `@query(waits=False)`.
        waits: If False, a durable actor serves the query even while another of its methods is
            running, using the state from before that method. The query may therefore overtake
            pending calls. Has no effect on a replicated class. Defaults to True.
        live: If True, the query sees the current state of an open workflow run. Defaults to False,
            which shows the actor as it was before the run. A replicated class has no runs and
            rejects this option.

    Returns:
        The marked method, or a decorator if `method` is omitted.

    Raises:
        InvalidClass: `method` is not a plain method, or `waits` or `live` is not a bool.

    Example:
        ```python
        class Account:
            cents = 0

            @paxos_ray.query
            def balance(self):
                return self.cents

        print(island.actors("accounts", Account)["ann"].balance())  # 0
        ```

    #### Queries that do not wait

    On a busy actor, a query with `waits=False` runs on a copy. Each copy builds its own transient
    attributes, except for constants, and runs the constructor or the migrations if their result is
    not stored yet. On other actors, the query can call only queries with `waits=False`. It sees
    collections as they were when it started. If a turn modifies items that the query is about to
    load, the query runs again, and the actor's next turn waits for it.

    #### Live queries

    A query with `live=True` receives a copy of the run's own `self`, including its collections, as
    of the last time the workflow method waited. The copy reflects earlier signals, and contains
    nothing that a crash could undo. The query behaves like an ordinary one if no run has started,
    the run is paused, or the run is pinned to code that does not define the query. Otherwise, a
    pinned run serves the query with its pinned code.

    A live query waits while the workflow method is computing or blocking, but never waits for a
    step. The host pickles `self` once and reuses the result for all queries until the method
    resumes. A run that is not in memory is first replayed, without running steps, sending messages
    or logging.

    If `self` cannot be pickled or the replay fails, the query raises `CannotSnapshot` and the run
    continues. Keep tasks, futures and asyncio locks in local variables or in `transient`
    attributes, which the copy rebuilds. If the copy is larger than a quarter of `cache_bytes`, the
    query raises `TooLarge`. Arrays, tensors and large `bytes` do not count.
    """
    if type(waits) is not bool:
        raise InvalidClass(f"waits must be True or False, not {waits!r}")
    if type(live) is not bool:
        raise InvalidClass(f"live must be True or False, not {live!r}")

    def mark(method: F) -> F:
        if not isinstance(method, FunctionType):
            raise InvalidClass(f"query can only mark a plain method, not {type(method).__name__}")
        setattr(method, _QUERY, True if waits else _CONCURRENT)
        if live:  # setting this on other queries would change their classes' fingerprints
            setattr(method, _LIVE, True)
        return method

    return mark if method is None else mark(method)


def shrinks[F: Callable[..., Any]](method: F) -> F:
    """Mark a method of a replicated class as one that deletes data or adds none.

    The method can be called while the island is full, when other methods raise `IslandFull`. The
    island does not verify this promise. Durable actors do not need the mark, because their growth
    is measured.

    Args:
        method: The method to mark.

    Returns:
        The marked method.

    Raises:
        InvalidClass: `method` is not a plain method.
    """
    if not isinstance(method, FunctionType):
        raise InvalidClass(f"shrinks can only mark a plain method, not {type(method).__name__}")
    setattr(method, _SHRINKS, True)
    return method


def is_shrinking(method: object) -> bool:
    """Return whether a method is marked with `shrinks`."""
    return hasattr(method, _SHRINKS)


def is_workflow(method: object) -> bool:
    """Return whether a method is marked with `workflow`."""
    return hasattr(method, WORKFLOW_MARK)


def is_pinned(method: object) -> bool:
    """Return whether a method is marked with `workflow(pinned=True)`."""
    return getattr(method, WORKFLOW_MARK, False) == PINNED


def failure_handler(method: object) -> str:
    """Return the name of a workflow's `on_failure` handler, or "" if it has none."""
    return getattr(method, ON_FAILURE_MARK, "")


def is_concurrent(method: object) -> bool:
    """Return whether a method is marked with `query(waits=False)`."""
    return getattr(method, _QUERY, False) == _CONCURRENT


def is_live(method: object) -> bool:
    """Return whether a method is marked with `query(live=True)`."""
    return hasattr(method, _LIVE)


def is_query(method: object) -> bool:
    """Return whether a method is marked with `query`."""
    return bool(getattr(method, _QUERY, False))


def options_of(cls: object) -> ClassOptions:
    """Return a class's `replicated` options, or raise `InvalidClass` if it is unmarked."""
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
    """Build the error for a call to the unknown method `name`.

    The message lists the methods of the class named `cls` and ends with `hint`.
    """
    why = f"{cls} has no public method {name!r}, but {', '.join(methods)}"
    if name in HOOKS:
        return UnknownMethod(f"{why}. Only the island calls a method of that name")
    return UnknownMethod(
        f"{why}. Callers only reach plain methods: to read an attribute or a property, write a "
        f"method that returns it{hint}"
    )


def methods_of(cls: type) -> dict[str, bool]:
    """Map each public method's name to whether it is a query."""
    methods = {}
    for name in dir(cls):
        if name.startswith("_") or name in HOOKS:
            continue
        method = inspect.getattr_static(cls, name)
        if isinstance(method, FunctionType):
            methods[name] = is_query(method)
    return methods


def parameters_of(cls: type) -> dict[str, list[str]]:
    """Return each public method's parameter names as plain values, ignoring `**kwargs`."""
    named = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
    names = {}
    for name in methods_of(cls):
        parameters = list(signature_of(getattr(cls, name)).parameters.values())[1:]
        names[name] = [parameter.name for parameter in parameters if parameter.kind in named]
    return names


def hooks_of(cls: type) -> frozenset[str]:
    """Return the hooks that the class defines."""
    return frozenset(
        name for name in HOOKS if isinstance(inspect.getattr_static(cls, name, None), FunctionType)
    )


def check_class(cls: object) -> None:
    """Raise `InvalidClass` if the class cannot be replicated. Method bodies are ignored."""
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
