"""Class layouts: the fields or members that pickled instances depend on, and the hidden fields.

A layout can also be read from a pickled class. Doing so runs none of the class's code, so it works
for classes compiled by another Python version.

Layouts must be hashable and must load without the user's code. An enum value that is not plain,
such as a list or an object, is therefore represented by a digest, which is enough to find its
member. A value without a digest falls back to pickle's usual lookup.

A field is *hidden* if it is declared with `repr=False`. Reports of stored values never print it.
"""

import pickle
from collections import ChainMap, Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from hashlib import blake2b
from importlib import import_module
from io import BytesIO
from typing import Any, Final, Literal, NamedTuple

from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.values.scalar_types import ATOMS

Form = Literal["class", "dataclass", "attrs class", "pydantic model", "NamedTuple", "enum"]

OUTLINE_START = pickle.GLOBAL + b"paxos_ray.machines.pickling.outlines\nstand_in\n"
"""The prefix of a class pickle that contains only an outline."""
VALUE_TYPES: Final = frozenset(
    (("datetime", "date"), ("datetime", "timedelta"), ("decimal", "Decimal"))
)
"""Classes whose instances are stored directly in a layout."""

_DIGEST_MARK: Final = "paxos_ray member 1"
_FIELD_TABLES: Final = (
    "__dataclass_fields__",
    "__pydantic_fields__",
    "__pydantic_computed_fields__",  # a cached one is stored with the instance
    "model_fields",  # in classes that were stored with pydantic 2.9 or earlier
)
CLASS_MAKERS: dict[str, Callable[[tuple[Any, ...]], Key]] = {
    "_make_skeleton_class": lambda args: (
        args[3].get("__module__", ""),
        args[3].get("__qualname__", args[1]),
    ),
    "_make_skeleton_enum": lambda args: (args[4], args[2]),
}
"""Maps cloudpickle's class factories to functions that extract the name from their arguments."""


class Layout(NamedTuple):
    """One class's layout. All classes that declare no fields have the same layout."""

    form: Form
    fields: tuple[str, ...] = ()
    slots: bool = False
    has_setstate: bool = False
    private: tuple[str, ...] = ()
    """The private attributes of a pydantic model."""
    members: tuple[tuple[str, Any], ...] = ()
    """The names and values of an enum's members.

    A value that is not plain is either replaced by its `member_digest` or omitted.
    """

    def without_digests(self) -> Layout:
        """Return the layout as releases before 0.16 computed it."""
        plain = tuple((name, value) for name, value in self.members if not is_digest(value))
        return self._replace(members=plain)


@lru_cache(maxsize=1024)
def layout_of(cls: type) -> Layout:
    """Return the layout of a loaded class."""
    if issubclass(cls, Enum):
        return _enum_layout({member.name: member.value for member in cls})
    return _layout(_attributes(cls))


@lru_cache(maxsize=64)
def layouts_in(packed: bytes) -> Mapping[Key, Layout]:
    """Return the layouts of all classes whose code is in a `pack_class` pickle.

    The pickled class itself comes first. Unpickling errors propagate.
    """
    reader = InertUnpickler(BytesIO(packed))
    pickled = reader.load()
    if packed.startswith(OUTLINE_START):
        _version, key, fields, *_ = pickled.args
        return {key: Layout(*fields)}
    layouts: dict[Key, Layout] = {}
    for record in sorted(reader.classes, key=lambda each: each is not pickled):
        maker = record.origin[1]
        is_enum = maker == "_make_skeleton_enum"
        if record.state is None and not is_enum:
            continue  # a discarded duplicate of a class that one of its bases refers to
        layout = _enum_layout(record.args[3]) if is_enum else _layout(_attributes(record))
        layouts.setdefault(CLASS_MAKERS[maker](record.args), layout)
    return layouts


