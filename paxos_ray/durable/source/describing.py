"""Describes a class and its application's files for a deployment."""

from hashlib import blake2b
from types import FunctionType
from typing import Any

from paxos_ray.durable.code.code_reader import ActorCodeReader
from paxos_ray.durable.code.deployment import (
    check_size,
    describe_methods,
    reduce_argument,
)
from paxos_ray.durable.data.deployment_fields import Code, SourceRecord
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.machines.pickling.applications import Application, is_named
from paxos_ray.machines.pickling.by_value import Catalogue, key_of, pack
from paxos_ray.machines.pickling.structural_digest import examine_class
from paxos_ray.wire.errors import InvalidArgument


def describe_source(
    cls: type, args: tuple[Any, ...], kwargs: dict[str, Any], options: Source, files: SourceFiles
) -> Code:
    """Return the deployment fields for these source files.

    Raises `InvalidClass`, `InvalidArgument`, `InvalidArguments` or `TooLarge`.
    """
    module, name = key_of(cls)
    lists = list(options.include), list(options.exclude), list(options.shared)
    record = SourceRecord(files.digest, files.packages, module, name, *lists)
    if record.shares(module):
        raise InvalidArgument(
            f"the module {module} cannot be shared, since pinned runs need their own {name}. Move "
            "the code that must run only once into a module of its own, and share that"
        )
    application = Application(files.packages)
    reader = _ArgumentReader(application)
    try:
        arguments = pack((args, kwargs), Catalogue({}, application), reduce_argument)
        digest, _ = examine_class((args, sorted(kwargs.items())), reader)  # type: ignore[arg-type]
    except Exception as error:
        raise InvalidClass(
            f"the arguments of {name} cannot be pickled: {format_error(error)}. Create such a "
            "value at the top of a module instead"
        ) from error
    check_size(name, len(arguments))
    outline = _digest_of(files.digest, module, name)
    fingerprint = _digest_of(outline, digest)
    description = describe_methods(cls, fingerprint)
    for _, defaults in description["signatures"].values():
        for parameter in [each for each in defaults if _may_be_secret(defaults[each], files)]:
            del defaults[parameter]
    return {
        **description,
        "source": {fingerprint: tuple(record)},
        "arguments": arguments,
        "ray_actors": list(reader.ray_actors),
        "outlines": [outline],
        "python": PYTHON,
        # These replace the fields of pickled code.
        "code": b"",
        "companions": [],
        "related": [],
        "imports": [],
        "parts": {},
        "names": [],
    }


def _may_be_secret(default: object, files: SourceFiles) -> bool:
    """Return whether a parameter default is a string that appears in none of the files."""
    text = default.encode(errors="replace") if isinstance(default, str) else default
    return isinstance(text, bytes) and not any(text in each for each in files.contents.values())


def _digest_of(*texts: str) -> str:
    return blake2b(ascii(texts).encode(), digest_size=16).hexdigest()


class _ArgumentReader(ActorCodeReader):
    """Reads arguments, identifying the application's classes and functions by name."""

    def __init__(self, application: Application) -> None:
        super().__init__(cyclic=True, deep=True)
        self._application = application

    def _class(self, cls: type) -> bytes:
        return self._name_of(cls) or super()._class(cls)

    def _function(self, function: FunctionType) -> bytes:
        return self._name_of(function) or super()._function(function)

    def _name_of(self, value: Any) -> bytes:
        is_own = self._application.owns(value.__module__) and is_named(value)
        return self.of(key_of(value)) if is_own else b""
