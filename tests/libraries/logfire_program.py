"""Runs a workflow with Logfire's provider, and prints the paths of its spans."""

import asyncio
import json

import logfire
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from paxos_ray import context, step, testing, workflow
from tests.support.soon import SOON_S, until
from tests.support.spans import ended, leaves


def work(name):
    logfire.info(name)


async def work_in_thread():
    await asyncio.to_thread(work, "in a thread")


class Agent:
    @workflow
    async def answer(self):
        with logfire.span("planning"):
            await step(work, "plan")
        await context().receive("go")
        await step(work_in_thread)
        await step.options(detached=True)(work, "detached")
        await step(context().actors["child"].help)

    @workflow
    async def help(self):
        await step(work, "in a child")


def main():
    exported = InMemorySpanExporter()
    processors = [SimpleSpanProcessor(exported)]
    logfire.configure(send_to_logfire=False, console=False, additional_span_processors=processors)
    with testing.island() as island:
        agents = island.actors("agents", Agent, hosts=1)
        with logfire.span("request"):
            run = agents[0].answer.start()
        until(lambda: run.status().state in ("waiting", "failed"))
        island.kill_hosts()
        run.signal("go")
        run.result(SOON_S)
        ended(exported, "run agents.answer")
    print(json.dumps(leaves(exported)))  # noqa: T201


if __name__ == "__main__":
    main()
