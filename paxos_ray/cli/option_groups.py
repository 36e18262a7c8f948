"""Lets commands share a set of options that is declared once as a `NamedTuple`.

Typer creates one option per function parameter, so commands that share ten options would each have
to list all ten. Instead, a command takes a single parameter annotated with the tuple type.
`expanded` exposes the tuple's fields to Typer and passes their values to the command as one tuple.
"""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import wraps
from typing import Annotated, Any, get_args, get_origin, get_type_hints


@dataclass(frozen=True)
class After:
    """`Annotated` metadata that lists an option right after `parameter` in the help.

    Use this to place a command's own option next to related options from a group.
    """

    parameter: str


def expanded(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command in a function that has one parameter per option in its groups."""
    groups: dict[str, Any] = {}
    parameters: list[inspect.Parameter] = []
    for parameter in _parameters_of(command):
        if _is_group(parameter.annotation):
            groups[parameter.name] = parameter.annotation
            parameters += _parameters_of(parameter.annotation)
        else:
            parameters.insert(_place_of(parameter, parameters), parameter)

    @wraps(command)
    def run(**values: Any) -> None:
        for name, group in groups.items():
            values[name] = group._make([values.pop(field) for field in group._fields])
        command(**values)

    # Typer reads both of these.
    vars(run)["__signature__"] = inspect.Signature(parameters)
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


def _parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Return a command's or group's parameters with their annotations evaluated.

    The parameters are keyword-only so that a required one can follow one with a default.
    """
    types = get_type_hints(function, include_extras=True)
    declared = inspect.signature(function)  # noqa: TID251 - `signature_of` would slow down `--help`
    return [
        parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY, annotation=types[name])
        for name, parameter in declared.parameters.items()
    ]


def _is_group(annotation: Any) -> bool:
    is_class = get_origin(annotation) is None and isinstance(annotation, type)
    return is_class and issubclass(annotation, tuple)


def _place_of(parameter: inspect.Parameter, earlier: list[inspect.Parameter]) -> int:
    if get_origin(parameter.annotation) is Annotated:
        for note in get_args(parameter.annotation):
            if isinstance(note, After):
                return [each.name for each in earlier].index(note.parameter) + 1
    return len(earlier)
