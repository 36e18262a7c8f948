"""A step that waits for a run during an outage keeps its own timeout, and holds up no other."""

import paxos_ray
from paxos_ray.durable.workflows.client import run_waits
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

WAITS = """
if x: return await context().receive("go")
def blocks(child):
    hold("wait")
    try: child.result(0)
    except Exception as error: note(type(error))
async def awaits(child):
    await asyncio.to_thread(hold, "wait")
    asyncio.get_running_loop().call_soon(note, "the loop goes on")
    return await child
child = context().actors["b"].place.options(run_id="child").start(True)
await step({}, child)
"""


def test_the_timeout_of_a_wait_for_a_run_applies(island, start, monkeypatch):
    monkeypatch.setattr(run_waits, "ANSWER_S", 0)
    run = start(WAITS.format("blocks"))
    outside.wait("wait")
    with island.without_quorum():
        outside.release("wait")
        until(lambda: outside.notes)
    run.result(SOON_S)
    assert outside.notes == [paxos_ray.TimedOut]


def test_awaiting_a_run_does_not_block_the_loop_of_the_steps(island, start):
    run = start(WAITS.format("awaits"))
    outside.wait("wait")
    with island.without_quorum():
        outside.release("wait")
        until(lambda: outside.notes)
    island.actors("orders").run("b", "child").signal("go")
    run.result(SOON_S)
