"""The statements of generated programs. They are plain data, which `interpreter` runs.

A program is a `Call`, `Send` or `Start`. Its `repr` is the Python expression that builds it.
"""

from collections.abc import Iterator
from dataclasses import dataclass, fields
from typing import Any

type Body = tuple[Statement, ...]


class Statement:
    pass


# -- calls to objects and accounts --------------------------------------------------------------


@dataclass(frozen=True)
class Write(Statement):
    """`target.method(*args)`. The target is one of `interpreter.TARGETS`."""

    target: str
    method: str
    args: tuple[Any, ...] = ()


@dataclass(frozen=True)
class Threads(Statement):
    """Obtain a handle, then make the same write twice through a `ThreadPoolExecutor`."""

    write: Write


@dataclass(frozen=True)
class Awaited(Statement):
    """Make the same write twice with `remote`, and await both in an event loop."""

    write: Write


@dataclass(frozen=True)
class Withdraw(Statement):
    """Withdraw from the account. If that is refused, deposit the amount and withdraw again."""

    amount: int


@dataclass(frozen=True)
class Offer(Statement):
    """Offer an item to a queue that starts full. After `QueueFull`, make space and offer again."""

    item: int
    fix: str


@dataclass(frozen=True)
class Refill(Statement):
    """`clear` a queue and `put_many` rows, which are one short until a fault here has struck."""


# -- `try` blocks. Their handlers see only the transient error, and raise it again. --------------


@dataclass(frozen=True)
class Compensated(Statement):
    """Charge an account, run the body, and refund the charge in `except`."""

    body: Body


@dataclass(frozen=True)
class Counted(Statement):
    """Run the body, and count its errors on another object in `except`."""

    body: Body


@dataclass(frozen=True)
class Gauged(Statement):
    """Increment a gauge, run the body, and decrement the gauge in `finally`."""

    body: Body


# -- other actors -------------------------------------------------------------------------------


@dataclass(frozen=True)
class Call(Statement):
    """Call a method and wait. A program with `is_keyed` repeats a failed call with the same key."""

    body: Body
    is_keyed: bool = False


@dataclass(frozen=True)
class Send(Statement):
    """Send a message to a method."""

    body: Body


@dataclass(frozen=True)
class Child(Statement):
    """Call a workflow and wait."""

    body: Body


@dataclass(frozen=True)
class Start(Statement):
    """Start a workflow. A program that `is_manual` tries each step once, and calls `retry`."""

    body: Body
    is_manual: bool = False


# -- only in workflows, where a `Write`, `Call` or `Child` is a step of its own ------------------


@dataclass(frozen=True)
class Step(Statement):
    """Run the body in a step."""

    body: Body


@dataclass(frozen=True)
class Detached(Statement):
    """Run the body in a detached step. A crash kills the step's process."""

    body: Body


@dataclass(frozen=True)
class Gather(Statement):
    """Run the statements concurrently."""

    body: Body


@dataclass(frozen=True)
class Undone(Statement):
    """Charge an account in a step, run the body, and refund the charge in an undo."""

    body: Body


# -- only in the program's own workflow ---------------------------------------------------------


@dataclass(frozen=True)
class Abandon(Statement):
    """Give up on a child while its step is booking, and unbook in an undo.

    The parent gives up `by` an undo that calls "cancel", or by a step that catches a "timeout".
    """

    by: str


@dataclass(frozen=True)
class Reserve(Statement):
    """Reserve in a step. If the step fails, undo that and fail, to be retried with `from_step`."""


def walk(statement: Statement, path: str = "0") -> Iterator[tuple[str, Statement]]:
    """Yield a statement and all that it contains, each with the path that names its points."""
    yield path, statement
    for index, inner in enumerate(getattr(statement, "body", ())):
        yield from walk(inner, f"{path}.{index}")


def outline(program: Statement) -> str:
    """Return one indented line for each statement, with its path."""
    lines = []
    for path, statement in walk(program):
        names = [field.name for field in fields(statement) if field.name != "body"]
        values = ", ".join(f"{name}={getattr(statement, name)!r}" for name in names)
        lines.append(f"{path:12}{'  ' * path.count('.')}{type(statement).__name__}({values})")
    return "\n".join(lines)
