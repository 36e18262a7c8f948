"""The handles of replicated locks and semaphores. They are context managers, like Python's own."""

from __future__ import annotations

from types import TracebackType
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.handles.acquisition import GrantingHandle, RequestSpec, acquire
from paxos_ray.handles.contexts import HandleContext
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import Steps, wait, wait_async
from paxos_ray.machines.context import current_context
from paxos_ray.machines.standard.lock import Lock as LockMachine
from paxos_ray.machines.standard.semaphore import Semaphore as SemaphoreMachine
from paxos_ray.machines.values.checks import Duration, flag
from paxos_ray.released_names import keep_names


class EnterableHandle(GrantingHandle):
    """Base class of handles that acquire their object when entered, without a time limit, and
    release it at the end."""

    __slots__ = ("_holding",)

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, name)
        self._holding = self.held()

    def held(self) -> Holding[int]:
        """The context manager that `with` uses."""
        raise NotImplementedError

    def __enter__(self) -> int:
        return self._holding.__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        self._holding.__exit__(kind, error, at)

    async def __aenter__(self) -> int:
        return await self._holding.__aenter__()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        at: TracebackType | None,
    ) -> None:
        await self._holding.__aexit__(kind, error, at)


class Lock(EnterableHandle):
    """A replicated lock. Requests are granted in order, each with a fencing token.

    ```python
    with island.lock("report"):
        print("one at a time")  # one at a time
    ```

    `acquire` and `held` wait until the lock is granted. `ask` does not: it returns a token, or a
    ticket for a place in the wait queue. `with lock:` is short for `with lock.held():`.
    """

    __slots__ = ()

    machine = LockMachine

    ask = ChangeMethod(LockMachine.acquire)
    share = ChangeMethod(LockMachine.share)
    release = ChangeMethod(LockMachine.release)
    renew = ChangeMethod(LockMachine.renew)
    cancel = ChangeMethod(LockMachine.cancel)
    revoke = ChangeMethod(LockMachine.revoke)

    holder = QueryMethod(LockMachine.holder)
    holders = QueryMethod(LockMachine.holders)
    waiters = QueryMethod(LockMachine.waiters)
    state = QueryMethod(LockMachine.state)

    def acquire(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Wait for the lock, at most `timeout_s` seconds, and return the fencing token. The lock is
        held until it is released or this process's session ends; with `lease_ms`, at most for that
        time in ms, unless renewed. `label` is shown to other clients.

        With `shared`, others that share the lock can hold it at the same time, as readers do.

        A caller that times out, is cancelled or interrupted does not hold the lock. Raises
        `TimedOut`, `NoQuorum`, `InvalidArguments`; and `NotHeld` if the lock was granted but lost
        at once, or the object was retired.
        """
        return wait(_acquire(self._request_spec(shared, lease_ms, label), lease_ms), timeout_s)

    async def acquire_async(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Async version of `acquire`."""
        return await wait_async(
            _acquire(self._request_spec(shared, lease_ms, label), lease_ms), timeout_s
        )

    def held(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> Holding[int]:
        """A context manager, `with lock.held() as token:` or `async with`, that acquires the lock
        and releases it at the end. Arguments and errors are those of `acquire`. Raises `NotHeld` at
        the end if the lock was lost in the meantime."""
        return Holding(self._request_spec(shared, lease_ms, label), timeout_s)

    def _request_spec(
        self, shared: bool, lease_ms: Duration | None, label: Any
    ) -> RequestSpec[int]:
        ask = self.share if flag("shared", shared) else self.ask
        return RequestSpec(self, ask, lambda wait: (lease_ms, wait, label), self.release, "granted")


class Semaphore(EnterableHandle):
    """A replicated semaphore. It has 1 permit until it is configured. Requests are granted in
    order.

    `acquire` and `held` wait until permits are granted. `ask` does not: it returns a token, or a
    ticket for a place in the wait queue. `with semaphore:` is short for `with semaphore.held():`.
    """

    __slots__ = ()

    machine = SemaphoreMachine

    configure = ChangeMethod(SemaphoreMachine.configure)
    resize = ChangeMethod(SemaphoreMachine.resize)
    ask = ChangeMethod(SemaphoreMachine.acquire)
    release = ChangeMethod(SemaphoreMachine.release)
    renew = ChangeMethod(SemaphoreMachine.renew)
    cancel = ChangeMethod(SemaphoreMachine.cancel)
    revoke = ChangeMethod(SemaphoreMachine.revoke)

    limit = QueryMethod(SemaphoreMachine.limit)
    available = QueryMethod(SemaphoreMachine.available)
    holders = QueryMethod(SemaphoreMachine.holders)
    waiters = QueryMethod(SemaphoreMachine.waiters)
    state = QueryMethod(SemaphoreMachine.state)

    def acquire(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Wait for `permits` permits, all at once, and return the token that releases them.
        Otherwise like `Lock.acquire`. Raises `InvalidArguments` if the semaphore has fewer
        permits."""
        return wait(_acquire(self._request_spec(permits, lease_ms, label), lease_ms), timeout_s)

    async def acquire_async(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Async version of `acquire`."""
        return await wait_async(
            _acquire(self._request_spec(permits, lease_ms, label), lease_ms), timeout_s
        )

    def held(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> Holding[int]:
        """A context manager, `with semaphore.held() as token:` or `async with`, like
        `Lock.held`."""
        return Holding(self._request_spec(permits, lease_ms, label), timeout_s)

    def _request_spec(
        self, permits: int, lease_ms: Duration | None, label: Any
    ) -> RequestSpec[int]:
        return RequestSpec(
            self, self.ask, lambda wait: (permits, lease_ms, wait, label), self.release
        )


def _acquire(spec: RequestSpec[int], lease_ms: Duration | None) -> Steps[int]:
    """A method of a durable actor or a step notes the grants that would outlast its failure."""
    context = current_context.get()
    token = yield from acquire(spec)
    if isinstance(context, HandleContext) and lease_ms is None:
        context._note_grant(spec.handle, token)
    return token


keep_names(__name__)
