"""Tools and MCP calls are steps, with options of their own."""

import asyncio
import socket
import threading
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import date

import pytest
import uvicorn
from fastmcp import FastMCP
from fastmcp.utilities.types import Image
from pydantic_ai import CustomEvent, UserError

import paxos_ray
from tests.agents.application import approve, attempts, comparable, emitted, release, shown_text
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors


@pytest.fixture
def mcp_url():
    mcp = FastMCP("stock")

    @mcp.tool
    def reserve(article: str) -> str:
        outside.notes.append(article)
        return "reserved"

    @mcp.tool
    def describe() -> dict[str, object]:
        return {"dueOn": date(2027, 3, 1), "sizes": (1, 2.0)}

    @mcp.tool
    def show():
        return ["the rope", Image(data=b"\xff\x00", format="png")]

    server = uvicorn.Server(uvicorn.Config(mcp.http_app(), log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=[[listener]], daemon=True)
        thread.start()
        until(lambda: server.started)  # two threads that import its modules at once can deadlock
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/mcp"
        server.should_exit = True
        thread.join(SOON_S)


def test_calls_of_an_mcp_server_are_steps(mcp_url, island, deploy):
    chats = deploy(
        before=f"""
        from pydantic_ai.mcp import MCPToolset
        toolsets = [MCPToolset({mcp_url!r}, init_timeout=90, id="stock")]
        """
    )
    run = chats["ann"].ask.start("reserve reserve refund")
    request = next(emitted(run, "approval"))
    island.kill_hosts()
    approve(run, request)
    assert run.result(SOON_S) == "Done: reserved, reserved, paid"
    assert outside.notes == ["rope", "rope"]
    assert attempts(run)[0] == ("agent.mcp_server.stock.get_tools", 1)
    assert attempts(run).count(("agent.reserve", 1)) == 2


def test_mcp_server_results_match_a_plain_agent(mcp_url, island, project):
    code = f"""
        from pydantic_ai.mcp import MCPToolset
        from pydantic_ai.models.test import TestModel

        model = TestModel(call_tools=["describe", "show"], custom_output_text="seen")
        stock = MCPToolset({mcp_url!r}, init_timeout=90, id="stock")
        agent = Agent(model, toolsets=[stock], capabilities=[PaxosDurability()])

        async def answer(prompt):
            outside.notes.append((await agent.run(prompt)).all_messages())
    """
    module = release(project, code)
    asyncio.run(module.answer("hello"))
    island.actors("chats", module.Chat, source=True, hosts=1)["ann"].ask("hello")
    plain, first, replayed = map(comparable, outside.notes)
    assert first == replayed == plain


def test_a_dynamic_toolset_can_connect_to_an_mcp_server(mcp_url, deploy):
    chats = deploy(
        before=f"""
        from pydantic_ai.mcp import MCPToolset
        from pydantic_ai.toolsets import DynamicToolset
        def connect(ctx): return MCPToolset({mcp_url!r}, init_timeout=90)
        toolsets = [DynamicToolset(connect, id="own", per_run_step=False)]
        """
    )
    assert chats["ann"].ask.start("reserve").result(SOON_S) == "Done: reserved"


def test_a_tool_has_its_own_attempts_and_limit(island, deploy):
    tool = """
        @agent.tool_plain(metadata={"paxos_ray": {"attempts": 2, "pause_s": 0, "limit": "bank"}})
        def pay():
            outside.notes.append(context().attempt)
            if context().attempt == 1:
                raise ConnectionError
            return "sent"
    """
    run = deploy(tool, limits={"bank": paxos_ray.Limit(per_minute=1)})["ann"].ask.start("pay")
    island.advance(30_000)
    assert outside.notes == [1]
    island.advance(60_000)
    assert run.result(SOON_S) == "Done: sent"


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_detached_tool_can_ask_for_an_approval_and_answer_the_model(deploy, kind):
    chats = deploy(f"""
        @agent.tool(metadata={{"paxos_ray": {{"detached": True, "attempts": 3}}}})
        {kind} draw(ctx: RunContext, subject: str):
            if not ctx.tool_call_approved:
                raise pydantic_ai.ApprovalRequired
            raise ModelRetry(f"no {{subject}}")
    """)
    run = chats["ann"].ask.start("draw")
    approve(run)
    assert "no rope" in run.result(SOON_S)
    assert attempts(run).count(("agent.draw", 1)) == 2


def test_a_plain_tool_blocks_no_other_run_and_a_cleanup_waits_for_it(island, deploy):
    chats = deploy("""
        @agent.tool_plain
        def wait():
            outside.notes.append("begun")
            outside.event("go").wait(90)
            outside.notes.append(context().is_cancelled)

        async def answer(prompt):
            try:
                return (await agent.run(prompt)).output
            except asyncio.CancelledError:
                await step.options(undo=True)(lambda: outside.notes.append("undone"))
                raise
    """)
    run = chats["ann"].ask.start("wait")
    until(lambda: outside.notes)
    run.cancel()
    until(lambda: len(run.steps()) == 3)
    assert chats["bob"].ask("hello") == "Done: hello"
    outside.event("go").set()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)
    assert outside.notes == ["begun", True, "undone"]


def test_plain_callbacks_are_part_of_the_method(deploy, provider):
    hooks = """
        others = [capabilities.Hooks(
            before_run=lambda ctx: None,
            before_model_request=lambda ctx, request: request,
            after_run=lambda ctx, result: result,
        )]
    """
    callbacks = """
        agent.instructions(lambda: f"Help {context().key}.")
        agent.output_validator(lambda text: text.upper())
    """
    assert deploy(callbacks, hooks)["ann"].ask("hello") == "DONE: HELLO"
    assert provider.requests[0]["messages"][0]["content"] == "Help ann."


