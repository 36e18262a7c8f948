"""Loads a pickle that was written with different versions of its classes.

Pickle stores enum members by value. It stores the fields of a `NamedTuple` or a frozen dataclass
with slots by position. This module matches fields and members by name instead.
"""

import dataclasses
import pickle
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from enum import Flag
from functools import partial, reduce
from io import BytesIO
from operator import or_
from typing import Any, Protocol

from paxos_ray.machines.level import Feature
from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.by_name import named_member
from paxos_ray.machines.user_code.by_value import Buffers, Catalogue, resolve, unpack, using
from paxos_ray.machines.user_code.database_rows import ROW_MAKERS, complete_row, is_mapped, is_model
from paxos_ray.machines.user_code.layouts import (
    Layout,
    is_plain,
    layout_of,
    layouts_in,
    member_digest,
)
from paxos_ray.machines.user_code.loader import STRIDE_BYTES, Find, find_global
from paxos_ray.machines.values.convert import DURABLE_COLLECTIONS
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.released_names import keep_names

_FACTORIES = (list, dict, set, frozenset, tuple, deque, OrderedDict, bytearray, str, int, float)
"""Default factories that return the same value on every citizen, unlike `uuid4`, for example."""

_GENERATED = ("_dataclass_setstate", "slots_setstate")
"""The names of the `__setstate__` functions that `dataclasses` and attrs generate."""


class Mismatch(Exception):
    """A value is incompatible with the current version of its class."""


class Receiver(Protocol):
    """Code that has its own classes, separate from the process's."""

    def load(self, packed: bytes) -> Any:
        """Unpickle a result as `unpack_result` does, with the receiver's classes."""

    def load_large(self, packed: memoryview, *, buffers: Sequence[memoryview]) -> Any:
        """Load a pickle from `pack_in_parts`, with the receiver's classes."""


receiver: ContextVar[Receiver | None] = ContextVar("paxos_ray receiver", default=None)
"""The code that receives call results inside a durable actor and its steps."""


class _LayoutChanged(BaseException):
    """Aborts the fast path for loading a pickle."""


