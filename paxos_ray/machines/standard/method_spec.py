"""Declares the methods of standard objects and validates their arguments.

A method that changes the state has the signature `(self, context, …)` and is decorated with
`@change`. A read-only method has the signature `(self, …)` and is decorated with `@query`. Both
decorators take the kind of each argument as a keyword, and `@change` also takes the method's role
(see `roles`). A call with invalid arguments raises `InvalidArguments` before the method runs. These
error messages are replicated, so they can change only with a feature level.

The keyword-only parameters of a change are its *fields*. Each field has a default, and a call
passes only the non-default fields, in a dict after its other arguments. A change can therefore gain
an option without being renamed, and calls that do not use the option stay byte-for-byte identical.
A field is rejected below its feature level, just as a citizen that does not know the field would
reject it.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.roles import Arguments, Role
from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.machines.values.argument_kinds import ArgumentKind
from paxos_ray.machines.values.checks import in_milliseconds, native
from paxos_ray.machines.values.convert import converted
from paxos_ray.machines.values.limits import is_plain
from paxos_ray.machines.values.reprs import describe_argument
from paxos_ray.machines.values.scalar_types import ATOMS

CHANGE_MARK, QUERY_MARK, _SINCE_MARK = "change_of", "query_of", "since"
_FIELDS_MARK, _ROLE_MARK, _COMPARES_MARK = "fields_since", "role", "compares"
"""The attributes that the decorators set on a function."""


ComparedValues = Callable[[Arguments], Iterable[tuple[Any, Any]]]
"""Takes a call's arguments, and yields the values that it compares with stored ones.

Each comes as `(key, value)`, with None as the key in an object without keys.
"""


class FieldSpec(NamedTuple):
    """An optional named argument of a change, introduced at the feature level `since`."""

    kind: ArgumentKind
    default: object
    since: int


class MethodSpec:
    """Describes a method's name, parameters and function.

    Callers do not pass the function's first `implicit` parameters, `self` and `context`.

    Attributes:
        parameters: Maps parameter names to their kinds, in order.
        least: The minimum number of arguments.
        most: The maximum number of arguments.
        since: The feature level that introduced the method.
        fields: The keyword-only options, which count as neither parameters nor arguments.
    """

    # Releases up to 0.18 pickled handles' methods with these attributes of their spec.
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
        signature = signature_of(function)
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
        # Most lists in a commit are empty, so precompute whether an empty list is valid.
        self._checks = [
            (name, kind.description, kind.fits, kind.fits([])) for name, kind in kinds.items()
        ]

    @property
    def role(self) -> Role | None:
        """The role of a change, if it declares one."""
        return getattr(self.function, _ROLE_MARK, None)

    @property
    def compared_values(self) -> ComparedValues | None:
        """What the method declares with `@compares`, if anything."""
        return getattr(self.function, _COMPARES_MARK, None)

    def named(self, arguments: Sequence[Any]) -> Arguments:
        """Return a call's arguments by parameter name."""
        return dict(zip(self.parameters, arguments, strict=False))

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
        """Validate and convert a caller's arguments.

        The arguments are converted to plain copies. For example, numpy numbers become Python
        numbers (see `values.convert`). Arguments whose names end in `_ms` are durations and become
        whole milliseconds.

        Returns:
            The arguments to send, and whether they contain dates, decimals or UUIDs, which require
            `Feature.EXTENDED_VALUES`.

        Raises:
            InvalidArguments: An argument is invalid. The message says where.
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
        """Convert the argument `name` to whole milliseconds. Raises `InvalidArguments`."""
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


def change[Function: Callable[..., Any]](
    role: Role | None = None, /, **kinds: ArgumentKind
) -> Callable[[Function], Function]:
    """Mark a method that changes the state. `kinds` maps its parameter names to their kinds.

    The `role` is required unless the class sets `has_roles` to False.
    """
    return lambda function: _marker(_ROLE_MARK, role)(_marker(CHANGE_MARK, kinds)(function))


def compares[Function: Callable[..., Any]](
    values: ComparedValues,
) -> Callable[[Function], Function]:
    """Mark a method that compares arguments with stored values. See `handles.outdated_values`."""
    return _marker(_COMPARES_MARK, values)


def query[Function: Callable[..., Any]](**kinds: ArgumentKind) -> Callable[[Function], Function]:
    """Mark a read-only method. `kinds` maps its parameter names to their kinds."""
    return _marker(QUERY_MARK, kinds)


def since[Function: Callable[..., Any]](level: int) -> Callable[[Function], Function]:
    """Mark a method as requiring at least the given feature level."""
    return _marker(_SINCE_MARK, level)


def fields_since[Function: Callable[..., Any]](**levels: int) -> Callable[[Function], Function]:
    """Declare the feature level of each field introduced after `Feature.NAMED_FIELDS`."""
    return _marker(_FIELDS_MARK, levels)


def _marker[Function: Callable[..., Any]](
    mark: str, value: object
) -> Callable[[Function], Function]:
    def decorate(function: Function) -> Function:
        setattr(function, mark, value)
        return function

    return decorate
