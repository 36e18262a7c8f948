"""Class fingerprints: digests of a class's code that are the same in every process.

Libraries attach data to classes that is not code: memory addresses, salted hashes, and caches that
fill up as the class is used. Fingerprints exclude this data. A class with none of it gets the plain
`examine_class` digest, which is the fingerprint that release 0.3 stored.

That digest does not look inside wrappers such as `functools.cache`. If a class uses one, its
fingerprint has a suffix that covers their content. Releases before 0.19 stored only the *base*.

A migration is identified by its name and its `own_code` instead.
"""

import gc
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, Flag
from functools import partial
from inspect import unwrap
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, MethodType
from typing import Any, Final

from paxos_ray.machines.user_code.annotations import holds_scope
from paxos_ray.machines.user_code.bytecode import CACHED
from paxos_ray.machines.user_code.digests.structural_digest import (
    StructureReader,
    cell_content,
    examine_class,
    structural_digest,
)
from paxos_ray.machines.user_code.user_modules import is_user_module

_DATA: Final = (dict, list, tuple, set, frozenset, str, bytes, re.Pattern)

_SUFFIX = "+"

_SCHEMA = "__pydantic_core_schema__"

_PYDANTIC_DERIVED = frozenset(
    (
        *("__pydantic_complete__", "__pydantic_decorators__", "__pydantic_parent_namespace__"),
        *("__pydantic_serializer__", "__pydantic_setattr_handlers__", "__pydantic_validator__"),
        "__signature__",
    )
)
"""Attributes of a pydantic class that duplicate its schema or are caches."""

_ADDRESS = re.compile(r":\d{6,}")
"""Matches the `id` of a class inside a pydantic schema reference."""

_SHARED_FUNCTIONS = ("_dataclass_getstate", "_dataclass_setstate", "_replace")
"""The shared functions that `dataclasses` adds to classes.

The first two are added to frozen classes with slots. Python 3.13 and later add the last to every
dataclass.
"""

_FORMER_OWNERS = (
    "paxos_ray.actors.coordinator.Survey",
    "paxos_ray.actors.post.Change",
    "paxos_ray.actors.prospect.Survivor",
    "paxos_ray.actors.settings.Wish",
    "paxos_ray.actors.status.NodeStatus",
    "paxos_ray.machines.journal.LogOperation",
)
"""The classes that releases 0.3 to 0.7 may have renamed the shared functions after.

Those releases used whichever class the process imported last. That name appears in their
fingerprints and in their pickled copies of the functions.
"""


def fingerprint(cls: type) -> str:
    """Return a class's fingerprint.

    The fingerprint covers the class's methods and all user code that they use, as well as
    constants, defaults, bases and attributes. Installed code contributes only its name.
    """
    return next(fingerprints(cls))


def base_of(fingerprint: str) -> str:
    """Return a fingerprint without its suffix."""
    return fingerprint.partition(_SUFFIX)[0]


def wrapped_digest(cls: type) -> str:
    """Return a digest of what the suffix covers, to compare with a pickle from before 0.19."""
    finder = _WrapperReader()
    finder.of(cls)
    reader = _PlainEnumReader()
    reader.wrapped = finder.wrapped
    return reader.suffix()


def fingerprints(value: Any, new_reader: Callable[[], CodeReader] | None = None) -> Iterator[str]:
    """Yield the fingerprint, followed by the variants that earlier releases may have stored."""
    for owner in ("dataclasses", *_FORMER_OWNERS):
        reader = new_reader() if new_reader else _WrapperReader()
        reader.owner = owner
        base = examine_class(value, reader)[0]
        yield base + reader.suffix() if isinstance(reader, _WrapperReader) else base
        if not reader.has_used_owner:
            return


class CodeReader(StructureReader):
    """Reads a class for its fingerprint."""

    owner = "dataclasses"
    """The module or class that `_SHARED_FUNCTIONS` are treated as belonging to."""

    has_used_owner = False

    def _function_name(self, function: FunctionType) -> str:
        full_name = super()._function_name(function)
        owner, _, name = full_name.rpartition(".")
        if name not in _SHARED_FUNCTIONS or owner not in ("dataclasses", *_FORMER_OWNERS):
            return full_name
        self.has_used_owner = True
        return f"{self.owner}.{name}"

    def _members(self, members: Iterable[Any]) -> Iterable[Any]:
        # Objects are numbered as they are read, so the order must not depend on their hashes.
        return sorted(members, key=_sort_key)

    def _namespace(self, cls: type) -> Mapping[str, Any]:
        if _SCHEMA in vars(cls):
            schema = _schema(vars(cls)[_SCHEMA])  # do this first, since it may complete the class
            attributes = {
                name: v for name, v in vars(cls).copy().items() if name not in _PYDANTIC_DERIVED
            }
            return {**attributes, _SCHEMA: schema}
        namespace = vars(cls).copy()
        if issubclass(cls, Flag):  # it caches each combination of members
            declared = {member.value for member in cls.__members__.values()}
            by_value = namespace["_value2member_map_"].copy().items()
            namespace["_value2member_map_"] = {v: member for v, member in by_value if v in declared}
        if _has_copied_init(cls):
            del namespace["__init__"]
        return namespace

    def _lenient(self, value: Any) -> bytes:
        kind = type(value)
        if (kind.__module__, kind.__name__) == ("pydantic.type_adapter", "TypeAdapter"):
            return self.of((kind, _schema(value.core_schema), vars(value).get("_config")))
        if holds_scope(value):
            return self.of((kind, value.__forward_arg__))
        if isinstance(value, set | frozenset):  # a subclass, which is reduced to a list
            return self.of((kind, frozenset(value), getattr(value, "__dict__", None)))
        return super()._lenient(value)

    def _code(self, code: CodeType) -> bytes:
        if code.co_name == "__hash__" and code.co_filename.startswith("<attrs generated"):
            # The generated code contains a salted hash of the class's name.
            return self.of((code.co_name, code.co_names))
        return super()._code(code)


