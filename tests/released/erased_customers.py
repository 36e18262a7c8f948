"""A workflow whose step outlives its actor's erasure. `client.py` loads it by its path."""

import time
from pathlib import Path

import paxos_ray


def write_late(folder):
    context = paxos_ray.context()
    Path(folder, "started").touch()
    while not Path(folder, "erased").exists():
        time.sleep(0.01)
    writes = [context.actors[context.key].move.send, context.actors["friend"].move]
    outcomes = []
    for write in writes:
        try:
            write("Elm Street 7")
            outcomes.append("stored")
        except paxos_ray.PaxosError as error:
            outcomes.append("rejected" if "erased" in str(error) else type(error).__name__)
    Path(folder, "outcomes").write_text(" ".join(outcomes))


class ErasedCustomer:
    def move(self, address):
        self.address = address

    @paxos_ray.workflow
    async def work(self, folder, **options):
        await paxos_ray.step.options(**options)(write_late, folder)

    def host(self):
        import os

        return [os.getpid(), paxos_ray.__version__]
