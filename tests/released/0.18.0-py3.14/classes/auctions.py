"""An application for an embedded island, with a request in each state and a daily schedule."""

import paxos_ray
from paxos_ray import context, step


def count_report():
    context().island.counter("reports").increment()


class Auction:
    def __init__(self):
        self.reported = []

    @paxos_ray.workflow
    async def sell(self):
        """Accept one bid and reject one. Read a third, but reply only after the signal `go`."""
        (await context().request("bid")).reply("accepted")
        (await context().request("bid")).fail(ValueError("too low"))
        third = await context().request("bid")
        await context().receive("go")
        third.reply(third.value * 2)
        fourth = await context().request("bid")
        fourth.reply(fourth.value * 2)
        await context().receive("close")
        return [third.value, fourth.value]

    def schedule(self):
        context().cron("0 3 * * *", self.report, name="nightly", catch_up=2)

    @paxos_ray.workflow
    async def report(self):
        await step(count_report)
        self.reported.append(context().scheduled_time.timestamp())

    @paxos_ray.query
    def reports(self):
        return self.reported
