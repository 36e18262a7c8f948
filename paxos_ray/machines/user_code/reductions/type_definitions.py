"""Pickles the user's type aliases, type parameters and `NewType`s by value.

They reduce to their names, which a host cannot look up in a script. Only the `type` statement and
the generic syntax can create one that refers to itself, so the pickle executes a line of source,
which is the same on every Python. The line reads its types lazily from `parts`, a list that the
pickle fills afterward.
"""

import sys
from annotationlib import Format, call_evaluate_function
from functools import partial
from operator import getitem, is_
from types import GenericAlias
from typing import Any, Final, NewType, NoDefault, ParamSpec, TypeVar, TypeVarTuple

from paxos_ray.machines.user_code.annotations import resolved
from paxos_ray.machines.user_code.reductions.annotation_trial import Trial
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.user_modules import is_user_module

_STARS: Final[dict[type, str]] = {TypeVar: "", TypeVarTuple: "*", ParamSpec: "**"}

KINDS: Final = frozenset(("NewType", "TypeAliasType", *(kind.__name__ for kind in _STARS)))
"""The names of the types that `reduce_definition` accepts. Some have copies in libraries."""

_PARTS: Final = "__parts__"


def reduce_definition(value: Any, trial: Trial) -> Any:
    """Reduce one of the `KINDS`. Returns `NotImplemented` if it is installed."""
    kind, module = type(value), value.__module__
    if kind.__module__ not in ("typing", "typing_extensions"):
        return NotImplemented
    is_named = getattr(sys.modules.get(module), value.__name__, None) is value
    if is_named and not is_user_module(module):
        return NotImplemented
    if kind is NewType:
        return NewType, (value.__name__, None), vars(value)
    if kind not in _STARS:
        return _reduce_alias(value, trial)
    # As for classes, a parameter that arrives twice must be one object.
    track = trial.pickling._lookup_class_or_track  # noqa: SLF001
    number = trial.pickling._get_or_create_tracker_id(value)  # noqa: SLF001
    if module != "typing":  # it was created by a call, so its types already existed
        return track, (number, _called(value))
    source = _Source(value, trial)
    made = source.result(f"type made[{source.declare(value)}] = None", "made")
    parameter = Reduced(getitem, (Reduced(getattr, (made, "__type_params__")), 0))
    return source.filled(track, (number, parameter))


def _called(parameter: Any) -> Reduced:
    """Return the call that creates a type parameter, such as `TypeVar("T", default=int)`."""
    names = "bound", "default", "covariant", "contravariant", "infer_variance"
    given = {name: getattr(parameter, f"__{name}__", None) for name in names}
    options = {name: each for name, each in given.items() if each and name != "default"}
    if parameter.has_default():
        options["default"] = parameter.__default__
    arguments = parameter.__name__, *getattr(parameter, "__constraints__", ())
    module = {"__module__": parameter.__module__}
    kind: Any = type(parameter)
    return Reduced(partial(kind, **options), arguments, (None, module))


def _reduce_alias(alias: Any, trial: Trial) -> Any:
    name, parameters = alias.__name__, alias.__type_params__
    if not all(each.__name__.isidentifier() for each in (alias, *parameters)):
        return NotImplemented
    source = _Source(alias, trial, parameters)
    declared = f"[{', '.join(map(source.declare, parameters))}]" if parameters else ""
    line = f"type {name}{declared} = {source.expression(_lazy_part(alias, 'value'))}"
    return source.filled(getitem, ((source.result(line, name),), 0))


def _lazy_part(owner: Any, name: str) -> Any:
    """Return an attribute such as `__bound__`. Undefined names become a `ForwardRef`."""
    try:
        return getattr(owner, f"__{name}__", None)
    except Exception:  # noqa: BLE001 - it evaluates the user's expression
        return call_evaluate_function(getattr(owner, f"evaluate_{name}"), Format.FORWARDREF)


class _Source:
    """Builds the source of `owner`, which declares `parameters`."""

    def __init__(self, owner: Any, trial: Trial, parameters: tuple[Any, ...] = ()) -> None:
        self._owner = owner
        self._trial = trial
        self._parameters = parameters
        self._types: list[Any] = []
        self._parts: list[Any] = []  # empty until the definition is in the pickle's memo

    def declare(self, parameter: Any) -> str:
        """Return the declaration of a type parameter, such as `T: bound = default`."""
        text = _STARS[type(parameter)] + str(parameter.__name__)
        if type(parameter) is TypeVar:
            if constraints := _lazy_part(parameter, "constraints"):
                text += f": ({', '.join(map(self.expression, constraints))},)"
            elif (bound := _lazy_part(parameter, "bound")) is not None:
                text += f": {self.expression(bound)}"
        if (default := _lazy_part(parameter, "default")) is not NoDefault:
            text += f" = {self.expression(default)}"
        return text

    def expression(self, annotation: Any) -> str:
        """Return an expression for a type, in terms of the newly declared parameters."""
        if self._trial.is_running:
            return "None"
        holder = GenericAlias(tuple, (self._trial.sendable(resolved(annotation, self._owner)),))
        if not any(each in self._parameters for each in holder.__parameters__):
            return self._part(holder.__args__[0])
        arguments = (
            ("*" if type(each) is TypeVarTuple else "")
            + (each.__name__ if each in self._parameters else self._part(each))
            for each in holder.__parameters__
        )
        return f"{self._part(holder)}[{', '.join(arguments)},].__args__[0]"

    def _part(self, value: Any) -> str:
        self._types.append(value)
        return f"{_PARTS}[{len(self._types) - 1}]"

    def result(self, line: str, name: str) -> Reduced:
        """Return a stand-in for the variable `name` after `line` has run."""
        scope = {"__name__": self._owner.__module__, _PARTS: self._parts}
        after = Reduced(getitem, ((Reduced(exec, (line, scope)), scope), 1))
        return Reduced(getitem, (after, name))

    def filled(self, make: Any, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return a reduction whose state fills `parts`. `is_` serves to ignore that state."""
        return make, arguments, Reduced(list.extend, (self._parts, self._types)), None, None, is_
