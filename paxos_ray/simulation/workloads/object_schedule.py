"""A schedule whose customers use locks, queues, maps and other objects."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from paxos_ray.simulation.histories.history import OpenCall
from paxos_ray.simulation.schedules.schedule import Summary
from paxos_ray.simulation.workloads.bank_calls import packed, told
from paxos_ray.simulation.workloads.counter_schedule import CustomerSchedule
from paxos_ray.simulation.workloads.object_clients import ObjectCustomers
from paxos_ray.simulation.workloads.order_check import misplaced
from paxos_ray.simulation.workloads.reference_replay import ObjectReplay
from paxos_ray.simulation.workloads.replica_application import Counters
from paxos_ray.simulation.world.monitor import Violation
from paxos_ray.simulation.world.random_world import Make

STATE_QUERIES: dict[str, tuple[tuple[Any, ...], ...]] = {
    "bank": (("accounts",), ("held",)),
    "barrier": (("held",), ("opened",), ("parties",), ("waiting",), ("inside",)),
    "election": (("leader",), ("candidates",)),
    "list": (("items",), ("size",)),
    "lock": (("holder",), ("waiters",)),
    "map": (("revision",), ("range",), ("entry", "a"), ("entry", "b"), ("entry", "c")),
    "queue": (("size",), ("peek", 1_000), ("deliveries",), ("waiters",), ("limit",)),
    "semaphore": (("limit",), ("available",), ("holders",), ("waiters",)),
    "sequence": (("next",),),
    "set": (("members",), ("size",)),
}
"""Queries that together show the whole state of an object."""


class ObjectSchedule(CustomerSchedule):
    """The schedule of a seed, with customers that use objects."""

    def _clients(self, random: Random) -> ObjectCustomers:
        self.customers: ObjectCustomers
        self.customers = ObjectCustomers(self.seed, self.island, self.history, self.plan, random)
        return self.customers

    def _compare(self, id: str, application: Counters, replay: ObjectReplay) -> None:
        """See `CustomerSchedule._compare`. Each query must have the answer that the log implies."""
        replica = application.replica
        for name, kind in replay.kinds.items():
            for method, *arguments in STATE_QUERIES[kind]:
                held = told(replica.ask(*packed((name, method, tuple(arguments)))))
                right = replay.ask(name, method, *arguments)
                if held != right:
                    said = f"{id} says {held} of {name}.{method}, the log {right}"
                    raise Violation("one state", said)

    def _check_history(self, replay: ObjectReplay) -> None:
        """Check that the calls are linearizable."""
        opened: list[tuple[OpenCall, int | None]] = [(read, None) for read in self.customers.reads]
        opened += [
            (wish.open, replay.moments[place])
            for customer in self.customers.objects
            for wish in customer.wishes
            for place in wish.places
            if place in replay.moments
        ]
        recorded = self.customers.recorder.operation
        calls = [(call, moment) for open, moment in opened if (call := recorded(open)) is not None]
        wrong = misplaced(calls, replay)
        if wrong is not None:
            raise Violation("linearizable", wrong)


def run_objects(
    seed: int, make: Make | None = None, note: Callable[[str], None] | None = None
) -> Summary:
    """Run the schedule of that seed with objects; see `run_customers`."""
    return ObjectSchedule(seed, make, note).run()