class FieldMatcher:
    """Loads one pickle, resolving classes through `catalogue` and `find` like `unpack`."""

    refuses_renames = False
    """Whether removing one field and adding another is a `Mismatch` for every kind of class.

    If not, a plain `__dict__` keeps the old value for a migration, and the new field gets its
    default.
    """

    matches_digests = True
    """Whether enum members are matched by the rules of `Feature.MEMBER_DIGESTS`."""

    buffers: Buffers = ()

    def __init__(
        self,
        catalogue: Catalogue | None = None,
        find: Find | None = None,
        before: Callable[[Key], Layout | None] = lambda _: None,
    ) -> None:
        """`before` returns the old layout of a class whose code is not in the pickle."""
        self._catalogue, self._find, self._before = catalogue, find, before
        self._old: dict[type, Layout] = {}  # old layouts of the classes that changed
        # Maps `id(instance)` to the instance and the reason why each field is unset.
        self._unset: dict[int, tuple[Any, dict[str, str]]] = {}
        self._removed: list[tuple[Any, list[str]]] = []
        self._fast = True

    def load(self, packed: bytes) -> Any:
        """Unpickle the value.

        Instances may be missing fields that have no default (see `missing_field`) and may retain
        removed fields (see `drop_removed`). Raises `Mismatch` or any unpickling error.
        """
        if self._fast:
            with suppress(_LayoutChanged):
                return unpack(packed, self._catalogue, self._find_class, self.buffers)
        self._fast = False
        try:
            with using(self._catalogue):
                return _FieldUnpickler(packed, self).load()
        except AttributeError as error:  # raised by hashing a key that is missing a field
            if reason := self.missing_field(error.obj):
                raise Mismatch(reason) from None
            raise

    def load_complete(self, packed: bytes) -> Any:
        """Unpickle the value, ensuring that each instance has exactly its class's fields."""
        value = self.load(packed)
        if self._unset:
            raise Mismatch(min(min(reasons.values()) for _, reasons in self._unset.values()))
        self.drop_removed()
        return value

    @property
    def incomplete(self) -> bool:
        """Whether an instance was loaded without one of its fields."""
        return bool(self._unset)

    @property
    def has_converted(self) -> bool:
        """Whether any class's fields or members differ from those in the pickle."""
        return bool(self._old)

    def missing_field(self, instance: Any) -> str:
        """Describe a field that a loaded instance is still missing, or return ""."""
        _, reasons = self._unset.get(id(instance), (None, {}))
        return next((why for name, why in reasons.items() if not _has(instance, name)), "")

    def take_over(self, other: FieldMatcher) -> None:
        """Treat the instances that `other` loaded as if this matcher had loaded them."""
        self._unset |= other._unset
        self._removed += other._removed

    def drop_removed(self) -> None:
        """Delete the values of fields that their classes no longer pickle."""
        for instance, names in self._removed:
            for name in names:
                vars(instance).pop(name, None)

    def _find_class(self, module: str, name: str) -> Any:
        if (module, name) == (resolve.__module__, resolve.__name__):
            return self._resolve
        application = None if self._catalogue is None else self._catalogue.application
        if application is not None:
            if (module, name) == (named_member.__module__, named_member.__name__):
                return partial(named_member, application=application)
            return application.find(module, name)
        cls = None if self._find is None else self._find(module, name)
        if cls is not None:  # in place of an installed class
            installed = getattr(sys.modules.get(module), name, None)
            self._compare(cls, layout_of(installed) if isinstance(installed, type) else None)
        return cls

    def _resolve(self, module: str, name: str, packed: bytes) -> type:
        cls = resolve(module, name, packed)
        old = next(iter(layouts_in(packed).values()), None) if packed else None
        self._compare(cls, old or self._before((module, name)))
        return cls

    def _compare(self, cls: type, old: Layout | None) -> None:
        if old is None or old == layout_of(cls):
            return
        if not self.matches_digests:
            old = old.without_digests()
        if old != layout_of(cls).without_digests():
            self._old[cls] = old
            self._leave_fast_attempt()

    def _leave_fast_attempt(self) -> None:
        if self._fast:
            raise _LayoutChanged

    def _arguments(self, cls: Any, args: tuple[Any, ...]) -> tuple[Any, ...]:
        """Convert pickled constructor arguments for the current version of the class."""
        old = self._old.get(cls) if isinstance(cls, type) else None
        if old is None:
            return args
        new = layout_of(cls)
        if old.form != new.form and {old.form, new.form} & {"enum", "NamedTuple"}:
            raise Mismatch(f"{cls.__qualname__} has changed from {old.form} to {new.form}")
        if new.form == "enum":
            return (_member(cls, old, args[0]),)
        if new.form != "NamedTuple" or len(args) != len(old.fields):
            return args
        values = dict(zip(old.fields, args, strict=True))
        for reason in _fill(cls, old, values).values():
            raise Mismatch(reason)
        return tuple(values[name] for name in new.fields)

    def _build(self, instance: Any, state: Any) -> bool:
        """Restore an instance's pickled state, or return False to leave that to pickle."""
        cls: type = type(instance)
        old = self._old.get(cls)
        if old is None or _has_own_setstate(cls):
            return False
        new = layout_of(cls)
        values = self._fields_of(instance, old, _values(cls, old, state))
        removed = removed_fields(old, new)
        if new.form == "pydantic model":
            instance.__setstate__(_model_state(cls, old, state, values))
        else:
            if new.form == "attrs class" and new.has_setstate:
                instance.__setstate__({})  # resets its cached hash
            for name, value in values.items():
                if name not in removed:
                    object.__setattr__(instance, name, value)
        if removed and hasattr(instance, "__dict__"):
            vars(instance).update({name: values[name] for name in removed if name in values})
            self._removed.append((instance, removed))
        return True

    def _fields_of(self, instance: Any, old: Layout, values: dict[str, Any]) -> dict[str, Any]:
        """Add the defaults of new fields to an instance's pickled `values`, and return them."""
        cls: type = type(instance)
        new = layout_of(cls)
        if self.refuses_renames:
            gone = [name for name in old.fields if name in values and name not in new.fields]
            added = [name for name in new.fields if name not in (*values, *old.fields)]
            if gone and added:
                raise Mismatch(_as_renamed(cls, gone[0], added[0]))
        if unset := _fill(cls, old, values):
            self._unset[id(instance)] = instance, unset
        return values


