"""Records which method of a deployed object each thread is running.

Handles refuse calls from such a thread, and a citizen reports a method that does not return.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident

from paxos_ray.machines.errors import NestedCall
from paxos_ray.machines.level import LEVEL, Feature

running: dict[int, RunningMethod] = {}
"""The method that each thread is running, by the thread's id."""

workflow_threads: set[int] = set()
"""The threads that are running the method of a workflow, which cannot make calls either."""

shared_loop_threads: set[int] = set()
"""The thread of the event loop that `async` methods share, if there is one: see `hosted`."""

own_island: list[str] = []
"""The name of the island of which this process is a citizen; empty if that is not known."""


class RunningMethod:
    """A context manager around one run of `method`, such as `Orders.place`, on the object called
    `object`. `level` is the feature level of the call's entry, if it has one."""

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
    """Whether this thread is running a method of a deployed object."""
    return bool(running) and get_ident() in running


def in_workflow() -> bool:
    """Whether this thread is running the method of a workflow."""
    return bool(workflow_threads) and get_ident() in workflow_threads


@contextmanager
def outside_workflow() -> Iterator[None]:
    """Within this `with` block, this thread can make calls although it runs a workflow."""
    own = workflow_threads & {get_ident()}
    workflow_threads.difference_update(own)
    try:
        yield
    finally:
        workflow_threads.update(own)


def not_a_step(action: str) -> NestedCall:
    """The error for a workflow whose method has done what only its steps may."""
    return NestedCall(
        f"a workflow {action}, which a replay could not repeat. Make that a step: "
        "await paxos_ray.step(function, *arguments)"
    )


def refuse_nested_call(island: str) -> None:
    """Raises `NestedCall` if this thread is running a method of a deployed object, which is about
    to call `island`. A query may call another island than its own. Likewise for a workflow."""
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
