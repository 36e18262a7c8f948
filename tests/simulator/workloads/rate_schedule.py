"""The `rates` workload: clients share a rate limiter, settle their grants and pause it.

The bound is checked where it matters: at the virtual times at which the clients receive their
grants, however late the responses are.
"""

from collections import deque
from dataclasses import dataclass, field, replace
from math import inf
from random import Random
from typing import Any, Final, NamedTuple

from paxos_ray.machines.operations import Operation, qualified, unqualified
from paxos_ray.machines.standard.rate_arguments import UNNAMED, Key, as_given, by_quota
from paxos_ray.machines.standard.rate_limiter import RateLimiter
from tests.simulator.schedules.plan import SchedulePlan
from tests.simulator.schedules.schedule import Summary
from tests.simulator.workloads.counter_schedule import CounterSchedule
from tests.simulator.workloads.models import Refusal
from tests.simulator.workloads.object_clients import RESTART_RATE, LevelClients
from tests.simulator.world.monitor import Violation

BOUND: Final = "grants in a period"
"""The name of the check that no window of one period has more than a quota's rate."""

PAUSED: Final = "grants in a pause"
"""The name of the check that a request made during a pause is granted only after it."""

RATE: Final = 5
KEYS: Final = ("", 7)


@dataclass
class Grant:
    """A request, with the virtual times at which its client acted or learned something."""

    key: Key
    amounts: dict[str, int]
    asked_ms: int
    received_ms: int = 0
    receipt: Any = None
    used: dict[str, int] = field(default_factory=dict)  # as every settlement reports it
    settling_ms: float = inf  # when the first settlement was submitted
    settled_ms: float = inf  # when one was first acknowledged

    def counted(self, name: str, period_ms: int, later: Grant) -> int:
        """Return the least that this must count toward a quota when `later` is received."""
        start_ms, amount = later.received_ms - period_ms, self.amounts.get(name, 0)
        extra = self.used.get(name, amount) - amount if self.settling_ms < later.received_ms else 0
        own = amount + min(extra, 0) if self.received_ms >= start_ms else 0
        is_charged = start_ms <= self.settling_ms and self.settled_ms < later.asked_ms
        return own + (max(extra, 0) if is_charged else 0)


class Pause(NamedTuple):
    """A pause that was acknowledged at `known_ms`, and lasts at least until `end_ms`."""

    key: Key | None
    known_ms: int
    end_ms: int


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
        """Return a request, a claim, a cancellation, a settlement or a pause."""
        random, group = self._random, self._group
        if self._waiting and random.random() < 0.5:
            return _call("collect" if random.random() < 0.9 else "cancel", self._waiting.popleft())
        if group.grants and random.random() < group.settle_rate:
            grant = random.choice(group.grants[-6:])  # any client's, even if it is already settled
            if not grant.used:
                grant.used = {name: random.randint(0, 4) for name in grant.amounts}
                grant.settling_ms = group.now_ms
            return _call("settle", grant.receipt, as_given(grant.used))
        if random.random() < 0.01:
            duration_ms = random.randint(1, max(group.periods_ms.values()))
            return _call("pause", duration_ms / 1000, random.choice((None, *KEYS)))
        amounts = {name: random.randint(0 if name else 1, 3) for name in group.periods_ms}
        return _call("acquire", as_given(amounts), random.choice(KEYS), random.random() < 0.15)

    def next_query(self) -> Operation:
        """Return a query, whose result is not checked."""
        return _call("limit")

    def on_write_result(self, call: Operation, result: Any) -> Any:
        """Continue the protocol."""
        _, method, arguments = call
        group = self._group
        match unqualified(method), result:
            case "acquire", Refusal():  # the level was too low, or there is no rate yet
                rates = {name: (RATE, ms / 1000) for name, ms in group.periods_ms.items()}
                self._submit("configure", *rates.get(UNNAMED, [rates]))
            case "acquire", (is_granted, int(ticket), receipt):
                amount, key, _ = arguments
                self._requests[ticket] = Grant(key, dict(by_quota(amount)), self._sent_ms(call))
                if is_granted:
                    self._accept(ticket, receipt, call)
                else:
                    self._waiting.append(ticket)
            case "collect", tuple():
                self._accept(arguments[0], result, call)
            case "settle", None:
                grant = next(
                    each for each in reversed(group.grants) if each.receipt == arguments[0]
                )
                grant.settled_ms = min(grant.settled_ms, group.now_ms)
            case "pause", None:
                duration_s, key = arguments
                end_ms = self._sent_ms(call) + round(1000 * duration_s)
                group.pauses.append(Pause(key, group.now_ms, end_ms))
        return result

    def on_query_result(self, call: Operation, result: Any) -> Any:
        """Return the result unchanged."""
        return result

    def _sent_ms(self, call: Operation) -> int:
        writes = reversed(self._group.members[self._index].writes)
        return next(write.invoked_ms for write in writes if write.call is call)

    def _accept(self, ticket: int, receipt: Any, call: Operation) -> None:
        """Use a grant, unless its response took so long that the session may have ended."""
        group = self._group
        if group.now_ms - self._sent_ms(call) >= group.profile.lifetime_ms:
            self._submit("collect", ticket)
        else:
            grant = self._requests.pop(ticket)
            group.grants.append(replace(grant, received_ms=group.now_ms, receipt=receipt))
            self._submit("report", ticket)

    def _submit(self, method: str, *arguments: Any) -> None:
        self._group.members[self._index].submit(_call(method, *arguments))


class RateClients(LevelClients):
    """Clients that share one rate limiter. `grants` lists what they received, in order."""

    def __init__(self, seed: int, *arguments: Any) -> None:
        self._rate_random = random = Random(f"rates {seed}")
        self._generator_count = 0
        self.grants: list[Grant] = []
        self.pauses: list[Pause] = []
        super().__init__(seed, *arguments)
        self.settle_rate = random.choice((0, 0.2, 0.2))
        self.periods_ms = {
            name: random.choice((1, 2, 5, 15)) * self._plan.settings.ping
            for name in random.choice(([UNNAMED], ["requests", "tokens"]))
        }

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
        """Check every window that ends with a grant, every pause, and that the citizens agree."""
        grants = self.clients.grants
        for index, last in enumerate(grants):
            earlier = [grant for grant in grants[:index] if grant.key == last.key]
            for name, amount in last.amounts.items():
                period_ms = self.clients.periods_ms[name]
                total = amount + sum(grant.counted(name, period_ms, last) for grant in earlier)
                if amount and total > RATE:
                    raise Violation(BOUND, f"{total} of {RATE} in the {period_ms} ms up to {last}")
            for pause in self.clients.pauses if any(last.amounts.values()) else ():
                is_during = pause.known_ms < last.asked_ms and last.received_ms < pause.end_ms
                if is_during and pause.key in (None, last.key):
                    raise Violation(PAUSED, f"{last} was received during {pause}")
        self._compare_citizens()

    def _fill(self, summary: Summary) -> None:
        super()._fill(summary)
        grants = self.clients.grants
        summary.deeds["quota is granted"] = len(grants)
        summary.deeds["a grant is settled"] = sum(grant.settled_ms < inf for grant in grants)
        summary.deeds["a limiter is paused"] = len(self.clients.pauses)
