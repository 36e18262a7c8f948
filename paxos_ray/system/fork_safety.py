"""Owns the package's fork hooks and module-level locks. Any layer may import this module.

A forked child has only the thread that forked. It inherits the locks that other threads held, the
changes that they were about to undo, and their queues and connections. Python runs fork hooks in
the order of their registration, which would depend on what a program imports first. The package
therefore registers its hooks here, under the steps of `ForkStep`.

A child gets new locks instead of having the old ones released. Only the owner can release an
`RLock`, and the forking thread may itself be inside a `with` block, which must still be able to
release the lock that it took.
"""

import logging  # noqa: F401 - its hook must take its lock after ours have waited for other threads
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from functools import partial
from importlib import _bootstrap
from typing import Any

type Hook = Callable[[], object]


class ForkStep(Enum):
    """The order of the hooks after a fork. Before a fork, the order is reversed.

    Hooks in the same step must not depend on each other.
    """

    LOCKS = auto()  # first, because any other hook may take one
    TEMPORARY_CHANGES = auto()
    SIGNAL_HANDLERS = auto()  # early, because Ctrl-C would act on the parent's islands
    OUTPUT = auto()  # before any hook that may log
    COMMAND_SOCKETS = auto()  # before the child leaves the islands that they belong to
    # Closing a client runs its callbacks. By then, they must get new threads and avoid Ray.
    THREADS = auto()
    RAY_CONNECTION = auto()
    EMBEDDED_ISLANDS = auto()
    CLIENTS = auto()
    OTHER_SOCKETS = auto()  # after the hooks that look at their own sockets
    SIGNAL_MASK = auto()  # last, because a pending signal runs the program's handler


_before: dict[ForkStep, list[Hook]] = {step: [] for step in ForkStep}
_in_parent: dict[ForkStep, list[Hook]] = {step: [] for step in ForkStep}
_in_child: dict[ForkStep, list[Hook]] = {step: [] for step in ForkStep}
_locks: list[tuple[dict[str, Any], str, Callable[[], object]]] = []
_changes: dict[object, tuple[int, Hook]] = {}  # the thread of each change, and how to undo it


def on_fork(
    step: ForkStep, *, in_child: Hook, before: Hook | None = None, in_parent: Hook | None = None
) -> None:
    """Register hooks for all future forks. They run in the thread that forks."""
    for hooks, hook in ((_in_child, in_child), (_in_parent, in_parent), (_before, before)):
        if hook is not None:
            hooks[step].append(hook)


def module_lock[T](namespace: dict[str, Any], name: str, create: Callable[[], T]) -> T:
    """Return a lock for the variable `name`, which a forked child replaces with a new one.

    Write `_lock = module_lock(globals(), "_lock", threading.Lock)`. Take the lock in a `with`
    block, and never keep it in another variable.

    A child may inherit the protected data between any two statements of that block. Leave the data
    usable after each one, or use `temporary_change`.
    """
    _locks.append((namespace, name, create))
    return create()


@contextmanager
def temporary_change(undo: Hook) -> Iterator[None]:
    """Call `undo` when the block exits, and in any child that another thread forks until then.

    Make the change inside the block. `undo` must work even if the change is incomplete or was
    already undone.
    """
    key = object()
    try:
        _changes[key] = threading.get_ident(), undo
        yield
    finally:
        try:
            undo()
        finally:
            _changes.pop(key, None)


def _renew_locks() -> None:
    for namespace, name, create in _locks:
        namespace[name] = create()


def _abandon_imports_of_other_threads() -> None:
    """Let the child import the modules that other threads were loading for this package.

    Features load on first use, in any thread. Python does not free a module's lock in a child, so
    importing that module, or a library that it was importing, would block forever.
    """
    locks = vars(_bootstrap)["_module_locks"]
    owners = {name: getattr(lock(), "owner", None) for name, lock in locks.copy().items()}
    loading = {owner for name, owner in owners.items() if name.startswith("paxos_ray.")}
    for name, owner in owners.items():
        if owner in loading and owner != threading.get_ident():
            locks.pop(name, None)
            if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
                del sys.modules[name]


def _undo_changes_of_other_threads() -> None:
    for key, (thread, undo) in reversed(_changes.copy().items()):
        if thread != threading.get_ident():
            del _changes[key]
            undo()


def _run(hooks: list[Hook]) -> None:
    for hook in hooks:
        hook()


on_fork(ForkStep.LOCKS, in_child=_renew_locks)
on_fork(ForkStep.LOCKS, in_child=_abandon_imports_of_other_threads)
on_fork(ForkStep.TEMPORARY_CHANGES, in_child=_undo_changes_of_other_threads)
# Each step is registered separately, so that Python reports its failure and runs the next.
for _step in ForkStep:
    os.register_at_fork(
        before=partial(_run, _before[_step]),
        after_in_parent=partial(_run, _in_parent[_step]),
        after_in_child=partial(_run, _in_child[_step]),
    )
