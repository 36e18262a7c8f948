"""The application into which tests write the parts of an agent, and what its followers see."""

from dataclasses import fields, is_dataclass
from textwrap import dedent

from tests.support.soon import SOON_S

SOURCE = """
import asyncio, dataclasses, datetime, os, sys
import pydantic_ai
from pydantic_ai import Agent, ModelRetry, RunContext, capabilities
import paxos_ray
from paxos_ray import context, step
from paxos_ray.agents import PaxosDurability

outside = sys.modules.get("tests.durable.outside")  # an import would deploy the tests
others = []
toolsets = []
{before}
agent = Agent(
    "openai-chat:gpt-4o", toolsets=toolsets, capabilities=[PaxosDurability({options}), *others]
)

@agent.tool_plain
def find(article: str):
    outside.notes.append("find")
    return "found"

@agent.tool_plain(requires_approval=True)
async def refund(euros: int):
    await context().island.counter("refunded").increment.remote(euros)
    return "paid"

async def answer(prompt):
    return (await agent.run(prompt)).output

class Chat:
    @paxos_ray.workflow(pinned={pinned})
    async def ask(self, prompt):
        return await answer(prompt)
{after}
"""


def source(after="", before="", options="", pinned=False):
    return SOURCE.format(after=dedent(after), before=dedent(before), options=options, pinned=pinned)


def release(project, *args, **parts):
    return project.release({"desk/chat.py": source(*args, **parts)}, "desk.chat")


def emitted(run, kind):
    """Yield the values of this type among the output of a run."""
    for item in run.follow(timeout_s=SOON_S):
        if not item.is_reset and item.value["type"] == kind:
            yield item.value


def shown_text(run):
    """The text that a follower shows at the end of a run."""
    texts = {}
    for item in run.follow(timeout_s=SOON_S):
        if item.is_reset:
            texts.pop(item.step, None)
        elif item.value["type"] == "text":
            texts[item.step] = texts.get(item.step, "") + item.value["text"]
    return "".join(texts.values())


def approve(run, request=None, **others):
    request = request or next(emitted(run, "approval"))
    run.signal("approval", {"id": request["id"], "approved": True, **others})


def attempts(run):
    return [(step.name, len(step.attempts)) for step in run.steps()]


def comparable(value):
    """Messages as plain data with the names of their types, and without their times and ids,
    or the notes that the library keeps for itself."""
    kind = type(value)
    if kind.__name__ == "RequestUsage":
        return value
    if kind is dict and value.keys() == {"__pydantic_ai__"}:
        return comparable(None)
    if is_dataclass(kind) and kind.__module__.startswith("pydantic_ai"):
        names = {field.name for field in fields(kind)} - _VARYING
        return kind.__name__, {name: comparable(getattr(value, name)) for name in sorted(names)}
    if kind in (list, tuple):
        return kind(map(comparable, value))
    if kind is dict:
        return [(key, comparable(each)) for key, each in value.items()]
    return kind.__name__, value


_VARYING = {"timestamp", "request_timestamp", "duration", "run_id", "conversation_id"}
