"""The digest of a call: equal for equal arguments, in every process and however they are passed.

Islands store these digests with idempotency keys, so every release must compute the same ones.

Up to release 0.12, a value of pyarrow, polars or pandas counted by its pickle, which differs
between equal values. The digest of a call that has one therefore has two halves: the one that those
releases have stored, and one of the content. Two calls are the same if they agree in either: see
`is_same_call`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from inspect import Parameter
from typing import Any

from paxos_ray.machines.classes.decorators import methods_of
from paxos_ray.machines.level import FIRST, Feature
from paxos_ray.machines.pickling.annotations import signature_of
from paxos_ray.machines.pickling.array_contents import (
    frame_content,
    is_frame,
    is_table,
    table_content,
)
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
    method: str,
    parameters: Parameters,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    level: int = FIRST,
) -> bytes:
    """The digest of a method's name and arguments, for an island of this feature level. An argument
    that equals its default counts as left out. Raises whatever pickling the arguments raises."""
    call = method, _named(parameters, args, kwargs)
    reader, encoded = read_with(_UnorderedReader, call)
    digest = blake2b(encoded, digest_size=DIGEST_BYTES).digest()
    if reader.has_tables and level >= Feature.TABLE_DIGESTS:
        digest += content_digest(method, parameters, args, kwargs)
    return digest


def content_digest(
    method: str, parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bytes:
    """The digest of a call. Use it instead of `call_digest` where no digest of an earlier release
    has to match."""
    _, encoded = read_with(_ContentReader, (method, _named(parameters, args, kwargs)))
    return blake2b(encoded, digest_size=DIGEST_BYTES).digest()


def _named(
    parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> list[tuple[str, Any]]:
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
    return named


def _unnamed(index: int) -> str:
    return f"#{index}"


class _UnorderedReader(StructureReader):
    """Ignores the order of dicts and of subclasses of sets, and where classes are defined: the
    `__main__` of one program may be an imported module in another."""

    has_tables = False

    def _object(self, value: Any) -> bytes:
        self.has_tables = self.has_tables or is_table(value) or is_frame(value)
        return super()._object(value)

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


class _ContentReader(_UnorderedReader):
    def _object(self, value: Any) -> bytes:
        if is_frame(value):
            return b"A" + self.of(type(value)) + self.of(frame_content(value))
        if not is_table(value):
            return super()._object(value)
        return b"A" + self.of(type(value)) + self.of(table_content(value))