def _enum_layout(members: Mapping[str, Any]) -> Layout:
    others = {name: value for name, value in members.items() if not is_plain(value)}
    digests = {name: member_digest(value) for name, value in others.items()}
    counts = Counter(digests.values())
    plain = [(name, value) for name, value in members.items() if name not in others]
    unique = [(name, digest) for name, digest in digests.items() if digest and counts[digest] == 1]
    return Layout("enum", members=(*plain, *unique))


def _layout(attributes: Mapping[str, Any]) -> Layout:
    pickling = "__slots__" in attributes, "__setstate__" in attributes
    if "__private_attributes__" in attributes:
        fields = attributes.get("__pydantic_fields__", attributes.get("model_fields"))
        private = tuple(attributes["__private_attributes__"])
        return Layout("pydantic model", tuple(fields), private=private)
    if "__dataclass_fields__" in attributes:
        declared = attributes["__dataclass_fields__"].items()
        names = tuple(name for name, field in declared if _is_instance_field(field))
        return Layout("dataclass", names, *pickling)
    if "__attrs_attrs__" in attributes:
        fields = attributes["__attrs_attrs__"]
        if isinstance(fields, _Placeholder):
            return Layout(
                "attrs class", tuple(field.state[0] for field in fields.args[0]), *pickling
            )
        return Layout("attrs class", tuple(field.name for field in fields), *pickling)
    if "_fields" in attributes and "_field_defaults" in attributes:
        return Layout("NamedTuple", tuple(attributes["_fields"]))
    return Layout("class")


def _is_instance_field(field: Any) -> bool:
    """Return whether a `__dataclass_fields__` entry is neither a `ClassVar` nor an `InitVar`."""
    if isinstance(field, _Placeholder):
        return bool(field.state[1]["_field_type"].args == ("_FIELD",))
    return bool(field._field_type.name == "_FIELD")  # noqa: SLF001


def _attributes(cls: Any) -> Mapping[str, Any]:
    """Return the attributes of a class or its placeholder, including inherited ones."""
    if isinstance(cls, type):
        return ChainMap(*(vars(base).copy() for base in cls.__mro__))
    if cls.origin[1] == "_make_skeleton_class":
        return ChainMap(cls.state[0], *(dict(_attributes(base)) for base in cls.args[2]))
    with suppress(ImportError, AttributeError):
        installed = getattr(import_module(cls.origin[0]), cls.origin[1])
        if isinstance(installed, type):
            return _attributes(installed)
    return {}


class _Placeholder:
    """Stands in for a pickled function, class or instance and records how it is built.

    `origin` is the module and name of the function or class.
    """

    origin: Key
    args: tuple[Any, ...] = ()
    state: Any = None
    is_global = False

    def __new__(cls: Any, /, *args: Any, **_: Any) -> Any:
        record = object.__new__(_Placeholder)
        record.origin, record.args = getattr(cls, "origin", ("", "")), args
        return record

    def __call__(self, /, *args: Any) -> Any:
        return _Placeholder.__new__(self, *args)

    def __setstate__(self, state: Any) -> None:
        self.state = state

    def _ignore(self, *_: Any) -> None:
        pass

    __setitem__ = add = append = _ignore


class InertUnpickler(pickle._Unpickler):  # noqa: SLF001 - the C version needs real classes
    """Records how a pickle builds its objects, without importing or running anything."""

    def __init__(self, file: BytesIO) -> None:
        super().__init__(file)
        self.classes: list[_Placeholder] = []

    def find_class(self, module: str, name: str) -> Any:
        """See `pickle.Unpickler`."""
        if (module, name) in VALUE_TYPES:
            return super().find_class(module, name)
        if name == "_class_setstate":
            return _Placeholder.__setstate__
        record = _Placeholder()
        record.origin = module, name
        record.is_global = True
        if name not in CLASS_MAKERS:
            return record

        def make(*args: Any) -> _Placeholder:
            self.classes.append(record(*args))
            return self.classes[-1]

        return make


def is_plain(value: Any) -> bool:
    """Return whether a layout stores this value directly."""
    kind = type(value)
    if kind is tuple:
        return all(map(is_plain, value))
    return kind in ATOMS or (kind.__module__, kind.__name__) in VALUE_TYPES


