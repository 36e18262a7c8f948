"""Detects mutable values that all actors on a host share.

Class attributes and default arguments look like part of an actor, but they are shared and not
persisted. Hosts undo a turn's change to one, and fail the turn. Hosts also watch global variables
but only log a warning, since sharing those is often intentional.
"""

import ast
import re
import sys
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache, partial
from itertools import count
from types import FunctionType
from typing import Any, Final
from weakref import WeakValueDictionary

from paxos_ray.machines.errors import ConstantChanged
from paxos_ray.machines.user_code.annotations import annotations_of
from paxos_ray.machines.user_code.bytecode import assignments, global_names, methods_in
from paxos_ray.machines.user_code.checks.class_survey import Survey
from paxos_ray.machines.user_code.checks.constant_finder import (
    Constant,
    ConstantFinder,
    Setter,
    defaults_of,
    is_data,
    within_budget,
)
from paxos_ray.machines.user_code.digests.fingerprint import short_name
from paxos_ray.machines.user_code.function_text import syntax_of
from paxos_ray.machines.user_code.reductions.process_values import is_generator, is_seeded
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module
from paxos_ray.system.fork_safety import module_lock

REMEDY: Final = (
    "all actors of a host share it, and it is not stored. Set it in __init__, as an attribute of "
    "self. If sharing is intended, make it a class attribute that is marked as ClassVar"
)

_MARK: Final = re.compile(r"\b(ClassVar|Final)\b")

_COLLECTIONS: Final = (list, dict, set, deque, bytearray)

_SAMPLE: Final = 100

_watches: WeakValueDictionary[object, _ClassWatch] = WeakValueDictionary()
_lock = module_lock(globals(), "_lock", threading.RLock)


def is_sampled(number: int) -> bool:
    """Return whether to run an expensive check: on every call initially, then occasionally."""
    return number < _SAMPLE or number % _SAMPLE == 0


class ClassGuard:
    """Guards the class attributes and default arguments of a survey's classes during turns.

    Turns run concurrently, so there is no telling which one made a change. Every turn that was
    running therefore fails: it may have made the change, or seen it. A change between turns, as by
    a step or by an embedding program, is kept and reported.

    Without `is_enforced`, every change is kept and reported. That is for code that an earlier
    release deployed, whose `ClassVar` marks may be lost, and whose open runs must finish.
    """

    def __init__(self, survey: Survey, is_enforced: bool) -> None:
        self._is_enforced = is_enforced
        self._undone_before: dict[object, list[int]] = {}  # by turn, and then by watch
        self._reported: set[str] = set()
        self._alarms: list[str] = []
        watches = (_watch_of(cls, survey, is_enforced) for cls in survey.classes)
        self.watches = [watch for watch in watches if watch.constants]
        """Empty for most classes, whose turns need not call the guard."""

    @classmethod
    def of_bases(cls, actor: type, is_enforced: bool) -> ClassGuard:
        """Guard only an actor's class and bases, since the program may use its other classes."""
        with including_package_of(actor):
            bases = [base for base in actor.__mro__ if is_user_module(base.__module__)]
        methods = [method for base in bases for method in methods_in(base)]
        return cls(Survey(actor, bases, methods, []), is_enforced)

    def enter(self, turn: object) -> None:
        """Start to guard a turn, which must `leave` afterward."""
        if self._is_enforced:
            with _lock:
                for watch in self.watches:
                    if not watch.turns and (changed := watch.changed()):
                        self._report(changed)
                        watch.remember()
                    watch.turns += 1
                self._undone_before[turn] = [watch.undone for watch in self.watches]

    def check(self, turn: object) -> None:
        """Undo any change, and raise `ConstantChanged` if there was one since `enter`."""
        if self._is_enforced:
            with _lock:
                names = [
                    watch.last_undone
                    for watch, before in zip(self.watches, self._undone_before[turn], strict=True)
                    if watch.undo() != before
                ]
            if names:
                raise ConstantChanged(
                    f"{names[0]} was changed by this call or a concurrent one, and the change was "
                    f"undone: {REMEDY}"
                )

    def leave(self, turn: object) -> list[str]:
        """Undo any change by a turn that has failed, and return the new alarms."""
        with _lock:
            is_guarded = self._undone_before.pop(turn, None) is not None
            for watch in self.watches:
                if is_guarded:
                    watch.undo()
                    watch.turns -= 1
                elif not self._is_enforced:
                    self._report(watch.forget_changed())
            alarms, self._alarms = self._alarms, []
        return alarms

    def _report(self, changed: Iterable[Constant]) -> None:
        for name in sorted({constant.name for constant in changed} - self._reported):
            self._reported.add(name)
            self._alarms.append(f"{name} has changed: {REMEDY}")


