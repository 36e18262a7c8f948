"""Warns when an ordinary query reads an attribute that an open run has changed.

The attributes are found by inspecting the code of the query and of the methods and properties that
it uses, so the query itself runs as it would on any host.
"""

import dis
import inspect
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import pairwise
from types import CodeType
from typing import Any
from weakref import WeakKeyDictionary

from paxos_ray.durable.collections.base import DurableCollection
from paxos_ray.durable.host.slots import Turn
from paxos_ray.durable.runtime.loaded_run import LoadedRun
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.states.state_pickling import state_digest
from paxos_ray.machines.classes.decorators import is_live

_MISSING = object()


class StaleQueries:
    """Detects stale queries on one host.

    `warned` contains the (group, query) pairs that were already reported.
    """

    def __init__(self, runner: Runner, warned: set[tuple[str, str]]) -> None:
        self._runner = runner
        self._warned = warned
        self._reads: dict[str, set[str]] = {}
        code = runner.code
        for name in code.queries if code.workflows else ():
            if not is_live(code.functions.get(name)):
                self._reads[name] = _attributes_read(code.cls, name) - set(code.transients)
        self._first: WeakKeyDictionary[LoadedRun, dict[str, object]] = WeakKeyDictionary()
        self._changed: dict[str, set[str]] = {}  # keyed by the key of an actor with an open run

    def note_loaded(self, run: LoadedRun) -> None:
        """Record the attributes of a run's actor before the workflow method is called."""
        self._first[run] = {name: _summary(run, name) for name in self._watched()}

    def note_activation(self, key: str, run: LoadedRun | None) -> None:
        """Record which attributes differ after an activation. `run` is None if it ended."""
        if run is None:
            self._changed.pop(key, None)
            return
        first = self._first.get(run, {})
        changed = {
            name for name in self._watched() & first.keys() if _summary(run, name) != first[name]
        }
        self._changed[key] = changed

    def note_query(self, turn: Turn) -> None:
        """Warn if a query on the actor's stored state reads a stale attribute."""
        stale = self._reads.get(turn.method, set()) & self._changed.get(turn.actor.key, set())
        actor = turn.actor.slot.actors.get(turn.actor.key)
        query = self._runner.name, turn.method
        if stale and actor is not None and actor.run is not None and query not in self._warned:
            self._warned.add(query)
            self._runner.warn(
                f"the query {turn.method} reads `self.{min(stale)}`, which an open run has "
                "changed. It sees the actor as it was before that run. To see the run's changes, "
                "mark it with @paxos_ray.query(live=True)"
            )

    def _watched(self) -> set[str]:
        group = self._runner.name
        reads = (each for name, each in self._reads.items() if (group, name) not in self._warned)
        return set().union(*reads)


def _summary(run: LoadedRun, name: str) -> object:
    """Return a value that changes with the attribute. For a collection, its length."""
    with suppress(Exception):  # a warning must not fail a run
        value = inspect.getattr_static(run.instance.object, name, _MISSING)
        if inspect.ismemberdescriptor(value):
            value = getattr(run.instance.object, name, _MISSING)
        if isinstance(value, DurableCollection):
            return len(value)
        return None if value is _MISSING else state_digest(value)
    return None


def _attributes_read(cls: type, query: str) -> set[str]:
    """Return the attributes of `self` that a query reads, even via methods or properties."""
    attributes = set()
    seen = {query}
    waiting = [query]
    while waiting:
        name = waiting.pop()
        code = getattr(_function_of(inspect.getattr_static(cls, name, None)), "__code__", None)
        if code is None:
            attributes.add(name)
        elif code.co_argcount:
            found = set(_loaded_from(code.co_varnames[0], code)) - seen
            seen |= found
            waiting += found
    return attributes


def _function_of(member: Any) -> Callable[..., Any] | None:
    if isinstance(member, property):
        member = member.fget
    elif isinstance(member, cached_property):
        member = member.func
    return inspect.unwrap(member) if inspect.isfunction(member) else None


def _loaded_from(variable: str, code: CodeType) -> Iterator[str]:
    """Yield the attributes that code and its inner functions load from a variable."""
    instructions = (each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG")
    for load, use in pairwise(instructions):
        # One instruction can have two variables.
        name = load.argval[-1] if isinstance(load.argval, tuple) and load.argval else load.argval
        is_variable = "LOAD_FAST" in load.opname or load.opname == "LOAD_DEREF"
        if is_variable and name == variable and use.opname == "LOAD_ATTR":
            yield use.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType) and variable in constant.co_freevars:
            yield from _loaded_from(variable, constant)
