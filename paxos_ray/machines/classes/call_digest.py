"""The digest of a call: equal for equal arguments, in every process and however they are passed.

Islands store these digests with idempotency keys, so every release must compute the same ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from inspect import Parameter
from typing import Any

from paxos_ray.machines.classes.decorators import methods_of
from paxos_ray.machines.pickling.annotations import signature_of
from paxos_ray.machines.pickling.structural_digest import DIGEST_BYTES, StructureReader, read_with
from paxos_ray.machines.values.scalar_types import ATOMS

Parameters = tuple[list[str], dict[str, Any]]
"""The names of a method's positional parameters, and its defaults by name, in plain values."""


def describe_parameters(parameters: Iterable[Parameter]) -> Parameters:
    """The description of a method's parameters for `call_digest`. Positional-only parameters are
    named by their index. Defaults are left out unless they are numbers, texts, bytes or None."""
    positional, defaults = [], {}
    for index, parameter in enumerate(parameters):
        name = _unnamed(index) if parameter.kind is Parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD):
            positional.append(name)
        if type(parameter.default) in ATOMS:
            defaults[name] = parameter.default
    return positional, defaults


def signatures_of(cls: type) -> dict[str, Parameters]:
    """The parameters of each public method of a user's class, without `self`."""
    return {
        name: describe_parameters(list(signature_of(getattr(cls, name)).parameters.values())[1:])
        for name in methods_of(cls)
    }


def call_digest(
    method: str, parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bytes:
    """The digest of a method's name and arguments. An argument that equals its default counts as
    left out. Raises whatever pickling the arguments raises."""
    positional, defaults = parameters
    names = [*positional, *map(_unnamed, range(len(positional), len(args)))]
    named = [
        (name, value)
        for name, value in (*zip(names, args, strict=False), *kwargs.items())
        if not (
            name in defaults and type(value) is type(defaults[name]) and value == defaults[name]
        )
    ]
    named.sort(key=lambda pair: pair[0])
    return blake2b(
        read_with(_UnorderedReader, (method, named))[1], digest_size=DIGEST_BYTES
    ).digest()


def _unnamed(index: int) -> str:
    return f"#{index}"


class _UnorderedReader(StructureReader):
    """Ignores the order of dicts and of subclasses of sets, and where classes are defined: the
    `__main__` of one program may be an imported module in another."""

    def _parts(self, value: Any) -> bytes:
        if isinstance(value, dict) and type(value).__eq__ is dict.__eq__:
            # The keys are read first, as the order of reading numbers the objects of a cycle.
            pairs = sorted(((self.of(k), v) for k, v in value.items()), key=lambda pair: pair[0])
            parts = [key + self.of(item) for key, item in pairs]
        elif isinstance(value, set | frozenset):
            parts = sorted(map(self.of, value))
        else:
            return super()._parts(value)
        attributes = self._state(getattr(value, "__dict__", None))
        return super()._parts([type(value), attributes, *parts])

    def _class(self, cls: type) -> bytes:
        return b"c" + self.of(cls.__name__)
