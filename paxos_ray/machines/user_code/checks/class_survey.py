"""Finds all code and values that a durable actor class refers to."""

from contextlib import suppress
from types import FunctionType
from typing import Any, NamedTuple

from paxos_ray.machines.user_code.checks.constant_finder import ConstantFinder, Setter
from paxos_ray.machines.user_code.user_modules import including_package_of


class Survey(NamedTuple):
    """An actor class, `cls`, and the user classes, functions and values it refers to."""

    cls: type
    classes: list[type]
    functions: list[FunctionType]
    values: list[tuple[Any, str]]  # each with the name that warnings use for it


def survey_of(cls: type) -> Survey:
    """Survey a class. The result is incomplete if examining a value raises."""
    finder = _Surveyor()
    with including_package_of(cls), suppress(Exception):
        finder.visit(cls, cls.__qualname__, None)
        finder.finish()
    return Survey(cls, finder.classes, finder.functions, finder.visited_values())


class _Surveyor(ConstantFinder):
    def _watch_pickle(self, value: Any, name: str, setter: Setter) -> None:
        """Make no copies."""