class _WrapperReader(CodeReader):
    """Reads a class and collects the content of its wrappers, for the suffix."""

    def __init__(self) -> None:
        super().__init__()
        self.wrapped: list[Any] = []

    def of(self, value: Any) -> bytes:
        if id(value) not in self._path:
            self.wrapped += wrapped_values(value)
        return super().of(value)

    def suffix(self) -> str:
        """Return the suffix for what has been read, or "" if no wrapper has hidden anything."""
        if all(id(value) in self._path for value in self.wrapped):
            return ""
        encodings = [self.of(value) for value in self.wrapped]  # reading appends to the list
        return _SUFFIX + structural_digest(encodings).hex()


class _PlainEnumReader(_WrapperReader):
    """Ignores the aliases and member attributes of enums, which such pickles may have lost."""

    def _parts(self, value: Any) -> bytes:
        if isinstance(value, Enum):
            return self.of((type(value), value.name, value.value))
        return super()._parts(value)

    def _namespace(self, cls: type) -> Mapping[str, Any]:
        namespace = super()._namespace(cls)
        if not issubclass(cls, Enum):
            return namespace
        code = FunctionType, property, staticmethod, classmethod
        methods = {name: value for name, value in namespace.items() if type(value) in code}
        return {**methods, "members": list(cls)}


def wrapped_values(value: Any) -> list[Any]:
    """Return the user's code or data in a wrapper. Empty for other values."""
    kind = type(value)
    if kind is CACHED and is_user_module(value.__module__):
        return [value.__wrapped__]
    if kind is MappingProxyType and value:
        return gc.get_referents(value)
    if kind is BuiltinFunctionType and isinstance(value.__self__, _DATA):
        return [value.__self__]
    return enclosed_functions(value)


def enclosed_functions(value: Any) -> list[Any]:
    """Return the user's functions in a library function's closure, at any depth."""
    if type(value) is not FunctionType or not value.__closure__ or is_user_module(value.__module__):
        return []
    found = []
    pending = [value]
    for wrapper in pending:
        for content in map(cell_content, wrapper.__closure__ or ()):
            if type(content) in (FunctionType, CACHED) and is_user_module(content.__module__):
                found.append(content)
            elif type(content) is FunctionType and content not in pending:
                pending.append(content)
    return found


def _sort_key(value: Any) -> bytes:
    with suppress(Exception):  # not every constant can be reduced
        return structural_digest(value)
    return b""


def _has_copied_init(cls: type) -> bool:
    """Return whether `typing.Protocol` has copied an inherited `__init__` into the class.

    This happens when the first instance is created.
    """
    bases = [vars(base) for base in cls.__mro__[1:]]
    return (
        "__init__" in vars(cls)
        and not vars(cls).get("_is_protocol")
        and any(base.get("_is_protocol") for base in bases)
        and any(base.get("__init__") is vars(cls)["__init__"] for base in bases)
    )


def _schema(schema: Mapping[str, Any]) -> Any:
    """Copy a pydantic schema, replacing references that contain addresses with numbers.

    Returns None if the schema refers to a class that is not defined yet.
    """
    numbers: dict[str, int] = {}

    def copied(part: Any, key: Any = None) -> Any:
        if type(part) is dict:
            return {name: copied(item, name) for name, item in part.items()}
        if type(part) in (list, tuple):
            return type(part)(map(copied, part))
        if key in ("ref", "schema_ref") and type(part) is str and _ADDRESS.search(part):
            return numbers.setdefault(part, len(numbers))
        return part

    try:
        built = dict(schema)  # pydantic builds a deferred schema when it is first read
    except Exception:  # noqa: BLE001 - building runs the user's code
        return None
    return copied(built)


def migration_name(migrate: Callable[..., Any]) -> str:
    """Return the qualified name of a function, or of any other callable's class."""
    while isinstance(migrate, partial):
        migrate = migrate.func
    return short_name(getattr(migrate, "__qualname__", type(migrate).__qualname__))


def short_name(qualified_name: str) -> str:
    """Strip enclosing functions from a name, so that moving a migration out of one is safe."""
    return qualified_name.rpartition("<locals>.")[2]


def own_code(migrate: Any) -> tuple[Any, ...]:
    """Return the parts of a callable that go into its digest.

    These are its code and bound values, but not its name or the globals that it uses.
    """
    migrate = unwrap(migrate)
    if isinstance(migrate, partial):
        return own_code(migrate.func), migrate.args, migrate.keywords
    if isinstance(migrate, MethodType):
        return own_code(migrate.__func__), migrate.__self__
    if isinstance(migrate, FunctionType):
        code: CodeType = migrate.__code__.replace(co_name="", co_flags=0)
        cells = [cell_content(cell) for cell in migrate.__closure__ or ()]
        return code, migrate.__defaults__, migrate.__kwdefaults__, cells
    call = type(migrate).__call__
    return own_code(call) if isinstance(call, FunctionType) else None, migrate
