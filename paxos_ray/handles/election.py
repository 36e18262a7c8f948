"""The handle of replicated elections."""

from __future__ import annotations

from typing import Any

from paxos_ray.handles.acquisition import GrantingHandle, RequestSpec, acquire
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.leader_watch import Observation
from paxos_ray.handles.standard import ChangeMethod, QueryMethod
from paxos_ray.handles.steps import wait, wait_async
from paxos_ray.machines.standard.election import Election as Machine
from paxos_ray.machines.values.checks import Duration
from paxos_ray.released_names import keep_names


class Election(GrantingHandle):
    """A replicated election: one candidate leads at a time, and the next is elected when it stops.

    `campaign` and `leading` wait until elected. `stand` does not: it returns a term, or a ticket
    for a place in the wait queue.
    """

    __slots__ = ()

    machine = Machine

    stand = ChangeMethod(Machine.campaign)
    proclaim = ChangeMethod(Machine.proclaim)
    resign = ChangeMethod(Machine.resign)
    renew = ChangeMethod(Machine.renew)
    cancel = ChangeMethod(Machine.cancel)

    leader = QueryMethod(Machine.leader)
    candidates = QueryMethod(Machine.candidates)
    state = QueryMethod(Machine.state)

    def campaign(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
    ) -> int:
        """Run for election, wait until elected, at most `timeout_s` seconds, and return the term.
        The caller leads until it resigns or this process's session ends; with `lease_ms`, at most
        for that time in ms, unless renewed. `value` is shown to observers, for example the leader's
        address.

        A caller that times out, is cancelled or interrupted neither leads nor is a candidate.
        Raises `TimedOut`, `NoQuorum`, `InvalidArguments`; and `NotHeld` if it was elected but lost
        that at once, or the election was retired.
        """
        return wait(acquire(self._request_spec(value, lease_ms)), timeout_s)

    async def campaign_async(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
    ) -> int:
        """Async version of `campaign`."""
        return await wait_async(acquire(self._request_spec(value, lease_ms)), timeout_s)

    def leading(
        self,
        value: Any = None,
        *,
        timeout_s: Duration | None = None,
        lease_ms: Duration | None = None,
    ) -> Holding[int]:
        """A context manager, `with election.leading("me") as term:` or `async with`, that waits
        until elected and resigns at the end. Arguments and errors are those of `campaign`. Raises
        `NotHeld` at the end if the leadership was lost in the meantime."""
        return Holding(self._request_spec(value, lease_ms), timeout_s)

    def observe(self, *, timeout_s: Duration | None = None) -> Observation:
        """Iterate over the leaders, from the current one on: `for leader in election.observe():`,
        or `async for`. `timeout_s` limits the wait for each; see `Observation`. Raises
        `InvalidArgument`."""
        return Observation(self, self.leader, timeout_s)

    def _request_spec(self, value: Any, lease_ms: Duration | None) -> RequestSpec[int]:
        return RequestSpec(self, self.stand, lambda _: (value, lease_ms), self.resign, "elected")


keep_names(__name__)
