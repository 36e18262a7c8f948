"""The handles of replicated locks and semaphores. They are context managers, like Python's own."""

from __future__ import annotations

from types import TracebackType
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.handles.acquisition import Granting, Holding, Waiting, acquire
from paxos_ray.handles.standard import Change, Query
from paxos_ray.handles.waiting import wait, wait_async
from paxos_ray.machines.standard.lock import Lock as LockMachine
from paxos_ray.machines.standard.semaphore import Semaphore as SemaphoreMachine
from paxos_ray.machines.values.checks import Duration, flag
from paxos_ray.released_names import keep_names


class Enterable(Granting):
    """Acquires the object when entered, without a time limit, and releases it at the end."""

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


class Lock(Enterable):
    """A replicated lock. Requests are granted in order, each with a fencing token.

    `acquire` and `held` wait until the lock is granted. `ask` does not: it returns a token, or a
    ticket for a place in line. `with lock:` is short for `with lock.held():`.
    """

    __slots__ = ()

    machine = LockMachine

    ask = Change(LockMachine.acquire)
    share = Change(LockMachine.share)
    release = Change(LockMachine.release)
    renew = Change(LockMachine.renew)
    cancel = Change(LockMachine.cancel)
    revoke = Change(LockMachine.revoke)

    holder = Query(LockMachine.holder)
    holders = Query(LockMachine.holders)
    waiters = Query(LockMachine.waiters)
    state = Query(LockMachine.state)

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
        return wait(acquire(self._line(shared, lease_ms, label)), timeout_s)

    async def acquire_async(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Async version of `acquire`."""
        return await wait_async(acquire(self._line(shared, lease_ms, label)), timeout_s)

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
        return Holding(self._line(shared, lease_ms, label), timeout_s)

    def _line(self, shared: bool, lease_ms: Duration | None, label: Any) -> Waiting[int]:
        ask = self.share if flag("shared", shared) else self.ask
        return Waiting(self, ask, lambda wait: (lease_ms, wait, label), self.release, "granted")


class Semaphore(Enterable):
    """A replicated semaphore. It has 1 permit until it is configured. Requests are granted in
    order.

    `acquire` and `held` wait until permits are granted. `ask` does not: it returns a token, or a
    ticket for a place in line. `with semaphore:` is short for `with semaphore.held():`.
    """

    __slots__ = ()

    machine = SemaphoreMachine

    configure = Change(SemaphoreMachine.configure)
    resize = Change(SemaphoreMachine.resize)
    ask = Change(SemaphoreMachine.acquire)
    release = Change(SemaphoreMachine.release)
    renew = Change(SemaphoreMachine.renew)
    cancel = Change(SemaphoreMachine.cancel)
    revoke = Change(SemaphoreMachine.revoke)

    limit = Query(SemaphoreMachine.limit)
    available = Query(SemaphoreMachine.available)
    holders = Query(SemaphoreMachine.holders)
    waiters = Query(SemaphoreMachine.waiters)
    state = Query(SemaphoreMachine.state)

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
        return wait(acquire(self._line(permits, lease_ms, label)), timeout_s)

    async def acquire_async(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
    ) -> int:
        """Async version of `acquire`."""
        return await wait_async(acquire(self._line(permits, lease_ms, label)), timeout_s)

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
        return Holding(self._line(permits, lease_ms, label), timeout_s)

    def _line(self, permits: int, lease_ms: Duration | None, label: Any) -> Waiting[int]:
        return Waiting(self, self.ask, lambda wait: (permits, lease_ms, wait, label), self.release)


keep_names(__name__)
