"""Adapts stored SQLAlchemy, SQLModel and Django rows to their models' current columns.

Like a new field, a new column gets its default if that is a constant. Other columns are left for
the library to read from the database. This module imports none of these libraries: if a model
exists, its library is already loaded.
"""

import sys
from collections.abc import Callable, Collection
from copy import deepcopy
from typing import Any, Final

ROW_MAKERS: Final = frozenset(
    (("sqlalchemy.orm.state", "InstanceState"), ("django.db.models.base", "model_unpickle"))
)
"""A pickled row refers to one of these names."""

_STATE: Final = "_sa_instance_state"
_UNKNOWN: Final = object()

_LACKS_COLUMN: Final = (
    "a stored `{model}` has no value for its column `{column}`, which is new or was not loaded. "
    "Only a step can load it from the database, {how}; reading it in a workflow method fails. "
    "Store the row's ID instead, and load the row in the step that needs it"
)
_RENAMED: Final = (
    "a stored `{model}` has `{gone}`, which is not a column, and is missing `{column}`. If the "
    "column was renamed, the row has lost its value. Store the row's ID instead, and load the "
    "row in the step that needs it"
)


def has_row_library() -> bool:
    """Return whether this process has loaded the SQLAlchemy or Django ORM."""
    return any(module in sys.modules for module, _ in ROW_MAKERS)


def is_model(cls: type) -> bool:
    """Return whether a class's instances are database rows."""
    django = sys.modules.get("django.db.models.base")
    return is_mapped(cls) or issubclass(cls, getattr(django, "Model", ()))


def is_mapped(cls: type) -> bool:
    """Return whether a class is a SQLAlchemy or SQLModel model."""
    return "_sa_class_manager" in vars(cls)


def complete_row(row: Any, defaulted: Collection[str], warn: Callable[[str], None]) -> None:
    """Fill in the parts of its model that a loaded row is missing.

    `defaulted` lists the fields that were not stored and received dataclass or pydantic defaults.
    """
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
    if _STATE not in values:  # release 0.14 stored rows of changed models without it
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
    """Return whether a field's default merely defers to SQLAlchemy or the database."""
    if name in state.mapper.relationships or type(default).__name__ == "LoaderCallableStatus":
        return True
    is_in_database = column is not None and state.has_identity
    return default is None and is_in_database and _default_of(column) is not None


def _default_of(column: Any) -> Any:
    """Return a new column's value in existing rows, or `_UNKNOWN` if it is not a constant."""
    if column.default is not None:
        return column.default.arg if column.default.is_scalar else _UNKNOWN
    if column.server_default is None:
        return None if column.nullable else _UNKNOWN
    sqlalchemy = sys.modules["sqlalchemy"]
    default = getattr(column.server_default, "arg", None)
    is_text = type(default) is str and type(column.type) in (sqlalchemy.String, sqlalchemy.Text)
    return default if is_text else _UNKNOWN


def _complete_django(row: Any, warn: Callable[[str], None]) -> None:
    """Fill in the defaults of an unsaved Django row, and warn about other missing columns.

    In a saved row, a new column is indistinguishable from one that a query deferred. A default
    would be wrong for a deferred column, and `save` would overwrite the real value with it.
    """
    values = vars(row)
    for field in row._meta.concrete_fields:  # noqa: SLF001 - Django's public name
        if field.attname in values or getattr(field, "generated", False):
            continue
        if row._state.adding and not callable(field.default):  # noqa: SLF001 - likewise
            values[field.attname] = field.get_default()
        else:
            model = type(row).__qualname__
            warn(_LACKS_COLUMN.format(model=model, column=field.name, how="unless it is async"))
