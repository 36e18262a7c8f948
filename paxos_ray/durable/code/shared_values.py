"""Detects mutable values that all actors on a host share.

Class attributes and default arguments look like part of an actor, but they are shared and not
persisted. Deployment warns about mutable ones, and hosts raise an alarm when they change. Hosts
also watch global variables but only log a warning, since sharing those is often intentional.
"""

import re
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from types import FunctionType
from typing import Any, Final

from paxos_ray.durable.code.class_survey import NamedValue, Survey, methods_in
from paxos_ray.machines.classes.constant_finder import (
    MAX_COST,
    Constant,
    ConstantFinder,
    Setter,
    defaults_of,
    is_data,
)
from paxos_ray.machines.pickling.annotations import annotations_of
from paxos_ray.machines.pickling.bytecode import assignments, global_names
from paxos_ray.machines.pickling.migration_identity import short_name
from paxos_ray.machines.pickling.user_modules import including_package_of

_REMEDY: Final = (
    "all actors of a host share it, and it is not stored. Set it in __init__, as an attribute of "
    "self. If sharing is intended, make it a class attribute that is marked as ClassVar"
)

_MARK: Final = re.compile(r"\b(ClassVar|Final)\b")

_COLLECTIONS: Final = (list, dict, set, deque, bytearray)

_SAMPLE: Final = 100


def is_sampled(number: int) -> bool:
    """Return whether to run an expensive check: on every call initially, then occasionally."""
    return number < _SAMPLE or number % _SAMPLE == 0


def mutable_value_warnings(survey: Survey) -> Iterator[str]:
    """Yield a warning for each shared value that is a mutable collection."""
    for value, name in _shared_values(survey):
        if isinstance(value, _COLLECTIONS):
            yield f"{name} is a mutable {type(value).__name__}: {_REMEDY}"


class _Watch:
    """Detects changes to the values that `find` collects when the watch is created.

    See `constant_guard` for the cost. Changes are not undone, because other turns use the values
    concurrently.
    """

    def __init__(self, survey: Survey, find: Callable[[_DataFinder, Survey], None]) -> None:
        finder = _DataFinder()
        with including_package_of(survey.cls), suppress(Exception):  # copies user values
            find(finder, survey)
        self.checks: dict[Callable[[], bool], str] = {}
        """Maps each "is unchanged" check to its value's name. Empty for most classes."""
        budget = MAX_COST
        for constant in finder.constants:
            if constant.cost <= budget or constant.looks_unchanged is None:
                budget -= constant.cost
                self.checks[constant.is_unchanged] = constant.name
            else:
                self.checks[constant.looks_unchanged] = constant.name

    def _changed(self) -> list[str]:
        """Return the names of the values that have changed, and stop watching them."""
        checks = self.checks
        changed = []
        for is_unchanged, name in checks.items():
            try:
                if not is_unchanged():
                    changed.append(name)
            except Exception:  # noqa: BLE001 - only new or changed values are compared
                changed.append(name)
        if changed:
            self.checks = {check: name for check, name in checks.items() if name not in changed}
        return changed


class SharedValueWatch(_Watch):
    """Watches class attributes and default arguments."""

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey, _DataFinder.watch_shared)

    def alarms(self) -> list[str]:
        """Return an alarm for each value that has changed. Called after a turn."""
        return [f"a call has changed {name}: {_REMEDY}" for name in self._changed()]


class GlobalValueWatch(_Watch):
    """Watches global variables. One that starts as None or `{}` is treated as a cache."""

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey, _DataFinder.watch_globals)
        self._turns = count()

    def warnings(self) -> list[str]:
        """Return a warning for each variable that changed in this turn or an earlier one."""
        turn = next(self._turns)
        if not is_sampled(turn):  # many classes use a large global table
            return []
        return [
            f"a call has changed {name}. Each host has its own copy, which is not stored: keep it "
            "in an attribute of self, or in an object of the island. For a cache, use "
            "functools.cache"
            for name in self._changed()
        ]


class _DataFinder(ConstantFinder):
    """Finds data without following code, which would lead to every other value."""

    @property
    def constants(self) -> list[Constant]:
        return self._constants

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

    def watch_shared(self, survey: Survey) -> None:
        for value, name in _shared_values(survey):
            self.visit(value, name, _no_undo)
        all_assignments = [assignments(function.__code__) for function in survey.functions]
        assigned = {name for each in all_assignments for name in each.attributes | each.of_locals}
        for cls in survey.classes:
            for name in _class_attributes(cls, survey):
                # An attribute that starts as None is set lazily, such as a per-host model.
                if name not in assigned or vars(cls)[name] is None:
                    continue
                for heir in survey.classes:
                    if cls in heir.__mro__:
                        self._watch_attribute(heir, name, _attribute_name(heir, name))

    def _class(self, cls: type) -> None:
        pass

    def _function(self, function: FunctionType) -> None:
        pass

    def _watch_cache(self, function: Any, name: str) -> None:
        pass

    def _watch_pickle(self, value: Any, name: str, setter: Setter) -> None:
        if not isinstance(value, Random):
            super()._watch_pickle(value, name, setter)


def _no_undo(value: Any) -> None:
    """The `Setter` of all watched values. See `_Watch`."""


def _shared_values(survey: Survey) -> Iterator[NamedValue]:
    for cls in survey.classes:
        methods = list(methods_in(cls))
        is_inner = "." in short_name(cls.__qualname__)
        if is_inner and not methods and cls not in survey.cls.__mro__:
            continue  # it only holds settings, like an inner `Config` class
        for name in _class_attributes(cls, survey):
            yield NamedValue(vars(cls)[name], _attribute_name(cls, name))
        for method in methods:
            for name, value in defaults_of(method).items():
                yield NamedValue(value, f"the default of `{name}` in `{method.__qualname__}`")


def _attribute_name(cls: type, name: str) -> str:
    return f"the class attribute `{cls.__qualname__}.{name}`"


def _class_attributes(cls: type, survey: Survey) -> list[str]:
    """Return the names of the data attributes in a class body.

    Omits attributes that the class or a base marks as shared, and those that configure an installed
    base class, such as pydantic's `model_config`.
    """
    marked = {name for base in cls.__mro__ for name in _marked(base)}
    for base in cls.__mro__:
        if base not in survey.classes:
            marked.update(vars(base).copy())
    marked.add("_sa_class_manager")  # SQLAlchemy adds it to each model
    return [name for name in vars(cls).copy() if is_data(cls, name) and name not in marked]


def _marked(cls: type) -> list[str]:
    with suppress(Exception):  # this evaluates the annotations
        return [name for name, hint in annotations_of(cls).items() if _MARK.search(str(hint))]
    return []
