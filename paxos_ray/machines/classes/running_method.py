"""Tracks which method of a deployed object each thread is running.

Handles use this to reject calls from those threads, and citizens use it to report methods that
hang.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident

from paxos_ray.machines.errors import NestedCall
from paxos_ray.machines.level import LEVEL, Feature

running: dict[int, RunningMethod] = {}
"""The method that each thread is running, by thread ID."""

workflow_threads: set[int] = set()
"""The threads running a workflow method, which are also forbidden to make calls."""

shared_loop_threads: set[int] = set()
"""The event loop thread that `async` methods share, if any (see `hosted`)."""

own_island: list[str] = []
"""The name of the island that this process is a citizen of, or empty if unknown."""


class RunningMethod:
    """A context manager that wraps one execution of a method.

    Attributes:
        object: The object's name.
        method: The method's name, such as `Orders.place`.
        level: The feature level of the call's log entry, if it has one.
    """

    __slots__ = ("_outer", "is_query", "level", "method", "object")

    def __init__(
        self, object: str, method: str, level: int = LEVEL, is_query: bool = False
    ) -> None:
        self.is_query = is_query
        self.object = object
        self.method = method
        self.level = level

    def __enter__(self) -> None:
        self._outer = running.get(get_ident())
        running[get_ident()] = self

    def __exit__(self, *_: object) -> None:
        if self._outer is None:
            del running[get_ident()]
        else:
            running[get_ident()] = self._outer


def in_replicated_method() -> bool:
    """Return whether this thread is running a method of a deployed object."""
    return bool(running) and get_ident() in running


def level_of_method() -> int:
    """Return the feature level of this thread's replicated method, or else the highest level."""
    method = running.get(get_ident())
    return LEVEL if method is None else method.level


def in_workflow() -> bool:
    """Return whether this thread is running a workflow method."""
    return bool(workflow_threads) and get_ident() in workflow_threads


@contextmanager
def outside_workflow() -> Iterator[None]:
    """Allow this thread to make calls in the `with` block, even if it runs a workflow."""
    own = workflow_threads & {get_ident()}
    workflow_threads.difference_update(own)
    try:
        yield
    finally:
        workflow_threads.update(own)


def not_a_step(action: str) -> NestedCall:
    """Build the error for a workflow method that did something only steps may do."""
    return NestedCall(
        f"a workflow {action}, which a replay could not repeat. Make that a step: "
        "await paxos_ray.step(function, *arguments)"
    )


def refuse_nested_call(island: str) -> None:
    """Raise `NestedCall` if this thread is not allowed to call `island`.

    Workflow methods and methods of deployed objects cannot make calls, except that a query may call
    an island other than its own.
    """
    if workflow_threads and in_workflow():
        raise not_a_step("called a handle")
    caller = running.get(get_ident()) if running else None
    if caller is None or (caller.is_query and own_island and island not in own_island):
        return
    if caller.level >= Feature.NO_NESTED_CALLS:
        # This text is part of the replicated state if a method catches the error and stores it.
        advice = "Make the call in the caller, or keep the state in one object"
        if caller.level >= Feature.DURABLE_ACTORS:
            advice = "Send it a message instead, with `handle.method.send(…)`"
        raise NestedCall(
            f"{caller.method} of {caller.object!r} used a handle of an island. A replicated method "
            "cannot call other objects: the island would wait for itself, and every citizen would "
            f"make the call. {advice}"
        )
