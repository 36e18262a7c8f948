"""The `requests` workload: `workflows` with callers that start or join, then ask.

Callers repeat their joins and requests at random times, even after the run has ended.
`joining_caller` checks the joins, and `request_ledger` checks the replies.
"""

from contextlib import suppress
from typing import Final

from paxos_ray.durable.data.protocol import DELETE
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.errors import TooManyMessages, UnknownRun, WrongRunState
from tests.simulator.workloads.actor_ledger import CALL, MESSAGE
from tests.simulator.workloads.actor_schedule import FAULTS, FAULTS_MS
from tests.simulator.workloads.joining_caller import repeat_join, start_or_join
from tests.simulator.workloads.request_ledger import RequestIsland
from tests.simulator.workloads.workflow_methods import Code
from tests.simulator.workloads.workflow_processes import WorkflowCaller
from tests.simulator.workloads.workflow_schedule import ORDERS, WorkflowSchedule

_HOUR_MS: Final = 3_600_000


class RequestSchedule(WorkflowSchedule):
    """A seed's `requests` schedule. `note` is called with a line for each event."""

    island_type = RequestIsland
    _island: RequestIsland

    @property
    def _has_long_steps(self) -> bool:
        return False

    def _code_of(self, version: int) -> Code:
        return super()._code_of(version)._replace(serves_requests=True)

    def _plan(self) -> None:
        random = self._random
        clock = self._clock
        self._deploy(0, random.choice((1, 1, 2)))
        caller = WorkflowCaller(self._island, "p", self._hosts)
        self._callers = [caller]
        for _ in range(random.randint(2, 4)):
            at_ms = self._busy_time()
            key = random.choice(self._keys)
            for _ in range(random.randint(1, 3)):
                clock.at(at_ms + random.choice((0, 0, 10)), self._join_and_ask, key)
        for way in random.choices(("start", "send", "call"), k=random.randint(0, 1)):
            caller.after(self._busy_time(), caller.start, way, random.choice(self._keys))
        for kind in random.choices((CALL, MESSAGE, DELETE), k=random.randint(0, 2)):
            caller.after(self._busy_time(), caller.make, kind, random.choice(self._keys))
        for order in random.choices(list(ORDERS), list(ORDERS.values()), k=random.randint(0, 6)):
            clock.at(random.randrange(FAULTS_MS), self._order_random_run, order)
        faults = ["scale", "dismiss", "new version", "snapshot"]
        if not self._ledger.is_planned:
            faults += [*FAULTS, "kill", "kill", "give up", "give up"]
        for fault in random.choices(faults, k=random.randint(1, 4)):
            clock.at(self._busy_time(), self._inject, fault)

    def _later_ms(self) -> int:
        """Return a delay that ends no later than the faults do."""
        return self._random.randint(0, max(FAULTS_MS - self._clock.now, 0))

    def _join_and_ask(self, key: str) -> None:
        with suppress(TooManyMessages):
            join = start_or_join(self._island, key, has_key=self._random.random() < 0.5)
            self._clock.after(self._later_ms(), repeat_join, self._island, join)
            self._clock.after(min(self._island.delay(), self._later_ms()), self._ask, join.run)

    def _ask(self, run: RunRecord) -> None:
        ttl_ms = self._random.choice((1, _HOUR_MS))  # a request can outlast its key
        with suppress(WrongRunState, UnknownRun, TooManyMessages):
            request = self._island.send_request(run, ttl_ms)
            self._clock.after(self._later_ms(), self._island.repeat_request, request)

    def _check_end(self) -> None:
        super()._check_end()  # this deletes all runs
        for request in self._island.requests:
            self._island.repeat_request(request)
