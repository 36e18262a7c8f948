"""The `objects` workload: clients use locks, queues, maps and other objects."""

from collections.abc import Callable
from random import Random
from typing import Any

from paxos_ray.client.response import Response
from paxos_ray.client.session import deliver
from paxos_ray.simulation.histories.history import OpenCall
from tests.simulator.schedules.schedule import Summary
from tests.simulator.workloads.bank_calls import result_of, to_operation
from tests.simulator.workloads.counter_schedule import CounterSchedule
from tests.simulator.workloads.object_clients import ObjectClients
from tests.simulator.workloads.order_check import find_misplaced_call
from tests.simulator.workloads.reference_replay import ReferenceReplay
from tests.simulator.workloads.replica_application import ReplicaApplication
from tests.simulator.world.base import MakeLegislator
from tests.simulator.world.monitor import Violation

STATE_QUERIES: dict[str, tuple[tuple[Any, ...], ...]] = {
    "bank": (("accounts",), ("held",)),
    "barrier": (("held",), ("opened",), ("parties",), ("waiting",), ("inside",)),
    "election": (("leader",), ("candidates",)),
    "list": (("items",), ("size",)),
    "lock": (("holder",), ("waiters",)),
    "map": (("revision",), ("range",), ("entry", "a"), ("entry", "b"), ("entry", "c")),
    "queue": (("size",), ("peek", 1_000), ("deliveries",), ("waiters",), ("limit",)),
    "rate_limiter": (("limit",), ("usage",), ("waiters",)),
    "semaphore": (("limit",), ("available",), ("holders",), ("waiters",)),
    "sequence": (("next",),),
    "set": (("members",), ("size",)),
}
"""Queries that together show the whole state of an object."""


class ObjectSchedule(CounterSchedule):
    """A schedule whose clients use objects."""

    def _make_clients(self, random: Random) -> ObjectClients:
        return ObjectClients(self.seed, self.world, self.global_log, self.plan, random)

    def _compare(self, id: str, application: ReplicaApplication, replay: ReferenceReplay) -> None:
        """Check that each query returns what the log implies. See `CounterSchedule._compare`."""
        replica = application.replica
        for name, kind in replay.kinds.items():
            for method, *arguments in STATE_QUERIES[kind]:
                response = Response[Any]()
                deliver(response, replica.ask(*to_operation((name, method, tuple(arguments)))))
                actual, expected = result_of(response), replay.query(name, method, *arguments)
                if actual != expected:
                    detail = f"{name}.{method} returns {actual} at {id}; the log implies {expected}"
                    raise Violation("one state", detail)

    def _check_history(self, replay: ReferenceReplay) -> None:
        """Check that the calls are linearizable."""
        clients = self.clients
        moments: dict[OpenCall, int | None] = dict.fromkeys(clients.reads)
        for write in clients.attempts():
            for operation_id in write.operation_ids:
                if operation_id in replay.moments:
                    moments[write.open] = replay.moments[operation_id]
        calls = [
            (operation, moment)
            for open, moment in moments.items()
            if (operation := clients.recorder.operation(open)) is not None
        ]
        misplaced = find_misplaced_call(calls, replay)
        if misplaced is not None:
            raise Violation("linearizable", misplaced)


def run_objects(
    seed: int, make: MakeLegislator | None = None, note: Callable[[str], None] | None = None
) -> Summary:
    """Run a seed's schedule with the `objects` workload. See `run_customers`."""
    return ObjectSchedule(seed, make, note).run()
