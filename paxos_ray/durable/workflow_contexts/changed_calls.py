"""Warns when a retried step repeats a call with different arguments.

A call's automatic idempotency key depends on its arguments, so `deposit(100, at=time.time())` is
applied once per attempt. Attempts are compared when they end, because calls may change their order.
Only hashes of the arguments are kept.
"""

import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Final, NamedTuple

from paxos_ray.handles.idempotency import is_unsafe_to_repeat
from paxos_ray.handles.methods import Method
from paxos_ray.handles.objects import ObjectMethod
from paxos_ray.handles.sending import Call
from paxos_ray.machines.values.scalar_types import ATOMS, EXTENDED
from paxos_ray.wire.errors import PaxosError

MAX_STEPS: Final = 1_000
"""How many unfinished or failed steps a host remembers."""

MAX_CALLS: Final = 32
"""How many calls a host remembers per step. The first attempt can use half of them."""


class _SeenCall(NamedTuple):
    attempt: int
    handle: Any
    handle_digest: str
    hashes: dict[int | str, int | None]
    """A hash of each argument, by position or keyword. None if it is not a scalar."""


class ChangedCalls:
    """Remembers the first calls of a host's steps until they succeed. Thread-safe."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._steps: dict[str, dict[str, _SeenCall]] = {}  # by call ID, then by the call's digest
        self._lock = threading.Lock()

    def add(self, step_id: str, attempt: int, call: Call, handle_digest: str, digest: str) -> None:
        """Record a call that is assigned an automatic key or run ID."""
        handle, args, kwargs = call
        arguments: list[tuple[int | str, Any]] = [*enumerate(args), *kwargs.items()]
        hashes = {name: _hash_of(value) for name, value in arguments}
        with self._lock:
            calls = self._steps.setdefault(step_id, {})
            if len(calls) < (MAX_CALLS // 2 if attempt == 1 else MAX_CALLS):
                calls.setdefault(digest, _SeenCall(attempt, handle, handle_digest, hashes))
            if len(self._steps) > MAX_STEPS:
                del self._steps[next(iter(self._steps))]

    def compare(self, step_id: str, step_name: str, attempt: int, made: Collection[str]) -> None:
        """Warn if an attempt replaced an earlier call with another call to the same method.

        `made` contains the digests of its calls, including those before the checkpoint it resumed
        from.
        """
        with self._lock:
            calls = self._steps.get(step_id, {}).copy()
        omitted = [
            call for digest, call in calls.items() if call.attempt < attempt and digest not in made
        ]
        for call in calls.values():
            similar = [other for other in omitted if other.handle_digest == call.handle_digest]
            if call.attempt == attempt and similar:
                closest = min((_differences(call, other) for other in similar), key=len)
                self._report(step_name, call.handle, closest)

    def saw_first_attempt(self, step_id: str) -> bool:
        """Return whether a step's first attempt is known to have made calls in this process."""
        with self._lock:
            return any(call.attempt == 1 for call in self._steps.get(step_id, {}).values())

    def forget(self, step_id: str) -> None:
        """Drop the calls of a step that succeeded."""
        with self._lock:
            self._steps.pop(step_id, None)

    def _report(self, step_name: str, handle: Any, arguments: list[int | str]) -> None:
        callee = "a handle"
        if isinstance(handle, Method):
            if not is_unsafe_to_repeat(handle._method):  # noqa: SLF001 - internal API
                return
            callee = handle._callee().name  # noqa: SLF001 - internal API
        names = " or ".join(_describe(handle, argument) for argument in arguments)
        self._warn(
            f"the step {step_name} ran again and called {callee} with a different value for "
            f"{names or 'an argument'}, so both calls take effect. If they are meant to be one "
            "call, compute the value in the workflow and pass it to the step. For a durable "
            "actor, you can also use options(idempotency_key=..., compare_by=...), with run_id "
            "as the key of a start"
        )


def _hash_of(value: object) -> int | None:
    if type(value) in ATOMS:
        return hash(value)
    return hash(str(value)) if type(value) in EXTENDED else None


def _differences(call: _SeenCall, earlier: _SeenCall) -> list[int | str]:
    """Return the arguments known to differ, or else the ones that could not be compared."""
    names = list(earlier.hashes | call.hashes)
    differing = [name for name in names if call.hashes.get(name) != earlier.hashes.get(name)]
    return differing or [name for name in names if call.hashes.get(name) is None]


def _describe(handle: Any, argument: int | str) -> str:
    if isinstance(argument, str):
        return f"the argument `{argument}`"
    if isinstance(handle, ObjectMethod):
        with suppress(PaxosError, LookupError):
            names, _ = handle._description_field("signatures")[handle._method]  # noqa: SLF001
            if names[argument].isidentifier():
                return f"the argument `{names[argument]}`"
    return f"argument {argument + 1}"
