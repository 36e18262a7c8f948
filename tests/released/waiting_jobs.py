"""A workflow that `client.py` loads by its path. It says which releases have run its steps."""

import paxos_ray

KEYS = 16  # enough for each of two hosts to own some


def release():
    return paxos_ray.__version__


class WaitingJob:
    @paxos_ray.workflow
    async def work(self):
        first = await paxos_ray.step(release)
        await paxos_ray.context().receive("go")
        return [first, await paxos_ray.step(release)]

    def host(self):
        import os

        return [os.getpid(), release()]
