"""The values of `transient(constant=True)` attributes, which outlive their actor's object.

A host can have several objects for one actor: the one that serves its turns, a run's, and the
copies that serve queries. Each has a `Constant` in its `__dict__` for each such attribute, even
before the value is built, so removing that entry in any way discards the value. The constants of
one actor share a `Cell`. A turn that discards a value commits a new cell with its state, so a copy
of an earlier state keeps the old one.

A value must not carry changes that could still be rolled back. It enters a cell in one of two ways:

- Most builders read only a few immutable attributes, such as a path. Their value is shared
  immediately, along with these *inputs*, and serves any object that has the same ones.
- Any other value is shared once its turn has turned out to change nothing, or is committed.

A value that holds a mutable part of its object would change with that object, so it is shared only
if the object is a copy, which never changes.
"""

import asyncio
import dis
import gc
import inspect
import threading
from collections.abc import Awaitable, Callable
from enum import Enum
from functools import lru_cache, partial
from itertools import pairwise
from pathlib import PurePath
from types import CodeType, FunctionType, NoneType
from typing import Any, Final, NamedTuple

from paxos_ray.durable.unstored.references import COLLECTIONS, mutable_parts
from paxos_ray.machines.classes.running_method import shared_loop_threads
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.values.scalar_types import ATOMS

BUILD_WAIT_S: Final = 60.0
"""How long to wait for another thread's build, which may be stuck, before starting another."""

type _Inputs = tuple[tuple[type, object], ...]


class _Built(NamedTuple):
    """A value, with its builder's inputs if they are known."""

    value: Any
    inputs: _Inputs | None


class Cell:
    """Holds the value that an actor's objects share, once there is one."""

    __slots__ = ("built", "lock")

    def __init__(self, built: _Built | None = None) -> None:
        self.built = built
        self.lock = threading.RLock()