class _Watch:
    """Detects changes to `constants`. See `ConstantGuard` for the cost."""

    constants: list[Constant]
    """Empty for most classes."""

    def changed(self) -> list[Constant]:
        """Return the constants that have changed."""
        changed = []
        for constant in self.constants:
            try:
                if not (constant.is_unchanged() or constant.is_equal()):
                    changed.append(constant)
            except Exception:  # noqa: BLE001 - only new or changed values are compared
                changed.append(constant)
        return changed

    def forget_changed(self) -> list[Constant]:
        """Return a constant for each value that has changed, and stop watching those values."""
        changed = {constant.name: constant for constant in self.changed()}
        if changed:
            self.constants = [each for each in self.constants if each.name not in changed]
        return list(changed.values())


class _ClassWatch(_Watch):
    """Watches a class's default arguments, its `attributes`, and the names in `assigned`.

    Attributes:
        turns: The number of running turns that use the class.
        undone: How many times a change has been undone.
        last_undone: The name of the last such value.
    """

    def __init__(self, cls: type, attributes: list[str], assigned: list[str]) -> None:
        self._cls = cls
        self._attributes = attributes
        self._assigned = assigned
        self.turns = 0
        self.undone = 0
        self.last_undone = ""
        self.remember()

    def remember(self) -> None:
        """Take the current values as the ones to keep."""
        finder = _DataFinder()
        with including_package_of(self._cls), suppress(Exception):  # copies user values
            finder.watch_class(self._cls, self._attributes, self._assigned)
        self.constants = within_budget(finder.constants)

    def undo(self) -> int:
        """Restore the values that have changed, and return `undone`."""
        if changed := self.changed():
            self.undone += 1
            self.last_undone = changed[0].name
            for constant in changed:
                with suppress(Exception):  # it may run the user's code
                    constant.restore()
            self.remember()  # some values cannot be restored
        return self.undone


def _watch_of(cls: type, survey: Survey, is_shared: bool) -> _ClassWatch:
    """Return a class's watch.

    The hosts and groups in a process may run the same class, and must agree on its values.
    """
    is_inner = "." in short_name(cls.__qualname__)
    if is_inner and not any(methods_in(cls)) and cls not in survey.cls.__mro__:
        return _ClassWatch(cls, [], [])  # it only holds settings, like an inner `Config` class
    bases = (base for base in cls.__mro__ if base in survey.classes)
    inherited = {name for base in bases for name in unshared_attributes(base, survey)}
    attributes = unshared_attributes(cls, survey)
    assigned = sorted(_assigned_names(survey) & inherited - _marked_in(cls)) if inherited else []
    key = id(cls), tuple(attributes), tuple(assigned)
    with _lock:
        watch = _watches.get(key) if is_shared else None
        watch = watch or _ClassWatch(cls, attributes, assigned)
        return _watches.setdefault(key, watch) if is_shared else watch


class GlobalValueWatch(_Watch):
    """Watches global variables. One that starts as None or `{}` is treated as a cache."""

    def __init__(self, survey: Survey) -> None:
        finder = _DataFinder()
        with including_package_of(survey.cls), suppress(Exception):  # copies user values
            finder.watch_globals(survey)
        self.constants = within_budget(finder.constants)
        self._turns = count()

    def warnings(self) -> list[str]:
        """Return a warning for each variable that changed in this turn or an earlier one."""
        turn = next(self._turns)
        if not is_sampled(turn):  # many classes use a large global table
            return []
        return [
            f"a call has changed {each.name}. Each host has its own copy, which is not stored: "
            "keep it in an attribute of self, or in an object of the island. For a cache, use "
            "functools.cache"
            for each in self.forget_changed()
        ]


