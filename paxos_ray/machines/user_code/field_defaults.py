"""Supplies omitted arguments whose default is pydantic's `Field`, as in `gift=Field(False)`.

Python would pass the `Field` object itself, which is truthy. Hosts fill in the defaults, rather
than callers, so the digests of calls and steps cover only what the caller passed.
"""

import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter
from typing import Any

from paxos_ray.machines.user_code.annotations import signature_of


class FieldDefaults:
    """The parameters of a method whose default is a `Field`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        parameters = list(signature_of(method).parameters.values())[1:]
        self._positional = [p.name for p in parameters if p.kind < Parameter.VAR_POSITIONAL]
        with_fields = [parameter for parameter in parameters if _is_field(parameter.default)]
        self._fields = {
            parameter.name: parameter.default
            for parameter in with_fields
            if parameter.kind is not Parameter.POSITIONAL_ONLY
            if not parameter.default.is_required()
        }
        self.is_complete = len(self._fields) == len(with_fields)
        """Whether all of these parameters can be omitted."""

    def omitted(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the names of the parameters for which a call needs defaults."""
        passed = {*self._positional[: len(args)], *kwargs}
        return [name for name in self._fields if name not in passed]

    def for_call(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return fresh defaults for the omitted arguments. Errors from factories propagate."""
        defaults: dict[str, Any] = {}
        for name in self.omitted(args, kwargs):
            field = self._fields[name]
            if getattr(field, "default_factory_takes_validated_data", False):
                positional = dict(zip(self._positional, args, strict=False))
                defaults[name] = field.default_factory({**positional, **kwargs, **defaults})
            else:
                defaults[name] = field.get_default(call_default_factory=True)
        return defaults


def field_defaults_of(methods: Mapping[str, Callable[..., Any]]) -> dict[str, FieldDefaults]:
    """Return the `FieldDefaults` of the methods that have any, by name."""
    if "pydantic.fields" not in sys.modules:
        return {}
    return {
        name: FieldDefaults(method)
        for name, method in methods.items()
        if any(map(_is_field, _defaults_of(method)))
    }


def _defaults_of(function: Any) -> tuple[Any, ...]:
    """Return a function's default values.

    Empty under pydantic's `validate_call`, which handles fields itself.
    """
    plain = inspect.unwrap(function, stop=lambda wrapper: hasattr(wrapper, "raw_function"))
    by_name = getattr(plain, "__kwdefaults__", None) or {}
    return *(getattr(plain, "__defaults__", None) or ()), *by_name.values()


def _is_field(value: object) -> bool:
    return any(
        (base.__module__, base.__name__) == ("pydantic.fields", "FieldInfo")
        for base in type(value).__mro__
    )