class RowMatcher(FieldMatcher):
    """A `FieldMatcher` that also completes `database_rows`.

    Citizens do not use it, because they must load the same values regardless of their release.
    """

    warn: Callable[[str], None] | None = None
    """Called with a warning for each column whose value is unknown."""

    _rows: list[tuple[Any, set[str]]] | None = None  # each row and its defaulted fields

    def load(self, packed: bytes) -> Any:
        """See `FieldMatcher.load`."""
        value = super().load(packed)
        if self._rows:  # rows can refer to each other, so they are not fully loaded until now
            for row, defaulted in self._rows:
                complete_row(row, defaulted, self.warn or (lambda _: None))
            self._rows = None
        return value

    def _find_class(self, module: str, name: str) -> Any:
        if (module, name) in ROW_MAKERS:
            self._leave_fast_attempt()
        return super()._find_class(module, name)

    def _compare(self, cls: type, old: Layout | None) -> None:
        super()._compare(cls, old)
        if is_mapped(cls):
            self._leave_fast_attempt()

    def _build(self, instance: Any, state: Any) -> bool:
        cls: type = type(instance)
        if not is_model(cls):
            return super()._build(instance, state)
        defaulted: set[str] = set()
        self._rows = self._rows or []
        self._rows.append((instance, defaulted))
        old = self._old.get(cls)
        if old is None or _has_own_setstate(cls):
            return False
        new = layout_of(cls)
        stored = _values(cls, old, state)
        values = self._fields_of(instance, old, dict(stored))
        defaulted.update(name for name in new.fields if name in values and name not in stored)
        if new.form == "pydantic model":
            instance.__setstate__(_model_state(cls, old, state, values))
        # Assigning attributes would mark the row as modified. Besides its fields, the row holds its
        # related rows and SQLAlchemy's instance state.
        vars(instance).update({name: values[name] for name in values if name not in new.private})
        self._removed.append((instance, removed_fields(old, new)))
        return True


def unpack_arguments(payload: bytes, catalogue: Catalogue, find: Find | None, level: int) -> Any:
    """Unpickle a call's arguments, allowing for the caller's class versions to differ.

    Raises `Mismatch` or any unpickling error.
    """
    if level < Feature.FIELDS_BY_NAME or (find is None and b"resolve" not in payload):
        return unpack(payload, catalogue, find)
    loader = FieldMatcher(catalogue, find)
    loader.matches_digests = level >= Feature.MEMBER_DIGESTS
    return loader.load_complete(payload)


def unpack_result(packed: bytes) -> Any:
    """Unpickle a call's result, allowing for the caller's class versions to differ.

    A field that only the caller defines stays unset if it has no default. Raises the same errors as
    `unpack_arguments`.
    """
    if len(packed) <= STRIDE_BYTES and b"resolve" not in packed:
        return unpack(packed)
    if (code := receiver.get()) is not None:
        return code.load(packed)
    loader = RowMatcher()
    result = loader.load(packed)
    loader.drop_removed()
    return result


def _has(instance: Any, name: str) -> bool:
    """Return whether a field is set on the instance itself, not just on its class."""
    if name in getattr(instance, "__dict__", ()):
        return True
    if name in (getattr(instance, "__pydantic_private__", None) or ()):
        return True
    return hasattr(getattr(type(instance), name, None), "__set__") and hasattr(instance, name)


def _has_own_setstate(cls: type) -> bool:
    """Return whether the user defined `__setstate__`, which receives the unconverted state."""
    function: Any = getattr(cls, "__setstate__", None)
    code: Any = getattr(function, "__code__", None)
    if code is None or code.co_name in _GENERATED:
        return False
    return not str(function.__module__).startswith("pydantic.")


