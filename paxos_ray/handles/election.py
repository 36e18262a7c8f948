"""The handle for replicated elections."""

from typing import Any

from paxos_ray.handles.acquisition import GrantingHandle, RequestSpec, acquire
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.leader_watch import Observation
from paxos_ray.handles.loss_watch import OnLost
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import wait, wait_async
from paxos_ray.machines.standard.election import Election as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names


class Election(GrantingHandle):
    """A replicated leader election.

    One candidate leads at a time. When it stops leading, the next candidate is elected.

    `campaign` and `leading` wait until the caller is elected. `stand` does not wait: it returns
    either a term or a ticket for a place in the wait queue.

    Example:
        ```python
        with island.election("scheduler").leading("10.0.0.7") as term:
            print(term)  # 1
        ```
    """

    __slots__ = ()

    machine = Machine

    stand = ChangeMethod(Machine.campaign)
    proclaim = ChangeMethod(Machine.proclaim)
    resign = ChangeMethod(Machine.resign)
    renew = ChangeMethod(Machine.renew)
    cancel = ChangeMethod(Machine.cancel)
    _keep_alive = ChangeMethod(Machine.keep_alive)

    leader = QueryMethod(Machine.leader)
    candidates = QueryMethod(Machine.candidates)
    state = QueryMethod(Machine.state)

    def campaign(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Run for election and wait until elected.

        The caller leads until it resigns, this process's session ends or the lease expires. A
        caller that times out, is cancelled or is interrupted is neither the leader nor a candidate.

        Args:
            value: A value for observers to see, such as the leader's address.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to lead without renewing, in milliseconds. By default, there is
                no lease.
            on_lost: A function to call if the leadership is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Returns:
            The term.

        Raises:
            TimedOut: The caller was not elected in time.
            NoQuorum: The island has no majority.
            InvalidArguments: An argument is invalid.
            NotHeld: The caller was elected but immediately lost the leadership, or the election was
                retired.
        """
        return wait(acquire(self._request_spec(value, lease_ms, on_lost, keep_alive)), timeout_s)

    async def campaign_async(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> int:
        """Async version of `campaign`.

        Args:
            value: A value for observers to see, such as the leader's address.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to lead without renewing, in milliseconds. By default, there is
                no lease.
            on_lost: A function to call if the leadership is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.
        """
        return await wait_async(
            acquire(self._request_spec(value, lease_ms, on_lost, keep_alive)), timeout_s
        )

    def leading(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
        on_lost: OnLost | None = None,
        keep_alive: bool = False,
    ) -> Holding[int]:
        """Return a context manager that waits until elected and resigns on exit.

        Use it as `with election.leading("me") as term:` or with `async with`. Entering it raises
        the same errors as `campaign`.

        Args:
            value: A value for observers to see, such as the leader's address.
            timeout_s: Maximum time to wait, in seconds. By default, waits forever.
            lease_ms: Maximum time to lead without renewing, in milliseconds. By default, there is
                no lease.
            on_lost: A function to call if the leadership is lost, or may soon be. See `Holding`.
            keep_alive: Renew the lease automatically, which requires `lease_ms`. Defaults to False.
                See `Holding`.

        Raises:
            NotHeld: On exit, if the leadership was lost during the block.
        """
        return Holding(self._request_spec(value, lease_ms, on_lost, keep_alive), timeout_s)

    def observe(self, *, timeout_s: Duration | None = None) -> Observation:
        """Iterate over the leaders, starting with the current one.

        Use it as `for leader in election.observe():` or with `async for`. See `Observation`.

        Args:
            timeout_s: Maximum time to wait for each leader, in seconds. By default, waits forever.

        Raises:
            InvalidArgument: `timeout_s` is invalid.
        """
        return Observation(self, self.leader, timeout_s)

    def _request_spec(
        self, value: Any, lease_ms: Duration | None, on_lost: OnLost | None, keep_alive: bool
    ) -> RequestSpec[int]:
        spec: RequestSpec[int] = RequestSpec(
            self, self.stand, lambda _: (value, lease_ms), self.resign, "elected"
        )
        return spec.with_options(on_lost, lease_ms, keep_alive)


keep_names(__name__)