class Constant:
    """One object's constant attribute `name`, which the method `make` builds.

    `is_committed` says whether the object started its turn or run with the state that `cell`
    belongs to.
    """

    def __init__(
        self,
        name: str,
        make: Callable[[Any], Any],
        cell: Cell | None = None,
        is_committed: bool = False,
    ) -> None:
        self._name = name
        self._make = make
        self.cell = cell or Cell()
        self._is_committed = is_committed
        self._built: _Built | None = None
        self._is_in_foreign_loop = False
        self.holds_state = False
        """Whether the value refers to a mutable part of the object."""

    def __reduce__(self) -> tuple[Any, ...]:
        return NoneType, ()  # a pickled or deep-copied actor builds its own value

    def get(self, actor: object, build: Callable[[object], Any]) -> Any:
        """Return the value, and call `build` if there is none. May raise `InvalidClass`."""
        if (built := self._built) is None:
            lock = self.cell.lock
            is_locked = lock.acquire(timeout=BUILD_WAIT_S)
            try:
                built = self._built = self._built or self._find_or_build(actor, build)
            finally:
                if is_locked:
                    lock.release()
        return built.value

    def set(self, actor: object, value: Any) -> None:
        """Assign the value of a new constant. May raise `InvalidClass`."""
        self._examine(actor, value)
        self._built = _Built(value, _inputs_of(self._make, actor))

    def share(self, is_copy: bool) -> None:
        """Share the value after a turn that changed nothing."""
        if self._is_committed and self.cell.built is None:
            self.cell.built = self._shareable(is_copy)

    def commit(self, actor: object) -> Cell:
        """Return the cell for the object's current state, which is about to be committed."""
        if self._is_committed and self._shareable(is_copy=False) is None:
            return self.cell
        self.cell = self.cell_for_copy(actor)
        self._is_committed = True
        return self.cell

    def cell_for_copy(self, actor: object) -> Cell:
        """Return a cell for a copy of the object's current state, which may not be committed."""
        shared = self.cell.built
        if (own := self._shareable(is_copy=False)) is not None:
            return self.cell if own is shared else Cell(own)
        is_valid = self._is_committed and shared is not None
        return self.cell if is_valid or _inputs_of(self._make, actor) is not None else Cell()

    def _shareable(self, is_copy: bool) -> _Built | None:
        built = self._built
        if built is None or self._is_in_foreign_loop or (self.holds_state and not is_copy):
            return None
        if isinstance(task := built.value, asyncio.Future):
            has_result = task.done() and not task.cancelled() and task.exception() is None
            return built if has_result else None
        return built

    def _find_or_build(self, actor: object, build: Callable[[object], Any]) -> _Built:
        inputs = _inputs_of(self._make, actor)
        # In a workflow method, for example, the builder may await steps that a replay expects.
        is_off_loop = threading.get_ident() not in shared_loop_threads
        shared = self.cell.built
        if shared and shared.inputs == inputs and (inputs is not None or self._is_committed):
            if not (is_off_loop and isinstance(shared.value, asyncio.Future)):
                return shared
        value = build(actor)
        if inspect.iscoroutine(value):
            self._is_in_foreign_loop = is_off_loop
            built = _Built(asyncio.ensure_future(self._finish(actor, value, inputs)), inputs)
            built.value.add_done_callback(partial(self._on_finished, built))
            return built
        built = _Built(value, inputs)
        if inputs is None:
            self._examine(actor, value)
        else:
            self.cell.built = built
        return built

    async def _finish(self, actor: object, building: Awaitable[Any], inputs: _Inputs | None) -> Any:
        value = await building
        if inputs is None:
            self._examine(actor, value)
        return value

    def _on_finished(self, built: _Built, task: asyncio.Future[Any]) -> None:
        if task.cancelled() or task.exception() is not None:
            self._built = None
        elif built.inputs is not None and not self._is_in_foreign_loop:
            self.cell.built = built

    def _examine(self, actor: object, value: object) -> None:
        """Set `holds_state`, or raise `InvalidClass` if the value refers to the actor."""
        parts = mutable_parts([value], actor)
        modules = {str(type(part).__module__) for part in parts.objects.values()}
        if id(actor) in parts.objects or any(module.startswith(COLLECTIONS) for module in modules):
            raise InvalidClass(
                f"the constant `{self._name}` refers to `self` or one of its collections, which a "
                "rollback replaces. Give it the values that it needs instead of `self` or a "
                "method, or remove constant=True"
            )
        self.holds_state = parts.overlap(mutable_parts(gc.get_referents(actor), actor))


def _inputs_of(make: Callable[[Any], Any], actor: object) -> _Inputs | None:
    """Return all that a builder can read from an actor, or None unless it is all immutable."""
    names = _attributes_read(make.__code__) if type(make) is FunctionType else None
    if names is None:
        return None
    values = [inspect.getattr_static(actor, name, NotImplemented) for name in names]
    if not all(map(_is_immutable, values)):
        return None
    return tuple((type(value), value) for value in values)


def _is_immutable(value: object) -> bool:
    if type(value) is tuple:
        return all(map(_is_immutable, value))
    return type(value) in ATOMS or isinstance(value, PurePath | Enum)


@lru_cache
def _attributes_read(method: CodeType) -> tuple[str, ...] | None:
    """Return the attributes of `self` that a method reads, or None if it uses `self` otherwise."""
    if not method.co_argcount or (own := method.co_varnames[0]) in method.co_cellvars:
        return None
    names = []
    for instruction, following in pairwise(dis.get_instructions(method)):
        # Some instructions name two variables. The second ends up on top of the stack.
        argument = instruction.argval
        variables = argument if type(argument) is tuple else (argument,)
        if instruction.opcode in dis.haslocal and own in variables:
            if following.opname != "LOAD_ATTR" or own in variables[:-1]:
                return None
            names.append(following.argval)
    return tuple(names)