def _values(cls: type, old: Layout, state: Any) -> dict[str, Any]:
    """Return the values in an instance's pickled state, by name."""
    positional: Any = {"dataclass": list, "attrs class": tuple}.get(old.form)
    if old.slots and old.has_setstate and type(state) is positional:
        return dict(zip(old.fields, state, strict=True))
    if old.form == "pydantic model":
        return {**(state.get("__pydantic_private__") or {}), **state["__dict__"]}
    parts = state if type(state) is tuple and len(state) == 2 else (state,)
    if not all(part is None or type(part) is dict for part in parts):
        raise Mismatch(f"{cls.__qualname__} needs a __setstate__ for the state of its old version")
    return {name: value for part in parts for name, value in (part or {}).items()}


def removed_fields(old: Layout, new: Layout) -> list[str]:
    """Return the old fields whose values are lost. A plain `__dict__` loses none."""
    if new.slots or new.form in ("NamedTuple", "pydantic model"):
        return [name for name in old.fields if name not in new.fields]
    return []


def _fill(cls: type, old: Layout, values: dict[str, Any]) -> dict[str, str]:
    """Add the defaults of new fields to `values` and return why any remain unset."""
    new, unset = layout_of(cls), {}
    removed = removed_fields(old, new)
    for name in (*new.fields, *new.private):
        if name in values or name in old.fields or name in old.private:
            continue
        if removed and name in new.fields:
            unset[name] = _as_renamed(cls, removed[0], name)
        elif (default := _default(cls, name)) is None:
            unset[name] = f"the new field {cls.__qualname__}.{name} has no constant default"
        else:
            values[name] = default()
    return unset


def _as_renamed(cls: type, gone: str, added: str) -> str:
    return f"the field {cls.__qualname__}.{added} is new and `{gone}` is gone, as after a rename"


def _default(cls: Any, name: str) -> Callable[[], Any] | None:
    """Return a factory for a field's default, provided it is the same on every citizen."""
    layout, factory = layout_of(cls), None
    if layout.form == "NamedTuple":
        default = cls._field_defaults.get(name, dataclasses.MISSING)
    elif layout.form == "attrs class":
        field = next(attribute for attribute in cls.__attrs_attrs__ if attribute.name == name)
        default, factory = field.default, getattr(field.default, "factory", None)
        if field.converter is not None or type(default).__name__ == "_Nothing":
            return None
    else:
        if layout.form == "pydantic model":
            field = (cls.__private_attributes__ | cls.model_fields)[name]
        else:  # a pydantic dataclass stores the default in its `Field`
            fields = cls.__dataclass_fields__ | getattr(cls, "__pydantic_fields__", {})
            field = fields[name]
        default, factory = field.default, field.default_factory
    if factory is not None and not _is_missing(factory):
        is_durable = str(getattr(factory, "__module__", "")).startswith(DURABLE_COLLECTIONS)
        return factory if factory in _FACTORIES or is_durable else None
    if _is_missing(default):
        return None
    return field.get_default if layout.form == "pydantic model" else lambda: default


def _is_missing(default: Any) -> bool:
    """Return whether this is a no-default sentinel. Unpickled classes have copies of it."""
    kind = type(default)
    return kind is type(dataclasses.MISSING) or kind.__name__ == "PydanticUndefinedType"


def _model_state(cls: type, old: Layout, state: Any, values: dict[str, Any]) -> dict[str, Any]:
    """Build the argument to a pydantic model's `__setstate__`."""
    new = layout_of(cls)
    old_state = dict(state) if old.form == "pydantic model" else {}
    fields_set = set(old_state.get("__pydantic_fields_set__", new.fields))
    extra = old_state.get("__pydantic_extra__")
    if extra is None and getattr(cls, "model_config", {}).get("extra") == "allow":
        extra = {}
    return {
        "__dict__": {name: values[name] for name in new.fields if name in values},
        "__pydantic_fields_set__": fields_set.difference(removed_fields(old, new)),
        "__pydantic_extra__": extra and {n: v for n, v in extra.items() if n not in new.fields},
        "__pydantic_private__": {n: values[n] for n in new.private if n in values}
        if new.private
        else None,
    }


