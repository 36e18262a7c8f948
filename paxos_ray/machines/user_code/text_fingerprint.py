"""Digests of a class's source text, for comparing code that different Python versions compiled.

A `fingerprint` covers bytecode and everything that the standard library adds to a class. Both vary
between versions, so these digests cover what the user wrote instead.
"""

import ast
import dataclasses
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from enum import Enum
from types import CodeType, FunctionType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.bytecode import closure_of, global_names
from paxos_ray.machines.user_code.digests.fingerprint import CodeReader, wrapped_values
from paxos_ray.machines.user_code.digests.structural_digest import cell_content, examine_class
from paxos_ray.machines.user_code.loader import load_class, was_sent
from paxos_ray.machines.user_code.stored_code import is_generated, text_of
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module

_DECLARED: Final = "__paxos_replicated__", "__pydantic_core_schema__", "__slots__"
"""The special attributes that always express what the user wrote."""

_DERIVED: Final = frozenset(
    (
        *("__annotate__", "__closed__", "__extra_items__", "__hash__", "__match_args__"),
        *("__non_callable_proto_members__", "__protocol_attrs__"),
    )
)
"""The special attributes that never do, unless they are methods."""

_FIELD_OPTIONS: Final = "name", "default", "default_factory", "init", "repr", "compare", "kw_only"
_CLASS_OPTIONS: Final = "init", "repr", "eq", "order", "unsafe_hash", "frozen"


class TextFingerprint(NamedTuple):
    """The digests of a class's text. Both are empty if one of its functions has none.

    Attributes:
        full: If this is equal, the code is the same.
        certain: If this differs, the code differs. It omits special attributes such as
            `__version__`, which a later Python could also have added.
        is_recompiled: Whether the class was pickled by another Python version.
    """

    full: str = ""
    certain: str = ""
    is_recompiled: bool = False


def text_fingerprint(packed: bytes) -> TextFingerprint:
    """Load a `pack_class` pickle and digest its text. Unpickling errors propagate."""
    cls = load_class(packed)
    readers = _TextReader(is_full=True), _TextReader(is_full=False)
    with including_package_of(cls) if was_sent(cls) else nullcontext():
        full, certain = (examine_class(cls, reader)[0] for reader in readers)
    if readers[0].lacks_text:
        full = certain = ""
    return TextFingerprint(full, certain, readers[0].is_recompiled)


class _TextReader(CodeReader):
    def __init__(self, *, is_full: bool) -> None:
        super().__init__()
        self._is_full = is_full
        self.lacks_text = self.is_recompiled = False

    def of(self, value: Any) -> bytes:
        wrapped = [] if id(value) in self._path else wrapped_values(value)
        return b"".join((super().of(value), *map(self.of, wrapped)))

    def _namespace(self, cls: type) -> Mapping[str, Any]:
        attributes = super()._namespace(cls)
        kept = {name: value for name, value in attributes.items() if self._counts(name, value)}
        if "__attrs_attrs__" in attributes:
            kept.pop("__hash__", None)  # its text contains a salted hash
        if issubclass(cls, Enum):
            kept["members"] = [(name, member.value) for name, member in cls.__members__.items()]
        if "__dataclass_fields__" in attributes:
            fields = attributes["__dataclass_fields__"].values()
            kept["dataclass fields"] = [_options(field, _FIELD_OPTIONS) for field in fields]
            kept["dataclass"] = _options(attributes["__dataclass_params__"], _CLASS_OPTIONS)
        return kept

    def _counts(self, name: str, value: Any) -> bool:
        function = value.__func__ if isinstance(value, staticmethod | classmethod) else value
        if type(function) is FunctionType and _is_generated(function):
            return False
        if not (name.startswith("_") and name.endswith("_")) or name in _DECLARED:
            return True
        if type(function) is FunctionType:
            return is_user_module(function.__module__)
        is_data = name.startswith("__") and name not in _DERIVED and not callable(function)
        return isinstance(value, property) or (self._is_full and is_data)

    def _function(self, function: FunctionType) -> bytes:
        if not is_user_module(function.__module__):
            return super()._function(function)
        code, namespace = function.__code__, function.__globals__
        if namespace.get("__name__", "").partition(".")[0] in sys.stdlib_module_names:
            if "__wrapped__" in vars(function):  # as for `contextmanager`
                return self.of((code.co_name, function.__wrapped__))  # type: ignore[attr-defined]
        # The bytecode's own names depend on how each version compiles annotations.
        names = {node.id for node in ast.walk(ast.parse(text_of(code))) if type(node) is ast.Name}
        names.update(name for name in global_names(code) if "__" in name)  # they may be mangled
        cells = closure_of(function)
        parts = (
            code,
            function.__defaults__,
            sorted((function.__kwdefaults__ or {}).items()),
            sorted(vars(function).items()),
            [(name, cell_content(cells[name])) for name in sorted(names & cells.keys())],
            [(name, namespace[name]) for name in sorted(names & namespace.keys() - _MODULE)],
        )
        return self.of(parts)

    def _code(self, code: CodeType) -> bytes:
        text = text_of(code)
        self.lacks_text |= not text
        self.is_recompiled |= code.co_filename.startswith("<stored function")
        return self.of(repr(_structure(ast.parse(text))))

    def _parts(self, value: Any) -> bytes:
        if isinstance(value, Enum) and is_user_module(type(value).__module__):
            return self.of((type(value), value.name, value.value))
        return super()._parts(value)


_MODULE: Final = frozenset(("__builtins__", "__file__", "__path__"))
"""The globals that depend on where a program runs."""


def _is_generated(function: FunctionType) -> bool:
    """Return whether `dataclass` or `namedtuple` wrote this method."""
    function = vars(function).get("__wrapped__", function)
    return type(function) is FunctionType and (
        is_generated(function.__code__.co_qualname) or "_tuple_new" in function.__globals__
    )


def _options(holder: Any, names: tuple[str, ...]) -> list[tuple[str, Any]]:
    options = ((name, getattr(holder, name)) for name in names)
    return [(name, value) for name, value in options if value is not dataclasses.MISSING]


def _structure(node: Any) -> Any:
    """Convert syntax to plain values, omitting unused fields because new versions add some."""
    if isinstance(node, list):
        return [_structure(each) for each in node]
    if isinstance(node, ast.Constant):
        return [node.value]
    if not isinstance(node, ast.AST):
        return node
    fields = ((name, _structure(value)) for name, value in ast.iter_fields(node) if value)
    return type(node).__name__, sorted(fields)
