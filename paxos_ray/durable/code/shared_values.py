"""Class attributes and default arguments look like parts of an actor, but all actors of a host
share them, and they are not stored. A deployment warns of mutable ones, and a host watches them.
It watches global variables, too, but only warns of those, since sharing them is often intended."""

from __future__ import annotations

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
    """Whether to make a costly check on this occasion: at first on each, and then on a few."""
    return number < _SAMPLE or number % _SAMPLE == 0


def mutable_value_warnings(survey: Survey) -> Iterator[str]:
    """A warning for each shared value that is a mutable collection."""
    for value, name in _shared_values(survey):
        if isinstance(value, _COLLECTIONS):
            yield f"{name} is a mutable {type(value).__name__}: {_REMEDY}"


class _Watch:
    """Compares the values that `find` collects with those at its creation, at the cost that
    `constant_guard` describes. It undoes nothing, since other turns use them meanwhile."""

    def __init__(self, survey: Survey, find: Callable[[_DataFinder, Survey], None]) -> None:
        finder = _DataFinder()
        with including_package_of(survey.cls), suppress(Exception):  # it copies users' values
            find(finder, survey)
        self.checks: dict[Callable[[], bool], str] = {}
        """Whether a value is unchanged, and its name. Most classes have none."""
        budget = MAX_COST
        for constant in finder.constants:
            if constant.cost <= budget or constant.looks_unchanged is None:
                budget -= constant.cost
                self.checks[constant.is_unchanged] = constant.name
            else:
                self.checks[constant.looks_unchanged] = constant.name

    def _changed(self) -> list[str]:
        """The names of the values that have changed, which are then watched no longer."""
        checks = self.checks
        changed = []
        for is_unchanged, name in checks.items():
            try:
                if not is_unchanged():
                    changed.append(name)
            except Exception:  # noqa: BLE001 - only a new or changed value is asked to compare
                changed.append(name)
        if changed:
            self.checks = {check: name for check, name in checks.items() if name not in changed}
        return changed


class SharedValueWatch(_Watch):
    """Watches class attributes and default arguments."""

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey, _DataFinder.watch_shared)

    def alarms(self) -> list[str]:
        """After a turn: an alarm for each value that has changed."""
        return [f"a call has changed {name}: {_REMEDY}" for name in self._changed()]


class GlobalValueWatch(_Watch):
    """Watches global variables. One that begins as None or as an empty dict counts as a cache."""

    def __init__(self, survey: Survey) -> None:
        super().__init__(survey, _DataFinder.watch_globals)
        self._turns = count()

    def warnings(self) -> list[str]:
        """After a turn: a warning for each variable that has changed, perhaps in an earlier one."""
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
    """Follows no code, which would lead to all other values."""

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
                # One that begins as None is filled at its first use, as with a model for each host.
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
    """The `Setter` of all watched values: see `_Watch`."""


def _shared_values(survey: Survey) -> Iterator[NamedValue]:
    for cls in survey.classes:
        methods = list(methods_in(cls))
        is_inner = "." in short_name(cls.__qualname__)
        if is_inner and not methods and cls not in survey.cls.__mro__:
            continue  # it only holds settings, as an inner class `Config` does
        for name in _class_attributes(cls, survey):
            yield NamedValue(vars(cls)[name], _attribute_name(cls, name))
        for method in methods:
            for name, value in defaults_of(method).items():
                yield NamedValue(value, f"the default of `{name}` in `{method.__qualname__}`")


def _attribute_name(cls: type, name: str) -> str:
    return f"the class attribute `{cls.__qualname__}.{name}`"


def _class_attributes(cls: type, survey: Survey) -> list[str]:
    """The names of the data in a class's body, unless it or a base marks them as shared, or they
    configure an installed base, as pydantic's `model_config` does."""
    marked = {name for base in cls.__mro__ for name in _marked(base)}
    for base in cls.__mro__:
        if base not in survey.classes:
            marked.update(vars(base).copy())
    marked.add("_sa_class_manager")  # SQLAlchemy adds it to each model
    return [name for name in vars(cls).copy() if is_data(cls, name) and name not in marked]


def _marked(cls: type) -> list[str]:
    with suppress(Exception):  # from Python 3.14 on, this evaluates the annotations
        return [name for name, hint in annotations_of(cls).items() if _MARK.search(str(hint))]
    return []