def _member(cls: Any, old: Layout, value: Any) -> Any:
    """Map an old enum value to the current member with the same name."""
    if issubclass(cls, Flag):
        bits = {name: bit for name, bit in old.members if value & bit}
        if value != sum(bits.values()):
            raise Mismatch(f"the flags of {cls.__qualname__} have changed, and {value} has no name")
        return reduce(or_, (_named(cls, old, name, bit) for name, bit in bits.items()), cls(0))
    name = next((name for name, old_value in old.members if old_value == value), None)
    if name is None and not is_plain(value) and (digest := member_digest(value)):
        name = next((name for name, old_value in old.members if old_value == digest), None)
    return value if name is None else _named(cls, old, name, value)


def _named(cls: Any, old: Layout, name: str, value: Any) -> Any:
    member = getattr(cls, name, None)  # an unpickled enum has aliases only as attributes
    if isinstance(member, cls):
        return member
    if not isinstance(value, int):  # `auto` reuses the number of a removed member
        for member in cls:
            if member.value == value and member.name not in dict(old.members):
                return member  # renamed
    raise Mismatch(f"the member {cls.__qualname__}.{name} is gone")


def _before(opcode: bytes, hook: Callable[[Any], bool | None]) -> dict[int, Callable[[Any], None]]:
    """Build an unpickler dispatch table entry that runs `hook` before an opcode.

    If the hook returns True, the opcode is skipped.
    """
    load = pickle._Unpickler.dispatch[opcode[0]]  # noqa: SLF001
    return {opcode[0]: lambda unpickler: None if hook(unpickler) else load(unpickler)}


class _FieldUnpickler(pickle._Unpickler):  # noqa: SLF001 - the C version has no instance hooks
    """An unpickler used only when a class has changed. Several times slower than `unpack`."""

    stack: list[Any]
    metastack: list[list[Any]]

    def __init__(self, packed: bytes, loader: FieldMatcher) -> None:
        super().__init__(BytesIO(packed), buffers=loader.buffers)
        self._loader = loader
        self._keys: dict[int, set[Any]] = {}  # keyed by the `id()` of a dict or set

    def find_class(self, module: str, name: str) -> Any:
        found = self._loader._find_class(module, name)  # noqa: SLF001
        return find_global(super().find_class, module, name) if found is None else found

    def _create(self) -> None:
        self.stack[-1] = self._loader._arguments(*self.stack[-2:])  # noqa: SLF001

    def _build(self) -> bool:
        built = self._loader._build(*self.stack[-2:])  # noqa: SLF001
        if built:
            self.stack.pop()
        return built

    def _set_item(self) -> None:
        self._check_keys(self.stack[-3], self.stack[-2:-1])

    def _set_items(self) -> None:
        self._check_keys(self.metastack[-1][-1], self.stack[::2])

    def _add_items(self) -> None:
        self._check_keys(self.metastack[-1][-1], self.stack)

    def _frozenset(self) -> None:
        _check_distinct(self.stack, set())

    def _check_keys(self, container: Any, keys: list[Any]) -> None:
        if isinstance(container, dict | set) and not ATOMS.issuperset(map(type, keys)):
            _check_distinct(keys, self._keys.setdefault(id(container), set()))

    dispatch = {  # noqa: RUF012 - as in the base class
        **pickle._Unpickler.dispatch,  # noqa: SLF001
        **_before(pickle.NEWOBJ, _create),
        **_before(pickle.REDUCE, _create),
        **_before(pickle.BUILD, _build),
        **_before(pickle.SETITEM, _set_item),
        **_before(pickle.SETITEMS, _set_items),
        **_before(pickle.ADDITEMS, _add_items),
        **_before(pickle.FROZENSET, _frozenset),
    }


def _check_distinct(keys: Iterable[Any], seen: set[Any]) -> None:
    for key in keys:
        if key in seen:
            raise Mismatch(f"two keys of a dict or members of a set would both become {key!r}")
        seen.add(key)


keep_names(__name__)