def is_digest(value: Any) -> bool:
    """Return whether a value in a layout came from `member_digest`."""
    return type(value) is tuple and value[:1] == (_DIGEST_MARK,)


def _pickled_parts(value: Any) -> tuple[Any, Any]:
    """Return the arguments and state that pickle stores, or raise if it stores anything else."""
    if isinstance(value, _Placeholder):
        if value.is_global:
            raise TypeError("a class or function has no parts")
        return value.args, value.state
    reduced = value.__reduce_ex__(5)
    padded: tuple[Any, ...] = (*reduced, None, None, None)
    make, arguments, state, items, pairs = padded[:5]
    if isinstance(reduced, str) or items is not None or pairs is not None:
        raise TypeError("the object is not defined by its arguments and state")
    return arguments[1:] if make.__name__ == "__newobj__" else arguments, state


def member_digest(value: Any) -> tuple[str, str] | None:
    """Return a value's digest, or None if it contains code or a cycle.

    The digest ignores the order of sets and dicts, and the classes of objects, which may move.
    """

    def describe(part: Any) -> str:
        kind = type(part)
        if kind in (list, tuple):
            return f"[{','.join(map(describe, part))}]"
        if kind in (set, frozenset, dict):
            items = part.items() if kind is dict else part
            return f"{{{','.join(sorted(map(describe, items)))}}}"
        return ascii(part) if is_plain(part) else f"object{describe(_pickled_parts(part))}"

    try:
        return _DIGEST_MARK, blake2b(describe(value).encode(), digest_size=16).hexdigest()
    except Exception:  # noqa: BLE001 - reducing an object runs the user's code
        return None


def hidden_fields(cls: type) -> tuple[str, ...]:
    """Return the sorted hidden fields of a dataclass, attrs class or pydantic model.

    A field is hidden if the class or any of its bases hides it.
    """
    return _hidden(map(vars, cls.__mro__))


@lru_cache(maxsize=64)
def hidden_fields_in(packed: bytes) -> tuple[str, ...]:
    """Return the `hidden_fields` of the class in a `pack_class` pickle.

    No code is run or imported. Unpickling errors propagate.
    """
    record = InertUnpickler(BytesIO(packed)).load()
    if packed.startswith(OUTLINE_START):
        _version, _key, _layout, hidden, *_ = record.args
        return tuple(hidden)
    return _hidden(_namespaces(record))


def _namespaces(record: object) -> Iterator[Mapping[str, Any]]:
    """Yield the attributes of a pickled class and of each base whose code is in the pickle."""
    if isinstance(record, _Placeholder) and record.origin[1] == "_make_skeleton_class":
        attributes, _ = record.state
        yield attributes
        _, _, bases, *_ = record.args
        for base in bases:
            yield from _namespaces(base)


def _hidden(namespaces: Iterable[Mapping[str, Any]]) -> tuple[str, ...]:
    names = {name for each in namespaces for name, is_shown in _fields(each) if not is_shown}
    return tuple(sorted(names))


def _fields(namespace: Mapping[str, Any]) -> Iterator[tuple[str, object]]:
    """Yield each field's name and `repr` option."""
    for table in map(namespace.get, _FIELD_TABLES):
        if isinstance(table, dict):
            yield from ((name, _repr_option(field)) for name, field in table.items())
    attributes = namespace.get("__attrs_attrs__", ())
    if isinstance(attributes, _Placeholder):
        for attribute in attributes.args[0]:
            name, _default, _validator, option, *_ = attribute.state
            yield name, option
    else:
        yield from ((attribute.name, attribute.repr) for attribute in attributes)


def _repr_option(field: Any) -> object:
    if not isinstance(field, _Placeholder):
        return getattr(field, "repr", True)
    has_slots = isinstance(field.state, tuple)
    attributes = field.state[-1] if has_slots else field.state
    return attributes.get("repr", True) if isinstance(attributes, dict) else True
