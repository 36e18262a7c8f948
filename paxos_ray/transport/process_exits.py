"""Proves that a worker's process and all its subprocesses have exited.

A worker describes itself once, as a `ProcessTree`. Only a process on the same node can check that
description. Every doubt counts as alive, including a process ID that has been reused.

A Ray task on that node runs `await_exits`, so this module must be quick to import.
"""

import contextlib
import os
import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from paxos_ray import system
from paxos_ray.retry import Backoff, Deadline

EXIT_TIMEOUT_S = 1.0
"""How long a check waits. A process closes its sockets just before it exits, and Ray kills its
subprocesses just after."""

_FIRST_DELAY_S = 0.02
_MAX_DELAY_S = 0.2
_FIRST_MARK = 1 << 62  # above the marks of detached steps


class ProcessTree(NamedTuple):
    """A process and its descendants.

    Attributes:
        node: Ray's ID for the node.
        view: The `system.process_view` in which the IDs are valid.
        pids: The process, and the descendants that it had before it was marked.
        mark: The mark of its descendants. See `system.mark_descendants`.
    """

    node: str
    view: str
    pids: tuple[int, ...]
    mark: int


def own_tree(node: str) -> ProcessTree | None:
    """Mark this process and describe it. Returns None if its descendants cannot be tracked."""
    pid = os.getpid()
    with contextlib.suppress(OSError):
        if not system.can_prove_exits():
            return None
        mark = system.own_mark()  # a detached step needs to keep its own
        if mark is None:
            system.mark_descendants(_FIRST_MARK + pid)
            mark = system.own_mark()
        if mark is not None:
            pids = {pid}
            if system.may_have_children():
                pids = system.with_descendants(pids, system.processes())
                # A process pool, for example, may start further processes later.
                if mark >= _FIRST_MARK:  # a detached step's watcher must not get the step's mark
                    system.mark_others(pids - system.marks_of(pids).keys(), mark)
            return ProcessTree(node, system.process_view(), tuple(sorted(pids)), mark)
    return None


def await_exits(trees: Sequence[tuple[Any, ...]]) -> list[bool]:
    """Return whether each tree on this node has exited, waiting briefly until any of them has.

    Raises `OSError` if the processes cannot be listed.
    """
    if not system.can_prove_exits():  # a worker on an earlier release does not check this
        return [False] * len(trees)
    deadline = Deadline(EXIT_TIMEOUT_S)
    parsed = [ProcessTree._make(tree) for tree in trees]
    previous = [False] * len(parsed)
    backoff = Backoff(_FIRST_DELAY_S, _MAX_DELAY_S)
    while True:
        current = _scan(parsed)
        # A single scan can miss a process whose parent is exiting.
        confirmed = [all(scans) for scans in zip(previous, current, strict=True)]
        if any(confirmed) or (deadline.expired and not any(current)):
            return confirmed
        if not any(current):
            time.sleep(backoff.next_s())
        previous = current


def _scan(trees: Sequence[ProcessTree]) -> list[bool]:
    view = system.process_view()
    table = system.processes()
    # An orphan from before the mark usually still belongs to its ancestor's process group.
    used = {id for pid, process in table.items() for id in (pid, process.group, process.session)}
    gone = {tree for tree in trees if tree.view == view and used.isdisjoint(tree.pids)}
    marks = set(system.marks_of(table).values()) if gone else set()
    return [tree in gone and tree.mark not in marks for tree in trees]
