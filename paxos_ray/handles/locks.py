"""Handles for replicated locks and semaphores. Like Python's own, they are context managers."""

from types import TracebackType
from typing import Any

from paxos_ray.client.client import Client
from paxos_ray.handles.acquisition import GrantingHandle, RequestSpec, acquire
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.loss_watch import OnLost
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import wait, wait_async
from paxos_ray.machines.standard.lock import Lock as LockMachine
from paxos_ray.machines.standard.semaphore import Semaphore as SemaphoreMachine
from paxos_ray.machines.values.checks import Duration, flag
from paxos_ray.released_names import keep_names


class EnterableHandle(GrantingHandle):
    """Base class for handles that acquire on entry, with no timeout, and release on exit."""

    __slots__ = ("_holding",)

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, name)
        self._holding = self.held()

    def held(self) -> Holding[int]:
        """Return the context manager that `with` uses."""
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
    """A replicated lock that grants requests in order, each with a fencing token.

    `acquire` and `held` wait until the lock is granted. `ask` does not wait: it returns either a
    token or a ticket for a place in the wait queue. `with lock:` is short for `with lock.held():`.

    Example:
        ```python
        with island.lock("report"):
            print("one at a time")  # one at a time
        ```
    """

    __slots__ = ()

    machine = LockMachine

    ask = ChangeMethod(LockMachine.acquire)
    share = ChangeMethod(LockMachine.share)
    release = ChangeMethod(LockMachine.release)
    renew = ChangeMethod(LockMachine.renew)
    cancel = ChangeMethod(LockMachine.cancel)
    revoke = ChangeMethod(LockMachine.revoke)
    _keep_alive = ChangeMethod(LockMachine.keep_alive)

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
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Wait for the lock and return its fencing token.

        The lock is held until it is released, this process's session ends or the lease expires. A
        caller that times out, is cancelled or is interrupted does not hold the lock.

        Args:
            shared: Hold the lock together with other shared holders, like a read lock. Defaults to
                False.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the lock without renewing, in milliseconds. By default,
                there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the lock is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            TimedOut: The lock was not granted in time.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
            NotHeld: The lock was granted but immediately lost, or it was retired.
        """
        return wait(
            acquire(self._request_spec(shared, lease_ms, label, on_lost, keep_alive)), timeout_s
        )

    async def acquire_async(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Async version of `acquire`.

        Args:
            shared: Hold the lock together with other shared holders, like a read lock. Defaults to
                False.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the lock without renewing, in milliseconds. By default,
                there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the lock is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.
        """
        return await wait_async(
            acquire(self._request_spec(shared, lease_ms, label, on_lost, keep_alive)), timeout_s
        )

    def held(
        self,
        *,
        shared: bool = False,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Holding[int]:
        """Return a context manager that acquires the lock and releases it on exit.

        Use it as `with lock.held() as token:` or with `async with`. Entering it raises the same
        errors as `acquire`.

        Args:
            shared: Hold the lock together with other shared holders, like a read lock. Defaults to
                False.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the lock without renewing, in milliseconds. By default,
                there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the lock is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            NotHeld: On exit, if the lock was lost during the block.
        """
        return Holding(self._request_spec(shared, lease_ms, label, on_lost, keep_alive), timeout_s)

    def _request_spec(
        self,
        shared: bool,
        lease_ms: Duration | None,
        label: Any,
        on_lost: OnLost | None,
        keep_alive: bool,
    ) -> RequestSpec[int]:
        ask = self.share if flag("shared", shared) else self.ask
        spec: RequestSpec[int] = RequestSpec(
            self, ask, lambda wait: (lease_ms, wait, label), self.release, "granted"
        )
        return spec.with_options(on_lost, lease_ms, keep_alive)


class Semaphore(EnterableHandle):
    """A replicated semaphore that grants requests in order.

    It has 1 permit until it is configured. `acquire` and `held` wait until the permits are granted.
    `ask` does not wait: it returns either a token or a ticket for a place in the wait queue.
    `with semaphore:` is short for `with semaphore.held():`.

    Example:
        ```python
        connections = island.semaphore("connections", 5)
        with connections.held(2):
            print(connections.available())  # 3
        ```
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
    _keep_alive = ChangeMethod(SemaphoreMachine.keep_alive)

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
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Wait for permits and return the token that releases them.

        The permits are granted together. In other respects, this method behaves like `Lock.acquire`
        and raises the same errors.

        Args:
            permits: The number of permits to acquire. Defaults to 1.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the permits without renewing, in milliseconds. By
                default, there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the permits are lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            InvalidArguments: `permits` exceeds the semaphore's total number of permits.
        """
        return wait(
            acquire(self._request_spec(permits, lease_ms, label, on_lost, keep_alive)), timeout_s
        )

    async def acquire_async(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Async version of `acquire`.

        Args:
            permits: The number of permits to acquire. Defaults to 1.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the permits without renewing, in milliseconds. By
                default, there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the permits are lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.
        """
        return await wait_async(
            acquire(self._request_spec(permits, lease_ms, label, on_lost, keep_alive)), timeout_s
        )

    def held(
        self,
        permits: int = 1,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        label: Any = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Holding[int]:
        """Return a context manager that acquires permits and releases them on exit.

        Use it as `with semaphore.held() as token:` or with `async with`. It raises the same errors
        as `Lock.held`.

        Args:
            permits: The number of permits to acquire. Defaults to 1.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to hold the permits without renewing, in milliseconds. By
                default, there is no lease.
            label: A value that other clients can see.
            on_lost: A function to call if the permits are lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.
        """
        return Holding(self._request_spec(permits, lease_ms, label, on_lost, keep_alive), timeout_s)

    def _request_spec(
        self,
        permits: int,
        lease_ms: Duration | None,
        label: Any,
        on_lost: OnLost | None,
        keep_alive: bool,
    ) -> RequestSpec[int]:
        spec: RequestSpec[int] = RequestSpec(
            self, self.ask, lambda wait: (permits, lease_ms, wait, label), self.release
        )
        return spec.with_options(on_lost, lease_ms, keep_alive)


keep_names(__name__)
