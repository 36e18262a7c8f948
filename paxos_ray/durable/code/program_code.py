"""The live class that a program passed for a group, which in-process hosts run."""

import builtins
from collections.abc import Iterator, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any

from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.code.deployment import functions_of
from paxos_ray.durable.code.versions import differences
from paxos_ray.durable.data.deployment_fields import Code, Deployed, source_of
from paxos_ray.machines.classes.deployed_class import companion_classes
from paxos_ray.machines.user_code.bytecode import (
    assignments,
    closure_of,
    global_names,
    names_in,
)
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.digests.structural_digest import (
    ABSENT,
    cell_content,
    examine_class,
)
from paxos_ray.machines.user_code.user_modules import is_user_module


class ProgramCode:
    """A live class, `cls`, with its constructor arguments and its stored form, `code`."""

    def __init__(
        self, cls: type, args: Sequence[Any], kwargs: Mapping[str, Any], code: Code
    ) -> None:
        self.cls = cls
        self.code = code
        self.survey = survey_of(cls)
        self.functions = functions_of(cls)
        """The methods as they were passed. A host may start while a mock replaces one."""
        self.classes: list[type] = []
        """For a pickled class, the classes that stored state may refer to by name."""
        self._arguments = ""
        self._bindings: list[tuple[Any, str, Any]] = []
        if source_of(code) is None:
            self.classes = [*examine_class(cls)[1], *companion_classes(cls)]
            self._arguments = digest_of((tuple(args), dict(kwargs)))
            self._bindings = list(_bindings_of(self.survey))

    def is_of(self, deployment: Deployed) -> bool:
        """Return whether a deployment contains this code."""
        if deployment["fingerprint"] != self.code["fingerprint"]:
            return False
        # A redeployed version keeps its fingerprint, even if its parts differ.
        parts = deployment.get("parts", {}) if deployment.get("is_earlier") else {}
        return not differences(parts, self.code["parts"])

    def is_repeated_by(self, cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Return whether the program is passing the same pickled class again.

        Running the class may have mutated or reassigned its variables, which does not count as an
        edit.
        """
        if cls is not self.cls or source_of(self.code) is not None:
            return False
        is_same = all(_is_unchanged(*binding) for binding in self._bindings)
        return is_same and digest_of((tuple(args), dict(kwargs))) == self._arguments

    def undefined_names(self) -> list[str]:
        """Return the globals that the code reads but its modules have not defined yet."""
        return sorted({name for _, name in undefined_globals(self.survey.functions)})


def undefined_globals(functions: Sequence[FunctionType]) -> Iterator[tuple[FunctionType, str]]:
    """Yield the undefined globals that these functions use and none of them assigns."""
    assigned = {name for each in functions for name in assignments(each.__code__).globals}
    for function in functions:
        for name in global_names(function.__code__):
            if (
                name not in function.__globals__
                and not hasattr(builtins, name)
                and name not in assigned
            ):
                yield function, name


def _bindings_of(survey: Survey) -> Iterator[tuple[Any, str, Any]]:
    """Yield the owner, name and value of each binding that the code reads but does not assign."""
    assigned = set[str]()
    for function in survey.functions:
        found = assignments(function.__code__)
        assigned.update(found.globals, found.nonlocals, found.attributes)
    for owner, name in _names_in(survey):
        if name not in assigned:
            yield owner, name, _value_of(owner, name)


def _names_in(survey: Survey) -> Iterator[tuple[Any, str]]:
    for cls in survey.classes:
        yield from ((cls, name) for name in vars(cls).copy())
    for function in survey.functions:
        code = function.__code__
        yield from ((function, name) for name in ("__code__", "__defaults__", *code.co_freevars))
        for name in global_names(code):
            yield function.__globals__, name
            value = function.__globals__.get(name)
            if type(value) is ModuleType and is_user_module(value.__name__):
                members = names_in(code)
                yield from ((vars(value), each) for each in members if each in vars(value))


def _value_of(owner: Any, name: str) -> Any:
    if type(owner) is not FunctionType:
        return (vars(owner) if isinstance(owner, type) else owner).get(name, ABSENT)
    cells = closure_of(owner)
    return cell_content(cells[name]) if name in cells else getattr(owner, name, ABSENT)


def _is_unchanged(owner: Any, name: str, recorded: Any) -> bool:
    """Return whether a binding is unchanged.

    A newly defined variable, such as the group's handle, is not a change. A newly defined function
    or class is.
    """
    value = _value_of(owner, name)
    if recorded is ABSENT:
        return value is ABSENT or not issubclass(type(value), type | FunctionType)
    return value is recorded
