"""The durable actor and the workflow that the cases call."""

import paxos_ray

GROUP = "tallies"
MARK_BYTES = 1000
"""Large enough that a full island notices that the actor grows."""


def count_step(name):
    return paxos_ray.context().island.counter(name).increment()


class Tally:
    def __init__(self):
        self.marks = []

    def add(self):
        self.marks.append(bytes(MARK_BYTES))
        return len(self.marks)

    @paxos_ray.query
    def total(self):
        return len(self.marks)

    @paxos_ray.workflow
    async def add_in_step(self):
        """Add a mark and return the number of times that the step has taken effect."""
        self.add()
        return await paxos_ray.step(count_step, f"steps of {paxos_ray.context().key}")

    @paxos_ray.workflow
    async def stay_busy(self):
        """Block the actor's other calls and runs until a signal arrives."""
        await paxos_ray.context().receive("continue")


def deploy_tallies(island):
    return island.actors(GROUP, Tally, hosts=1)
