"""The `rates` workload: clients share a rate limiter.

The bound is checked where it matters: at the virtual times at which the clients receive their
grants, however late the responses are.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from random import Random
from typing import Any, Final, NamedTuple

from paxos_ray.machines import Operation
from paxos_ray.machines.operations import qualified, unqualified
from paxos_ray.machines.standard.leases import GRANTED
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from paxos_ray.simulation.schedules.plan import SchedulePlan
from paxos_ray.simulation.schedules.schedule import Summary
from paxos_ray.simulation.workloads.counter_schedule import CounterSchedule
from paxos_ray.simulation.workloads.models import Refusal
from paxos_ray.simulation.workloads.object_clients import RESTART_RATE, LevelClients
from paxos_ray.simulation.world.monitor import Violation

BOUND: Final = "grants in a period"
"""The name of the check that no window of one period has more than the rate."""

RATE: Final = 5
KEYS: Final = ("", "ann")


class Grant(NamedTuple):
    """An amount that a client received at a virtual time."""

    key: str
    amount: int
    time_ms: int = 0


def _call(method: str, *arguments: Any) -> Operation:
    return "quota", qualified(RateLimiter.kind, method), arguments


class RateCalls:
    """The `CallGenerator` of a client that follows the protocol of `handles.RateLimiter`.

    Simulated clients have no watches, so a waiter claims its ticket at a random time instead.
    """

    def __init__(self, group: RateClients, index: int, random: Random) -> None:
        self._group = group
        self._index = index
        self._random = random
        self._requests: dict[int, Grant] = {}
        self._waiting: deque[int] = deque()

    def begin_session(self) -> list[Operation]:
        """Return no writes. A ticket of an earlier session is gone when it is claimed."""
        return []

    def next_write(self) -> Operation:
        """Return a new request, or claim or cancel the oldest one."""
        random = self._random
        if self._waiting and random.random() < 0.5:
            return _call("claim" if random.random() < 0.9 else "cancel", self._waiting.popleft())
        return _call("acquire", random.randint(1, 3), random.choice(KEYS), random.random() < 0.15)

    def next_query(self) -> Operation:
        """Return a query, whose result is not checked."""
        return _call("limit")

    def on_write_result(self, call: Operation, result: Any) -> Any:
        """Continue the protocol."""
        _, method, arguments = call
        match unqualified(method), result:
            case "acquire", Refusal():  # the level was too low, or there is no rate yet
                self._submit("configure", RATE, self._group.period_ms / 1000)
            case "acquire", (is_granted, int(ticket), _):
                amount, key, _ = arguments
                self._requests[ticket] = Grant(key, amount)
                if is_granted:
                    self._accept(ticket, call)
                else:
                    self._waiting.append(ticket)
            case "claim", _ if result == GRANTED:
                self._accept(arguments[0], call)
        return result

    def on_query_result(self, call: Operation, result: Any) -> Any:
        """Return the result unchanged."""
        return result

    def _accept(self, ticket: int, call: Operation) -> None:
        """Use a grant, unless its response took so long that the session may have ended."""
        group = self._group
        writes = reversed(group.members[self._index].writes)
        sent_ms = next(write.invoked_ms for write in writes if write.call is call)
        if group.now_ms - sent_ms >= group.profile.lifetime_ms:
            self._submit("claim", ticket)
        else:
            group.grants.append(self._requests.pop(ticket)._replace(time_ms=group.now_ms))
            self._submit("report", ticket)

    def _submit(self, method: str, *arguments: Any) -> None:
        self._group.members[self._index].submit(_call(method, *arguments))


class RateClients(LevelClients):
    """Clients that share one rate limiter. `grants` lists what they received, in order."""

    def __init__(self, seed: int, *arguments: Any) -> None:
        self._rate_random = Random(f"rates {seed}")
        self._generator_count = 0
        self.grants: list[Grant] = []
        super().__init__(seed, *arguments)
        self.period_ms = self._rate_random.choice((1, 2, 5, 15)) * self._plan.settings.ping

    def _new_generator(self, client: str) -> RateCalls:
        self._generator_count += 1
        return RateCalls(self, self._generator_count - 1, self._child_random())

    def _poll(self) -> None:
        super()._poll()
        leader = self.network.believed_leader()
        if self.active and leader is not None and self._raise_level(leader):
            for client in self.members:  # demand must exceed the rate for the bound to matter
                client.write(leader)
            if self._rate_random.random() < RESTART_RATE:
                self._rate_random.choice(self.members).restart(leader)


class RateSchedule(CounterSchedule):
    """A schedule whose clients share a rate limiter."""

    clients: RateClients

    def _draw_plan(self, seed: int) -> SchedulePlan:
        """Generate a plan with time for many periods, and with capacity for the busy clients."""
        plan = super()._draw_plan(seed)
        settings = replace(plan.settings, batch_entries=max(8, plan.settings.batch_entries))
        return replace(plan, settings=settings, faults_ms=2 * plan.faults_ms)

    def _make_clients(self, random: Random) -> RateClients:
        return RateClients(self.seed, self.world, self.global_log, self.plan, random)

    def _check_results(self) -> None:
        """Check every window that begins with a grant, and that the citizens agree."""
        grants = self.clients.grants
        for index, first in enumerate(grants):
            end_ms = first.time_ms + self.clients.period_ms
            window = [each for each in grants[index:] if each.time_ms <= end_ms]
            total = sum(each.amount for each in window if each.key == first.key)
            if total > RATE:
                detail = f"key {first.key!r} got {total} from {first.time_ms} to {end_ms} ms"
                raise Violation(BOUND, f"{detail}, and the rate is {RATE}")
        self._compare_citizens()

    def _fill(self, summary: Summary) -> None:
        super()._fill(summary)
        summary.deeds["quota is granted"] = len(self.clients.grants)
