"""Declares the methods of standard objects, and checks their arguments.

A method that changes the state is a function `(self, context, …)` under `@change`; one that only
reads is `(self, …)` under `@query`. Both decorators are given the kind of each argument, by name.
Calls with other arguments raise `InvalidArguments` before the method begins. The texts of these
errors are replicated, so they change only with a feature level.

The keyword-only parameters of a change are its *fields*. Each has a default, and a call names only
those that differ from it, in a dict after its other arguments. So a change can gain an option
without a new name, and a call that does not use the option stays the same, byte for byte. A field
is refused below its feature level, as a citizen that does not know it would refuse it.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, NamedTuple, TypeVar

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import Feature
from paxos_ray.machines.values.argument_kinds import ArgumentKind
from paxos_ray.machines.values.checks import in_milliseconds, native
from paxos_ray.machines.values.convert import converted
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_argument
from paxos_ray.machines.values.scalar_types import ATOMS

CHANGE_MARK, QUERY_MARK, _SINCE_MARK = "change_of", "query_of", "since"
_FIELDS_MARK = "fields_since"
"""The attributes that the decorators set on a function."""

Function = TypeVar("Function", bound=Callable[..., Any])


class FieldSpec(NamedTuple):
    """A named, optional argument of a change, which exists from the feature level `since` on."""

    kind: ArgumentKind
    default: object
    since: int


class MethodSpec:
    """One method: its name, parameters and function.

    `parameters` maps the names of the arguments, in order, to their kinds. At least `least` and at
    most `most` arguments must be given. The method exists from the feature level `since` on. The
    first `implicit` parameters of the function, `self` and `context`, are not passed by callers.
    The `fields` count neither as parameters nor as arguments.
    """

    __slots__ = (
        *("_checks", "fields", "function", "least", "most", "name", "parameters", "signature"),
        "since",
    )

    def __init__(
        self,
        function: Callable[..., Any],
        kinds: dict[str, ArgumentKind],
        implicit: int,
        since: int,
    ) -> None:
        signature = inspect.signature(function)
        parameters = list(signature.parameters.values())[implicit:]
        assert [parameter.name for parameter in parameters] == list(kinds), (
            f"{function} has other arguments"
        )
        levels = getattr(function, _FIELDS_MARK, {})
        self.fields = {
            each.name: FieldSpec(
                kinds[each.name], each.default, levels.get(each.name, Feature.NAMED_FIELDS)
            )
            for each in parameters
            if each.kind is each.KEYWORD_ONLY
        }
        parameters = [each for each in parameters if each.name not in self.fields]
        kinds = {each.name: kinds[each.name] for each in parameters}
        self.name = function.__name__
        self.since: int = getattr(function, _SINCE_MARK, since)
        self.function = function
        self.parameters = kinds
        self.signature = signature.replace(parameters=parameters)
        self.most = len(parameters)
        self.least = sum(parameter.default is parameter.empty for parameter in parameters)
        # Most lists of a commit are empty, so it is noted whether an empty one fits.
        self._checks = [
            (name, kind.description, kind.fits, kind.fits([])) for name, kind in kinds.items()
        ]

    def check(self, arguments: tuple[Any, ...]) -> None:
        """Raise `InvalidArguments` unless the method can be called with these arguments."""
        if not self.least <= len(arguments) <= self.most:
            raise self._wrong_count(len(arguments))
        for (name, description, fits, takes_empty), argument in zip(
            self._checks, arguments, strict=False
        ):
            if not ((takes_empty and argument == []) or fits(argument)):
                raise self._wrong_argument(name, description, argument)

    def check_fields(self, fields: Any, level: int) -> None:
        """Raise `InvalidArguments` unless the method takes these fields at this feature level."""
        if type(fields) is not dict:
            raise self._wrong_argument("its fields", "a dict", fields)
        for name, value in fields.items():
            field = self.fields.get(name)
            if field is None or field.since > level:
                raise InvalidArguments(f"{self.name} has no field {describe_argument(name)}")
            if not field.kind.fits(value):
                raise self._wrong_argument(name, field.kind.description, value)

    def accept(self, arguments: tuple[Any, ...]) -> tuple[tuple[Any, ...], bool]:
        """Check and convert the arguments of a caller. Returns the arguments to send, and whether
        they contain dates, decimals or UUIDs, which need the feature level
        `Feature.EXTENDED_VALUES`.

        The arguments to send are plain copies, in which numpy's numbers, for example, are Python's
        own; see `values.convert`. Arguments whose names end in `_ms` are durations, and become
        whole milliseconds. Raises `InvalidArguments`; the message names the place.
        """
        if not self.least <= len(arguments) <= self.most:
            raise self._wrong_count(len(arguments))
        accepted, extended = list(arguments), False
        for index, argument in enumerate(arguments):
            name, description, fits, _ = self._checks[index]
            if type(argument) not in ATOMS:
                depth = self.parameters[name].depth
                if depth:
                    try:
                        argument, has_extended = converted(argument, name, depth)
                    except InvalidArguments as error:
                        raise InvalidArguments(f"{self.name}: {error}") from None
                    extended = extended or has_extended
                else:
                    argument = native(argument)
                accepted[index] = argument
                if fits is is_plain:
                    continue  # `converted` has checked it
            if not fits(argument):
                if not name.endswith("_ms"):
                    raise self._wrong_argument(name, description, argument)
                accepted[index] = self.duration(name, argument)
        return tuple(accepted), extended

    def duration(self, name: str, argument: Any) -> int:
        """The argument called `name` as whole milliseconds. Raises `InvalidArguments`."""
        ms, fits = in_milliseconds(argument), self.parameters[name].fits
        if ms is None or not fits(ms):
            bound = "not below 0" if fits(0) else "above 0"
            actual = (
                argument if isinstance(argument, float | timedelta) else describe_argument(argument)
            )
            raise InvalidArguments(
                f"{self.name}: {name} must be a finite number of milliseconds or a timedelta, "
                f"{bound}{', or None' if fits(None) else ''}, not {actual}"
            )
        return ms

    def _wrong_count(self, actual: int) -> InvalidArguments:
        count = str(self.most) if self.least == self.most else f"{self.least} to {self.most}"
        noun = "argument" if count == "1" else "arguments"
        names = ", ".join(
            name if index < self.least else f"{name}={self.signature.parameters[name].default!r}"
            for index, name in enumerate(self.parameters)
        )
        verb = "was" if actual == 1 else "were"
        return InvalidArguments(f"{self.name}({names}) takes {count} {noun}, {actual} {verb} given")

    def _wrong_argument(self, name: str, description: str, argument: Any) -> InvalidArguments:
        return InvalidArguments(
            f"{self.name}: {name} must be {description}, not {describe_argument(argument)}"
        )


def change(**kinds: ArgumentKind) -> Callable[[Function], Function]:
    """Mark a method that changes the state; `kinds` are the kinds of its arguments, by name."""
    return _marker(CHANGE_MARK, kinds)


def query(**kinds: ArgumentKind) -> Callable[[Function], Function]:
    """Mark a method that only reads; `kinds` are the kinds of its arguments, by name."""
    return _marker(QUERY_MARK, kinds)


def since(level: int) -> Callable[[Function], Function]:
    """Mark a method that exists only from this feature level on."""

    def decorate(function: Function) -> Function:
        setattr(function, _SINCE_MARK, level)
        return function

    return decorate


def fields_since(**levels: int) -> Callable[[Function], Function]:
    """Give the feature level of each field that is later than `Feature.NAMED_FIELDS`."""
    return _marker(_FIELDS_MARK, levels)


def _marker(mark: str, by_name: Mapping[str, object]) -> Callable[[Function], Function]:
    def decorate(function: Function) -> Function:
        setattr(function, mark, by_name)
        return function

    return decorate
