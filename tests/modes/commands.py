"""What a test can make its caller do. These functions run in the caller: see `agent`."""

import asyncio
import multiprocessing
import threading
from contextlib import suppress

import paxos_ray
from tests.modes import scripts
from tests.modes.agent import Exit, outcome_of
from tests.modes.declarations import open_handle
from tests.modes.styles import BLOCKING


async def open_handle_of(agent, use):
    agent.handle(use)


async def call(agent, use, request):
    """Make a call and keep what it returns, for example a lock, until the test says to leave."""
    await use.call(agent.style, agent.handle(use), request, agent.stay)


async def call_in_background(agent, use, request):
    """Start a call in a daemon thread or in an asyncio task that nothing awaits."""
    calling = use.call(agent.style, agent.handle(use), request, _abandon)
    if agent.style.name == BLOCKING:
        threading.Thread(target=agent.style.run, args=[calling], daemon=True).start()
    else:
        agent.background.append(asyncio.create_task(calling))


async def call_in_child(agent, use, request):
    """Fork, make a call with an inherited handle, and exit. Return the child's `Outcome`."""
    handle = agent.handle(use)
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)

    async def call_and_abandon():
        results = []

        async def keep(result):
            results.append(result)
            raise Exit

        with suppress(Exit):
            await use.call(agent.style, handle, request, keep)
        return results[0]

    def main():
        writer.send(agent.style.run(outcome_of(call_and_abandon())))

    child = context.Process(target=main, daemon=True)
    with reader:
        with writer:
            child.start()
        outcome = reader.recv()
    child.join()
    assert child.exitcode == 0
    return outcome


async def play(agent, handle_class, name, calls):
    """Make a script's calls, and return their results and the session."""
    handle = open_handle(agent.island, handle_class, name)
    return await scripts.play(agent.style, handle, calls), scripts.session_of(handle)


async def flush(agent):
    """Wait for the process's earlier writes, which are applied in order."""
    await agent.style.call(agent.island.counter("flushes").increment)


async def limit_outages(agent, name, address, timeout_s):
    """Attach again with a `timeout_s`, which then applies to all of the process's handles."""
    paxos_ray.attach(name, address=address, timeout_s=timeout_s)


async def _abandon(_result):
    raise Exit
