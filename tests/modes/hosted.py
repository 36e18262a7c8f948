"""The workflow and the Ray task that are callers. Ray and the hosts run copies of this code."""

import paxos_ray


def blocking_step(address):
    from tests.modes.agent import serve

    serve(paxos_ray.context().island, "blocking", address)


async def async_step(address):
    from tests.modes.agent import Agent

    await Agent(paxos_ray.context().island, "coroutine", address).serve()


class Steps:
    @paxos_ray.workflow
    async def serve(self, style, address):
        await paxos_ray.step(blocking_step if style == "blocking" else async_step, address)


def task(name, gateway, style, address):
    from tests.modes.agent import serve

    url, secret = gateway or (None, None)
    serve(paxos_ray.attach(name, address=url, secret=secret), style, address)