class _DataFinder(ConstantFinder):
    """Finds data without following code, which would lead to every other value."""

    def watch_globals(self, survey: Survey) -> None:
        for function in survey.functions:
            scope = function.__globals__
            assigned = assignments(function.__code__).globals
            for name in global_names(function.__code__):
                value = scope.get(name)
                label = f"global `{name}` of module `{function.__module__}`"
                is_cache = value is None or (isinstance(value, dict) and not value)
                if is_cache:
                    continue
                if isinstance(value, (*_COLLECTIONS, count)):
                    self.visit(value, label, _no_undo)
                if name in assigned and type(value) is not bool:  # such as `is_loaded`
                    self._watch_binding(label, partial(scope.get, name), _no_undo)

    def watch_class(self, cls: type, attributes: list[str], assigned: list[str]) -> None:
        for name in assigned:
            self._watch_attribute(cls, name, _attribute_name(cls, name))
        for name in attributes:
            self.visit(vars(cls).get(name), _attribute_name(cls, name), partial(setattr, cls, name))
        for method in methods_in(cls):
            for name, value in defaults_of(method).items():
                label = f"the default of `{name}` in `{method.__qualname__}`"
                self.visit(value, label, partial(_set_default, method, name))

    def _class(self, cls: type) -> None:
        pass

    def _function(self, function: FunctionType) -> None:
        pass

    def _watch_cache(self, function: Any, name: str) -> None:
        pass

    def _installed_object(self, value: Any, name: str, setter: Setter | None) -> None:
        if not is_generator(value):
            super()._installed_object(value, name, setter)
        elif setter is not None and is_seeded(value):  # each new host would repeat its numbers
            self._watch_pickle(value, name, setter)


def _no_undo(value: Any) -> None:
    """The `Setter` of global variables, whose changes are not undone."""


def _set_default(function: FunctionType, name: str, value: Any) -> None:
    keywords = function.__kwdefaults__ or {}
    if name in keywords:
        keywords[name] = value
    else:
        defaults = defaults_of(function) | {name: value}
        function.__defaults__ = tuple(defaults[each] for each in defaults if each not in keywords)


def _attribute_name(cls: type, name: str) -> str:
    return f"the class attribute `{cls.__qualname__}.{name}`"


def unshared_attributes(cls: type, survey: Survey) -> list[str]:
    """Return the names of the data attributes in a class body that methods must not change.

    Omits attributes that the class or a base marks as shared, those that are set lazily, such as a
    per-host model, and those that configure an installed base class, such as `model_config`.
    """
    exempt = _marked_in(cls)
    for base in cls.__mro__:
        if base not in survey.classes:
            exempt.update(vars(base).copy())
    exempt.add("_sa_class_manager")  # SQLAlchemy adds it to each model
    values = vars(cls).copy()
    names = [n for n in values if values[n] is not None and is_data(cls, n) and n not in exempt]
    # A class that has already run in this process no longer has None in such an attribute.
    lazy = _assigned_names(survey).intersection(names) if names else set()
    lazy = lazy and lazy.intersection(_none_in_source(cls, survey))
    return [name for name in names if name not in lazy]


def _assigned_names(survey: Survey) -> set[str]:
    """Return the attributes that the code may assign to on a class."""
    found = (assignments(function.__code__) for function in survey.functions)
    return {name for each in found for name in each.attributes | each.of_locals}


def _none_in_source(cls: type, survey: Survey) -> set[str]:
    """Return the attributes that the source of a class, or of its bases, sets to None."""
    bases = [base for base in cls.__mro__ if base in survey.classes]
    modules = {base.__module__ for base in bases}
    files = {each.__code__.co_filename for each in survey.functions if each.__module__ in modules}
    files |= {getattr(sys.modules.get(module), "__file__", None) or "" for module in modules}
    names = {base.__name__ for base in bases}
    pairs = (pair for file in files for pair in _none_attributes(syntax_of(file)))
    return {name for owner, name in pairs if owner in names}


@lru_cache(maxsize=16)
def _none_attributes(tree: ast.Module) -> list[tuple[str, str]]:
    """Return the class and name of each attribute that a file's class bodies set to None."""
    found = []
    for node in (each for each in ast.walk(tree) if isinstance(each, ast.ClassDef)):
        for statement in node.body:
            match statement:
                case ast.Assign([ast.Name(name)], ast.Constant(None)):
                    found.append((node.name, name))
                case ast.AnnAssign(ast.Name(name), _, ast.Constant(None)):
                    found.append((node.name, name))
    return found


def _marked_in(cls: type) -> set[str]:
    """Return the attributes that a class or its bases annotate as `ClassVar` or `Final`."""
    marked: set[str] = set()
    for base in cls.__mro__:
        with suppress(Exception):  # this evaluates the annotations
            marked.update(n for n, hint in annotations_of(base).items() if _MARK.search(str(hint)))
    return marked
