"""Loads migrations stored as source text. Their pickles call these functions by name."""

import pickle
from collections.abc import Callable
from contextvars import ContextVar
from types import CellType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.applications import current_application
from paxos_ray.machines.user_code.by_name import fill_function, named_member
from paxos_ray.machines.user_code.function_text import FunctionText, compiled
from paxos_ray.released_names import keep_names

_FORMAT: Final = b"text 1\n"

_builtins: ContextVar[Any] = ContextVar("paxos_ray builtins")


class TextMigration(NamedTuple):
    """A `pickled` migration, its application's `packages` and a digest of its `own_code`."""

    packages: list[str]
    own_digest: str
    pickled: bytes

    def pack(self) -> bytes:
        """Return the bytes for `Migration.packed`."""
        return _FORMAT + pickle.dumps(tuple(self), 5)

    @classmethod
    def parse(cls, packed: bytes) -> TextMigration | None:
        """Parse the output of `pack`. Returns None for a migration pickled by value."""
        return cls(*pickle.loads(packed[len(_FORMAT) :])) if packed.startswith(_FORMAT) else None


def load_migration(packed: bytes, unpickle: Callable[[bytes], Any], builtins: Any) -> Any:
    """Load a migration in either format. `builtins` supplies the actor code's `__import__`."""
    text = TextMigration.parse(packed)
    with _builtins.set(builtins):
        return unpickle(packed if text is None else text.pickled)


def make_function(*fields: Any) -> FunctionType:
    """Build a function from a `FunctionText`, without setting its variables yet."""
    code = compiled(FunctionText(*fields))
    cells = tuple(CellType() for _ in code.co_freevars)
    return FunctionType(code, {"__builtins__": _builtins.get()}, closure=cells)


def set_variables(function: FunctionType, state: tuple[Any, ...]) -> None:
    """Set the variables of a function built by `make_function`."""
    variables, attributes, cells = state
    function.__globals__.update(variables)
    function.__module__ = variables["__name__"]
    application = current_application()
    if application is not None and application.owns(variables["__package__"]):
        function.__globals__["__package__"] = application.prefix + variables["__package__"]
    fill_function(function, (attributes, cells))


def evaluate(expression: str, variables: dict[str, Any]) -> Any:
    """Evaluate an expression with the given global variables."""
    return eval(expression, dict(variables))


def current(module: str, name: str) -> Any:
    """Return a variable from the current release. Raises `LookupError` if it is gone."""
    try:
        return getattr(named_member(module), name)
    except (ModuleNotFoundError, AttributeError) as error:
        raise LookupError(
            f"it uses {module}.{name}, which is missing from the current code ({error}). Keep "
            "that name until all actors have been migrated"
        ) from None


def module_with(name: str, members: dict[str, Any]) -> ModuleType:
    """Return a module with `members` that falls back to the current release for other names."""
    module = ModuleType(name)
    vars(module).update(members, __getattr__=lambda each: getattr(named_member(name), each))
    return module


keep_names(__name__)