@dataclass(kw_only=True)
class Progress(CustomEvent):
    """The library must know it before it builds its first serializer."""

    percent: int


def test_the_events_of_a_tool_arrive_with_its_result(deploy):
    outside.notes.append(Progress)
    chats = deploy(
        """
        Progress = outside.notes[0]

        @agent.tool
        async def work(ctx: RunContext):
            await ctx.emit(Progress(percent=context().attempt))
            if context().attempt == 1:
                raise ConnectionError

        async def answer(prompt):
            async with agent.run_stream_events(prompt) as events:
                return [each.percent async for each in events if isinstance(each, Progress)]
    """,
        options="tool_step={'attempts': 2, 'pause_s': 0}",
    )
    assert chats["ann"].ask("work") == [2]


@pytest.mark.parametrize(
    ("options", "body", "steps"),
    [
        ("", "await answer('find')", 3),
        ("durable=False", "await answer('find')", 5),
        ("", "await context().actors['child'].ask.remote('find')", 3),
    ],
)
def test_a_tool_can_ask_another_agent(island, deploy, options, body, steps):
    chats = deploy(f"@agent.tool_plain({options})\nasync def delegate(): return {body}")
    with nullcontext() if options else island.kill_at("agent.delegate"):
        run = chats["ann"].ask.start("delegate")
        assert run.result(SOON_S) == "Done: Done: found"
    assert len(run.steps()) == steps
    is_within_step = "answer" in body and not options
    assert outside.notes == ["find"] * (2 if is_within_step else 1)
    assert shown_text(run).count("found") == (2 if options else 1)


@pytest.mark.parametrize(
    ("code", "error", "text"),
    [
        (
            "@agent.tool_plain(metadata={'paxos_ray': {'gpus': 1}})\ndef odd(): pass",
            paxos_ray.InvalidArgument,
            "tool odd does not accept 'gpus'",
        ),
        ("@agent.tool_plain\ndef odd(): return object()", paxos_ray.DoNotRetry, "no JSON form"),
        (
            "def answer(x): return agent.run(x, toolsets=[pydantic_ai.FunctionToolset([find])])",
            UserError,
            "paxos_ray",
        ),
    ],
)
def test_mistakes_get_clear_errors(deploy, code, error, text):
    with pytest.raises(error, match=text):
        deploy(code)["ann"].ask("odd")


def test_the_usage_of_an_inner_agent_counts_once_through_kills(island, deploy):
    chats = deploy("""
        @agent.tool
        async def delegate(ctx: RunContext):
            return (await agent.run("find", usage=ctx.usage)).output

        async def answer(prompt):
            return (await agent.run(prompt)).usage.requests
    """)
    assert chats["ann"].ask("delegate delegate") == 6
    with island.kill_at():
        assert chats["ann"].ask("delegate") == 4


OWN_TOOLSET = """
def book():
    outside.notes.append("book")
    return "booked"

inner = pydantic_ai.FunctionToolset([book])

class Own(pydantic_ai.AbstractToolset):
    id = "own"
    async def get_tools(self, ctx): return await inner.get_tools(ctx)
    async def call_tool(self, *call): return book()

class Adding(capabilities.AbstractCapability):
    def get_wrapper_toolset(self, toolset): return pydantic_ai.CombinedToolset([toolset, inner])
"""


@pytest.mark.parametrize("code", ["toolsets = [Own()]", "others = [Adding()]"])
def test_a_toolset_that_every_replay_would_call_is_rejected(deploy, code):
    with pytest.raises(paxos_ray.InvalidArgument, match="DynamicToolset"):
        deploy(before=OWN_TOOLSET + code)["ann"].ask("book")
    assert outside.notes == []


def test_a_toolset_of_any_class_gets_steps_within_a_dynamic_one(deploy):
    dynamic = "pydantic_ai.toolsets.DynamicToolset(lambda ctx: Own(), id='own')"
    code = f"toolsets = [{dynamic}, pydantic_ai.ExternalToolset([])]"
    assert deploy(before=OWN_TOOLSET + code)["ann"].ask("book") == "Done: booked"
    assert outside.notes == ["book"]


@pytest.mark.parametrize(
    "option", ["max_concurrency=1", "max_tool_concurrency=pydantic_ai.ConcurrencyLimiter(1)"]
)
def test_a_limiter_that_runs_would_share_is_rejected_before_any_load(deploy, option):
    chats = deploy(f"agent = Agent('test', {option}, capabilities=[PaxosDurability()])")
    with pytest.raises(paxos_ray.InvalidArgument, match="max_runs"):
        chats["ann"].ask("hello")


def test_a_run_can_limit_its_own_tools(deploy):
    options = "tools=[find], max_tool_concurrency=1, capabilities=[PaxosDurability()]"
    chats = deploy(f"agent = Agent('openai-chat:gpt-4o', {options})")
    assert chats["ann"].ask("find find") == "Done: found, found"


def test_a_test_island_finds_a_tool_that_writes_to_its_deps(deploy):
    chats = deploy("""
        @agent.tool
        def note(ctx: RunContext):
            ctx.deps["notes"].append("lost in a replay")

        async def answer(prompt):
            return (await agent.run(prompt, deps={"notes": [], "lock": asyncio.Lock()})).output
    """)
    assert chats["ann"].ask("find") == "Done: found"
    with pytest.raises(paxos_ray.NotDeterministic, match=r"agent\.note was changed"):
        chats["ann"].ask("note")
