"""Blocks two common patterns that would corrupt data in a host's copy of an application."""

import os
import sqlite3
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from paxos_ray.durable.source.folders import FOLDER_PREFIX
from paxos_ray.machines.user_code.applications import (
    VERSION_PACKAGE,
    is_importing_stored_version,
    member_of,
)
from paxos_ray.system.process_changes import replace

_CONNECTORS: Final = (
    ("django.dispatch", "Signal", "connect"),
    ("blinker", "Signal", "connect"),
    ("sqlalchemy", "event", "listen"),
    ("sqlalchemy", "event.api", "listen"),
)
"""The functions that add a receiver to their first argument, as (module, member, name)."""


def refuse_temporary_databases() -> None:
    """Prevent SQLite from creating a database in an unpacked copy of the application.

    A path such as Django's `BASE_DIR / "db.sqlite3"` would give each release a new database.
    """
    for module in (sqlite3, sqlite3.dbapi2):
        replace(module, "connect", _checking_paths)


def _checking_paths(connect: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(connect)
    def checked(database: Any, *args: Any, **kwargs: Any) -> Any:
        path = os.fsdecode(database)
        if path.startswith("file:"):
            path = unquote(urlsplit(path).path)
        if FOLDER_PREFIX in path and not os.path.exists(path):
            raise sqlite3.OperationalError(
                f"the database {os.path.basename(path)} would be created in a temporary copy of "
                "the application. Give it a path that does not depend on __file__"
            )
        return connect(database, *args, **kwargs)

    return checked


def refuse_second_receivers() -> None:
    """Make an earlier version's import fail if it adds a receiver to a shared signal.

    Each event on a signal that all versions share would otherwise be handled twice.
    """
    for module, member, name in _CONNECTORS:
        if (owner := member_of(sys.modules.get(module), member)) is not None:
            replace(owner, name, _checking_receivers)


def _checking_receivers(connect: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(connect)
    def checked(*args: Any, **kwargs: Any) -> Any:
        receiver = next(filter(_is_earlier_function, (*args[1:], *kwargs.values())), None)
        is_unique = kwargs.get("dispatch_uid")  # Django then keeps the first receiver
        is_added = receiver and args and not is_unique
        if is_added and is_importing_stored_version() and _is_common(args[0]):
            raise RuntimeError(
                f"{getattr(receiver, '__name__', receiver)} would be called once for each version"
            )
        return connect(*args, **kwargs)

    return checked


def _is_earlier_function(value: Any) -> bool:
    return callable(value) and str(getattr(value, "__module__", "")).startswith(VERSION_PACKAGE)


def _is_common(signal: object) -> bool:
    """Return whether a library or the current version holds this value in a global variable."""
    modules = (m for name, m in sys.modules.copy().items() if not name.startswith(VERSION_PACKAGE))
    scopes = (getattr(module, "__dict__", {}) for module in modules)
    return any(value is signal for scope in scopes for value in list(scope.values()))
