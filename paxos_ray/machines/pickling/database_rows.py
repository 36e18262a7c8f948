"""Fits stored rows of SQLAlchemy, SQLModel and Django to the present columns of their models.

A new column gets its constant default, as a field does. Any other is left to the library, which
reads it from the database. No library is imported here: one that has a model is loaded already.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from copy import deepcopy
from typing import Any, Final

ROW_MAKERS: Final = frozenset(
    (("sqlalchemy.orm.state", "InstanceState"), ("django.db.models.base", "model_unpickle"))
)
"""The pickle of a row names one of these."""

_STATE: Final = "_sa_instance_state"
_UNKNOWN: Final = object()

_LACKS_COLUMN: Final = (
    "a stored `{model}` has no value for its column `{column}`, which is new or was not loaded. "
    "Only a step can get that from the database, {how}; a workflow's method fails if it reads it. "
    "Keep the id of a row instead, and load the row in the step that needs it"
)
_RENAMED: Final = (
    "a stored `{model}` has `{gone}`, which is no column, and lacks `{column}`. If that column was "
    "renamed, the row has lost its value. Keep the id of a row instead, and load the row in the "
    "step that needs it"
)


def has_row_library() -> bool:
    """Whether this process has loaded SQLAlchemy's or Django's models."""
    return any(module in sys.modules for module, _ in ROW_MAKERS)


def is_model(cls: type) -> bool:
    """Whether the instances of a class are rows."""
    django = sys.modules.get("django.db.models.base")
    return is_mapped(cls) or issubclass(cls, getattr(django, "Model", ()))


def is_mapped(cls: type) -> bool:
    """Whether a class is a model of SQLAlchemy or SQLModel."""
    return "_sa_class_manager" in vars(cls)


def complete_row(row: Any, defaulted: Collection[str], warn: Callable[[str], None]) -> None:
    """Give a loaded row what it lacks of its model. The fields `defaulted` were not stored, and
    have the defaults of a dataclass or of pydantic."""
    if is_mapped(type(row)):
        _complete_mapped(row, defaulted, warn)
    else:
        _complete_django(row, warn)


def _complete_mapped(row: Any, defaulted: Collection[str], warn: Callable[[str], None]) -> None:
    sqlalchemy = sys.modules["sqlalchemy"]
    mapper = sqlalchemy.inspect(type(row), raiseerr=False)
    if mapper is None:  # its registry was disposed of
        return
    values = vars(row)
    if _STATE not in values:  # release 0.14 has dropped it from a changed model, and stored that
        mapper.class_manager.setup_instance(row)
    state = values[_STATE]
    columns = {
        each.key: each.columns[0]
        for each in mapper.column_attrs
        if isinstance(each.columns[0], sqlalchemy.Column) and not each.deferred
    }
    for name in defaulted:
        if _is_placeholder(values[name], name, state, columns.get(name)):
            del values[name]
    if not state.has_identity:  # it gets its defaults when it is inserted
        return
    known = {*values, *state.expired_attributes, *state.callables, *state.committed_state}
    model = type(row).__qualname__
    for name, column in columns.items():
        if name in known:
            continue
        default = _default_of(column)
        if default is _UNKNOWN:
            state.expired_attributes.add(name)
            warn(_LACKS_COLUMN.format(model=model, column=name, how="after session.add(row)"))
        elif default is not None:  # SQLAlchemy itself reads a missing value as None
            values[name] = deepcopy(default)
        if gone := [key for key in values if key[0] != "_" and not hasattr(type(row), key)]:
            warn(_RENAMED.format(model=model, gone=gone[0], column=name))


def _is_placeholder(default: Any, name: str, state: Any, column: Any) -> bool:
    """Whether the default of a field only leaves its value to SQLAlchemy, or to the database."""
    if name in state.mapper.relationships or type(default).__name__ == "LoaderCallableStatus":
        return True
    is_in_database = column is not None and state.has_identity
    return default is None and is_in_database and _default_of(column) is not None


def _default_of(column: Any) -> Any:
    """The value of a new column in the existing rows; `_UNKNOWN` unless that is a constant."""
    if column.default is not None:
        return column.default.arg if column.default.is_scalar else _UNKNOWN
    if column.server_default is None:
        return None if column.nullable else _UNKNOWN
    sqlalchemy = sys.modules["sqlalchemy"]
    default = getattr(column.server_default, "arg", None)
    is_text = type(default) is str and type(column.type) in (sqlalchemy.String, sqlalchemy.Text)
    return default if is_text else _UNKNOWN


def _complete_django(row: Any, warn: Callable[[str], None]) -> None:
    """A new column of a saved row cannot be told from one that a query has deferred. A default
    would be wrong for the latter, and `save` would write it over the true value."""
    values = vars(row)
    for field in row._meta.concrete_fields:  # noqa: SLF001 - Django's public name
        if field.attname in values or getattr(field, "generated", False):
            continue
        if row._state.adding and not callable(field.default):  # noqa: SLF001 - likewise
            values[field.attname] = field.get_default()
        else:
            model = type(row).__qualname__
            warn(_LACKS_COLUMN.format(model=model, column=field.name, how="unless it is async"))
