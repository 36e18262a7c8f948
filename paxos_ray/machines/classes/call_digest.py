"""Call digests, which identify a call by its method and arguments.

Equal arguments produce the same digest in every process, however they are passed. Islands store
these digests with idempotency keys, so every release must compute the same ones.

Releases up to 0.12 hashed pyarrow, polars and pandas values by their pickles, which can differ for
equal values. The digest of a call with such a value therefore has two halves: the digest that those
releases stored, and a digest of the content. Two calls are the same if either half matches. See
`is_same_call`.
"""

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
"""A method's positional parameter names and its defaults by name, as plain values."""


def describe_parameters(parameters: Iterable[Parameter]) -> Parameters:
    """Describe a method's parameters for `call_digest`.

    Positional-only parameters are named by their index. Defaults are omitted unless they are
    numbers, strings, bytes or None.
    """
    positional, defaults = [], {}
    for index, parameter in enumerate(parameters):
        name = _unnamed(index) if parameter.kind is Parameter.POSITIONAL_ONLY else parameter.name
        if parameter.kind in (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD):
            positional.append(name)
        if type(parameter.default) in ATOMS:
            defaults[name] = parameter.default
    return positional, defaults


def signatures_of(cls: type) -> dict[str, Parameters]:
    """Return the parameters of each public method of a user class, excluding `self`."""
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
    """Return the digest of a method name and arguments at the given feature level.

    An argument that equals its default counts as omitted. Exceptions from pickling the arguments
    propagate.
    """
    call = method, _named(parameters, args, kwargs)
    reader, encoded = read_with(_UnorderedReader, call)
    digest = blake2b(encoded, digest_size=DIGEST_BYTES).digest()
    if reader.has_tables and level >= Feature.TABLE_DIGESTS:
        digest += content_digest(method, parameters, args, kwargs)
    return digest


def content_digest(
    method: str, parameters: Parameters, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> bytes:
    """Return a call's digest, hashing tables and data frames by content.

    Prefer this to `call_digest` unless the result must match a digest from an earlier release.
    """
    _, encoded = read_with(_ContentReader, (method, _named(parameters, args, kwargs)))
    return blake2b(encoded, digest_size=DIGEST_BYTES).digest()


def equality_digest(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
    """Return a digest that is the same for equal arguments. Never store it.

    Unlike `content_digest`, it ignores which of a pydantic model's fields were given.
    """
    _, encoded = read_with(_EqualityReader, _named(([], {}), args, kwargs))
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
    """Ignores the order of dicts and set subclasses, and where classes are defined.

    One program's `__main__` may be an imported module in another.
    """

    has_tables = False

    def _object(self, value: Any) -> bytes:
        self.has_tables = self.has_tables or is_table(value) or is_frame(value)
        return super()._object(value)

    def _parts(self, value: Any) -> bytes:
        if isinstance(value, dict) and type(value).__eq__ is dict.__eq__:
            # Read the keys first, because the objects in a cycle are numbered in the order they are
            # read.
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


class _EqualityReader(_ContentReader):
    def _state(self, state: Any) -> bytes:
        if type(state) is dict and "__pydantic_fields_set__" in state:
            state = {**state, "__pydantic_fields_set__": None}
        return super()._state(state)
