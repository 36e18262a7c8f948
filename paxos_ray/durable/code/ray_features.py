"""Finds the features of Ray actors that a class relies on, but that durable actors lack."""

import asyncio
import dis
import inspect
from collections.abc import Iterator
from itertools import pairwise, product
from types import FunctionType
from typing import Any, Final

from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.ray_handles import OWN_HANDLE_ADVICE
from paxos_ray.machines.classes.decorators import is_workflow
from paxos_ray.machines.user_code.bytecode import methods_in, nested_code

_PRIMITIVES: Final = (
    "Event",
    "Condition",
    "Queue",
    "LifoQueue",
    "PriorityQueue",
    "Lock",
    "Semaphore",
    "BoundedSemaphore",
)
_WAITS: Final = "wait", "wait_for", "get", "acquire"
_NOTIFIES: Final = "set", "notify", "notify_all"
_WAKES: Final = *_NOTIFIES, "put", "put_nowait", "release"
_KEEPS: Final = {"append", "put", "put_nowait", "add"}
_SEEDS: Final = ("random", "seed"), ("torch", "manual_seed")

_INTERLEAVING_ADVICE: Final = (
    "a durable actor's methods do not interleave, so one that waits for another hangs. Make the "
    "waiting method a workflow that awaits context().receive(...), and signal its run. To read "
    "from a busy actor, use @paxos_ray.query(waits=False)"
)


def ray_feature_warnings(given: Any) -> Iterator[str]:
    """Yield the warnings for a class, which may be marked with `@ray.remote`."""
    cls, _ = unwrap(given)
    name = cls.__qualname__
    if hasattr(cls, "__ray_shutdown__"):
        yield (
            f"`{name}.__ray_shutdown__` is never called, because a durable actor has no process of "
            "its own. Subprocesses and other resources that it would release will leak. Release "
            "them in the method or step that acquires them"
        )
    options = getattr(given, "_default_options", {}) if given is not cls else {}
    if (options.get("max_concurrency") or 1) > 1 or options.get("concurrency_groups"):
        option = "concurrency_groups" if options.get("concurrency_groups") else "max_concurrency"
        yield f"{option} of `{name}` is ignored: {_INTERLEAVING_ADVICE}"
    functions = {each.__name__: each for base in cls.__mro__[::-1] for each in methods_in(base)}
    for waiter, attribute, waker in _waits_between(cls, functions):
        wait = f"`{name}.{waiter}` can wait on `self.{attribute}` for `{waker}`"
        yield f"{wait}, but {_INTERLEAVING_ADVICE}"
    if "__init__" in functions:
        yield from _constructor_warnings(name, functions["__init__"])
    names = {method: set(_names_in(function)) for method, function in functions.items()}
    for method, function in functions.items():
        is_ordinary = not is_workflow(inspect.getattr_static(cls, method, function))
        if method[0] != "_" and is_ordinary and "create_future" in names[method]:
            # A method that keeps its future in a container leaves it for another call or task.
            if names[method] & _KEEPS and any("set_result" in each for each in names.values()):
                yield f"`{name}.{method}` can wait on a future, but {_INTERLEAVING_ADVICE}"
        if {"get_runtime_context", "current_actor"} <= names[method]:
            yield f"`{name}.{method}` uses Ray's current_actor. {OWN_HANDLE_ADVICE}"
        count = getattr(inspect.getattr_static(cls, method, None), "__ray_num_returns__", None)
        if type(count) is int and count > 1:
            yield (
                f"`{name}.{method}` has num_returns={count}, but a call has a single response. "
                f"Unpack its result instead, as in `a, b = actor.{method}()`"
            )


def _constructor_warnings(name: str, constructor: FunctionType) -> Iterator[str]:
    """Yield the warnings for what a constructor sets up outside of the actor's state."""
    if {"create_task", "ensure_future"} & set(_names_in(constructor)):
        yield (
            f"`{name}.__init__` starts an asyncio task, but a durable actor has no event loop "
            "between its turns. For background work, set a timer with context().every(...)"
        )
    if any(path[-2:] in _SEEDS for path in _global_paths_in(constructor)):
        yield (
            f"`{name}.__init__` seeds a global random number generator, which a host's actors "
            "share and do not store. If later calls must be reproducible, keep a generator in an "
            "attribute, or seed the global one in each call and run one actor per host"
        )


def _global_paths_in(function: FunctionType) -> Iterator[tuple[str, ...]]:
    """Yield the dotted names that begin with a global, such as `("np", "random", "seed")`."""
    path: tuple[str, ...] = ()
    for instruction in dis.get_instructions(function):
        is_attribute = path and instruction.opname in ("LOAD_ATTR", "LOAD_METHOD")
        if instruction.opname == "LOAD_GLOBAL" or is_attribute:
            yield (path := (*(path if is_attribute else ()), instruction.argval))
        else:
            path = ()


def _waits_between(cls: type, functions: dict[str, FunctionType]) -> Iterator[tuple[str, str, str]]:
    """Yield each method that waits on an asyncio primitive, its attribute, and who wakes it.

    Private methods may run as tasks within one turn, and workflows have their own rules.
    """
    attributes = {name for each in functions.values() for name in _primitives_set_by(each)}
    for name, field in getattr(cls, "__dataclass_fields__", {}).items():
        if any(field.default_factory is getattr(asyncio, kind) for kind in _PRIMITIVES):
            attributes.add(name)
    if not attributes:
        return
    names = {method: list(_names_in(function)) for method, function in functions.items()}
    public = [
        method
        for method, function in functions.items()
        if method[0] != "_" and not is_workflow(inspect.getattr_static(cls, method, function))
    ]

    def calls(method: str, attribute: str, verbs: tuple[str, ...], helpers: bool = True) -> bool:
        used = [name for name in names[method] if helpers and name[0] == "_" and name in names]
        pairs = (pair for each in (method, *used) for pair in pairwise(names[each]))
        return any(owner == attribute and verb in verbs for owner, verb in pairs)

    for attribute in sorted(attributes):
        for waiter, waker in product(public, repeat=2):
            if waiter == waker:  # as in a barrier, where a later call wakes the earlier ones
                wakes = calls(waker, attribute, _NOTIFIES, helpers=False)
            else:  # a method that also releases what it acquires waits for no other
                is_balanced = calls(waiter, attribute, ("release",))
                wakes = calls(waker, attribute, _WAKES) and not is_balanced
            if wakes and calls(waiter, attribute, _WAITS):
                yield waiter, attribute, waker
                break


def _primitives_set_by(function: FunctionType) -> Iterator[str]:
    """Yield the attributes that a function sets as in `self.ready = asyncio.Event()`."""
    primitives = [getattr(asyncio, name) for name in _PRIMITIVES]
    is_primitive = False
    for before, instruction in pairwise(dis.get_instructions(function)):
        name = instruction.argval
        if instruction.opname.startswith("STORE_"):
            if is_primitive and instruction.opname == "STORE_ATTR":
                yield name
            is_primitive = False
        elif type(name) is str and name in _PRIMITIVES:
            is_imported = any(function.__globals__.get(name) is each for each in primitives)
            is_primitive |= is_imported or before.argval == "asyncio"


def _names_in(function: FunctionType) -> Iterator[str]:
    """Yield the global and attribute names that a function uses, in order."""
    for block in nested_code(function.__code__):
        yield from (
            each.argval for each in dis.get_instructions(block) if each.opcode in dis.hasname
        )
