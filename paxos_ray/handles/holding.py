"""Holds a grant for the duration of a `with` block."""

import asyncio
import threading
from types import TracebackType
from typing import Any

from paxos_ray.client.live_iterator import limit_of
from paxos_ray.handles.acquisition import RequestSpec, obtain
from paxos_ray.handles.background import call_until_answered, in_background
from paxos_ray.handles.standard import StandardCall
from paxos_ray.handles.steps import (
    Steps,
    answer_to,
    send,
    wait,
    wait_async,
)
from paxos_ray.machines.errors import MachineError, NotHeld
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names
from paxos_ray.wire.errors import (
    IslandError,
    OutcomeUnknown,
    Overloaded,
)


class Holding[T]:
    """A context manager that holds a lock, permits, leadership or a queue item.

    Use it as `with lock.held() as token` or with `async with`. It releases the grant on exit.
    Threads and tasks can share one instance, and each releases its own grant.

    Raises:
        NotHeld: On exit, if the grant was lost because its lease or session ended or it was
            revoked. If the block raised an exception, that exception propagates instead.

    #### The `on_lost` callback

    Every method that waits for a grant accepts `on_lost`. It is called at most once per grant,
    without arguments, in a new thread, and may call the island. The holder's event loop is woken
    when it returns, so it can be an `asyncio.Event`'s `set` or a task's `cancel`. A coroutine
    function runs on that loop instead. An exception is logged, and `sys.exit` has no effect.

    It is called when the session ends, the lease expires, the grant is revoked, the object is
    retired or the island shuts down. It is also called once 80% of the lease or of `session_ms` has
    passed since the last acknowledged renewal was sent, except on a test island. The grant may then
    survive, and is never released for you. The callback is not called once the holder has started
    to release the grant, or while the program exits.

    A callback that refers to a handle keeps a Ray task's session open until the grant ends, even
    after the task returns. Use a `with` block, so that a failing task still releases the grant.

    A callback costs one read and a watch. If the wait for the grant took more than a tenth of
    `lease_ms`, the lease is also renewed once, so that the holder knows when it started.

    #### Leases that renew themselves

    With `keep_alive=True`, this process renews the lease until the grant is released or its loss is
    confirmed, even while the caller's event loop is blocked. If the process dies or is cut off, the
    grant ends with the lease, even if its session ends earlier. The holder's session is then shown
    as `(0, 0)`, and the island's downtime counts as it does for a `Limit`. A lease is shortened to
    the island's `session_ms`, which does not limit how long a live holder keeps it.

    The option costs one more write before the grant is returned, and ten per lease. A wait costs
    one more read. On a test island, the lease starts as the session ends.
    """

    def __init__(
        self,
        spec: RequestSpec[T],
        timeout_s: Duration | None,
        on_success: StandardCall[Any, Any] | None = None,
    ) -> None:
        self._spec = spec
        self._timeout_s = limit_of(timeout_s)
        self._on_success = on_success  # called instead of `give_back` if the block raised nothing
        self._held: dict[object, list[int]] = {}  # grant numbers, by thread or task

    def __enter__(self) -> T:
        return self._hold(*wait(obtain(self._spec), self._timeout_s))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        wait(self._release(error), None)

    async def __aenter__(self) -> T:
        return self._hold(*await wait_async(obtain(self._spec), self._timeout_s))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        await wait_async(self._release(error), None)

    def is_over(self, number: int) -> bool:
        """Return whether the block has already released this grant itself.

        Args:
            number: The grant's token, term or delivery number.
        """
        return False

    def ending(self, number: int, error: BaseException | None) -> tuple[Any, ...]:
        """Return the call that ends the grant, followed by its arguments.

        Args:
            number: The grant's token, term or delivery number.
            error: The exception that the block raised, if any.
        """
        return (
            self._on_success if self._on_success and error is None else self._spec.give_back,
            number,
        )

    def _hold(self, answer: tuple[Any, ...], payload: Any) -> T:
        self._held.setdefault(_caller(), []).append(answer[1])
        return self._spec.value(answer, payload)

    def _release(self, error: BaseException | None) -> Steps[None]:
        """Release the caller's latest grant. `error` is the block's exception."""
        caller = _caller()
        if caller not in self._held:  # the block may have been entered by a different task
            caller = next(reversed(self._held))
        number = self._held[caller].pop()
        if not self._held[caller]:
            del self._held[caller]
        # After an error, the block's own call may not have been sent. If it was, ours does nothing.
        is_over = self.is_over(number) and error is None
        call, *arguments = self.ending(number, error)
        if is_over:
            return
        try:
            try:
                response = yield from send(call, *arguments)
            except asyncio.CancelledError, GeneratorExit, KeyboardInterrupt, Overloaded:
                in_background(call_until_answered(call, *arguments))  # it may not have been sent
                raise
            yield from answer_to(response)
        except (IslandError, MachineError) as failure:
            if error is not None:
                return  # the block's own exception is raised instead
            # If the session has ended, the grant has too, so an unknown outcome does not matter.
            if isinstance(failure, NotHeld) or (
                isinstance(failure, OutcomeUnknown) and not self._on_success
            ):
                raise NotHeld(
                    f"{self._spec.handle!r}: {number} was lost before the end of the `with` "
                    f"block: its lease or session ended, or it was released or revoked ({failure})"
                ) from failure
            raise


def _caller() -> object:
    """Return the current task or, outside a task, the current thread's ID."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop is running in this thread
        task = None
    return task or threading.get_ident()


keep_names(__name__)
