"""The library's tools for tests work on a test island. No test here may ask the provider."""

import asyncio
import sys
from contextlib import nullcontext
from contextvars import ContextVar
from types import ModuleType

import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from pydantic_ai import (
    Agent,
    FunctionToolset,
    ModelResponse,
    TextPart,
    ToolCallPart,
    capture_run_messages,
)
from pydantic_ai.capabilities import Hooks
from pydantic_ai.models import Model
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel

import paxos_ray
from paxos_ray import testing
from paxos_ray.http import router
from tests.agents.application import approve, attempts, comparable, emitted, release, shown_text
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = ignores_unheard_errors

WAYS = """
@agent.tool
def whose(ctx: RunContext):
    return f"of {ctx.deps}"

class Chat:
    @paxos_ray.workflow
    async def ask(self, prompt: str) -> str:
        return await answer(prompt)

    @paxos_ray.workflow
    async def later(self, prompt):
        await context().receive("go")
        return await answer(prompt)

    @paxos_ray.workflow
    async def by_call(self, prompt):
        await context().receive("go")
        return await step(context().actors["child"].ask, prompt)

    @paxos_ray.workflow
    async def by_start(self, prompt):
        await context().receive("go")
        return await step(context().actors["child"].ask.start(prompt).result)

    @paxos_ray.workflow
    async def in_step(self, prompt):
        await context().receive("go")
        return await step(answer, prompt)

    @paxos_ray.workflow
    async def detached(self, prompt):
        await context().receive("go")
        return await step.options(detached=True)(answer, prompt)

    async def plain(self, prompt):
        return await answer(prompt)

    async def note(self, prompt):
        outside.notes.append(await answer(prompt))

    @paxos_ray.workflow
    async def tell(self):
        await step(abs, 1)
        context().actors["other"].note.send("hello")

    def remind(self):
        context().after(60_000, "note", "hello")

    @paxos_ray.workflow
    async def think(self):
        self.thought = await answer("hello")
        await context().receive("go")

    @paxos_ray.query(live=True)
    def peek(self):
        return self.thought

    def read(self):
        return outside.notes[0].get("unset")
"""


def saying(text):
    return TestModel(call_tools=[], custom_output_text=text)


@pytest.fixture
def module(project):
    return release(project, WAYS)


@pytest.fixture
def agent(module):
    return module.agent


@pytest.fixture
def chats(island, module):
    return island.actors("chats", module.Chat, source=True, hosts=1)


@pytest.mark.parametrize("method", ["ask", "plain"])
def test_an_override_lasts_as_long_as_its_block(agent, chats, provider, method):
    ask = getattr(chats["ann"], method)
    for text in ("one", "two"):
        with agent.override(model=saying(text)), capture_run_messages() as messages:
            assert ask("hello") == text
        assert [message.parts[0].content for message in messages] == ["hello", text]
    assert provider.requests == []
    assert ask("hello") == "Done: hello"


@pytest.mark.parametrize("method", ["later", "by_call", "by_start", "in_step", "detached"])
def test_a_run_and_its_children_keep_the_override_of_its_start(island, agent, chats, method):
    runs = {}
    for text in ("one", "two"):  # the second run is queued
        with agent.override(model=saying(text)), capture_run_messages() as messages:
            runs[text] = getattr(chats["ann"], method).start("hello"), messages
    with agent.override(model=saying("of the next test")), capture_run_messages() as others:
        for text, (run, messages) in runs.items():
            reaches(run, "waiting")
            island.kill_hosts()
            run.signal("go")
            assert run.result(SOON_S) == text
            assert [message.parts[0].content for message in messages] == ["hello", text]
    assert others == []


def test_concurrent_calls_have_their_own_overrides(agent, chats):
    async def ask(text):
        with agent.override(model=saying(text)):
            return await chats[text].ask.remote("hello")

    async def ask_all():
        return await asyncio.gather(*map(ask, "abcd"))

    assert asyncio.run(ask_all()) == list("abcd")


def test_a_timer_has_the_override_of_the_test_that_lets_it_fire(island, agent, chats):
    with agent.override(model=saying("early")):
        chats["ann"].remind()
    with agent.override(model=saying("late")):
        island.advance(60_000)
    assert outside.notes == ["late"]


def test_a_message_has_the_override_after_hosts_were_replaced(island, agent, chats):
    with agent.override(model=saying("faked")), island.kill_at():
        chats["ann"].tell.start()
        until(lambda: outside.notes)
    assert outside.notes == ["faked"]


@pytest.fixture
def overridden(agent):
    with agent.override(model=saying("faked")):
        yield


@pytest.mark.parametrize("has_lifespan", [False, True])
def test_an_override_of_a_fixture_passes_through_the_router(
    module, chats, overridden, has_lifespan
):
    app = FastAPI()
    app.include_router(router(chats, module.Chat, methods=["ask"]))
    client = TestClient(app)
    with client if has_lifespan else nullcontext(), capture_run_messages() as messages:
        started = client.post("/ann/ask", json={"prompt": "hello"})
        status = client.get(started.headers["Location"], params={"wait_s": 60}).json()
    assert (status["result"], len(messages)) == ("faked", 2)


def plan(messages, info):
    if len(messages) == 1:
        return ModelResponse([ToolCallPart("whose", {}, "first")])
    return ModelResponse([TextPart(f"It is {messages[-1].parts[0].content}")])


@pytest.mark.parametrize("reload", [False, True])
@pytest.mark.parametrize(
    "model",
    [FunctionModel(plan), FallbackModel(FunctionModel(plan)), TestModel(call_tools=["whose"])],
    ids=lambda model: type(model).__name__,
)
def test_the_captured_messages_match_a_plain_run_despite_kills(module, model, reload):
    with module.agent.override(model=model, deps="Ann", instructions="Be brief"):
        with capture_run_messages() as expected:
            answer = asyncio.run(module.answer("hello"))
        with testing.island(reload=reload) as island, capture_run_messages() as messages:
            chat = island.actors("chats", module.Chat, source=True, hosts=1)["ann"]
            with island.kill_at("agent.whose"):
                run = chat.ask.start("hello")
                assert run.result(SOON_S) == shown_text(run) == answer
    assert "of Ann" in answer
    assert comparable(messages) == comparable(expected)


def test_the_messages_of_a_failed_run_are_captured_and_a_retry_takes_a_new_model(agent, chats):
    def fail(messages, info):
        return plan(messages, info) if len(messages) == 1 else 1 / 0

    with agent.override(model=FunctionModel(fail)), capture_run_messages() as messages:
        run = chats["ann"].ask.start("hello")
        with pytest.raises(ZeroDivisionError):
            run.result(SOON_S)
    assert messages[2].parts[0].content == "of None"
    with agent.override(model=FunctionModel(plan)):
        run.retry()
        assert run.result(SOON_S) == "It is of None"


def book() -> str:
    outside.notes.append("book")
    return "booked"


@pytest.mark.parametrize(
    "tools",
    [
        {"tools": [book]},
        {"toolsets": [FunctionToolset([book])]},
        {"toolsets": [FunctionToolset([book], id="stock")]},
        {"toolsets": [FunctionToolset([book]).filtered(lambda *_: True)]},
    ],
)
def test_the_tools_of_an_override_get_steps(island, project, tools):
    module = release(project, before="toolsets = [pydantic_ai.FunctionToolset(id='stock')]")
    chats = island.actors("chats", module.Chat, source=True, hosts=1)
    with module.agent.override(model=TestModel(call_tools=["book"]), **tools):
        run = chats["ann"].ask.start("hello")
        assert run.result(SOON_S) == '{"book":"booked"}'
    assert ("agent.book", 1) in attempts(run)
    assert outside.notes == ["book"]


def test_each_run_keeps_the_model_that_it_has_passed(island, deploy, provider):
    chats = deploy("""
        from pydantic_ai.models.openai import OpenAIChatModel
        from pydantic_ai.providers.openai import OpenAIProvider

        async def answer(prompt):
            local = OpenAIProvider(base_url=os.environ["OPENAI_BASE_URL"])
            model = OpenAIChatModel("gpt-4o", provider=local, settings={"seed": int(prompt[-1])})
            return (await agent.run(prompt, model=model)).output
    """)
    runs = [chats[seed].ask.start(f"refund {seed}") for seed in range(3)]
    requests = [next(emitted(run, "approval")) for run in runs]
    island.kill_hosts()
    for run, request in reversed([*zip(runs, requests, strict=True)]):
        approve(run, request)
        assert run.result(SOON_S) == "Done: paid"
    asked = {(each["messages"][0]["content"], each["seed"]) for each in provider.requests}
    assert asked == {(f"refund {seed}", seed) for seed in range(3)}


def test_the_tools_of_a_decorated_toolset_get_steps(island, deploy):
    chats = deploy("""
        def book():
            outside.notes.append("book")
            return "booked"

        @agent.toolset
        def stock(ctx):
            return pydantic_ai.FunctionToolset([book])
    """)
    run = chats["ann"].ask.start("book refund")
    request = next(emitted(run, "approval"))
    island.kill_hosts()
    approve(run, request)
    assert (run.result(SOON_S), outside.notes) == ("Done: booked, paid", ["book"])


def test_an_overridden_run_can_wait_for_an_approval(island, agent, chats):
    model = TestModel(call_tools=["refund"])
    with agent.override(model=model):
        run = chats["ann"].ask.start("hello")
    approve(run)
    assert run.result(SOON_S) == '{"refund":"paid"}'
    assert len(model.last_model_request_parameters.function_tools) == 3


def test_the_replay_for_a_live_query_has_the_override_of_its_run(island, agent, chats):
    with agent.override(model=TestModel(call_tools=["book"]), tools=[book]):
        reaches(chats["ann"].think.start(), "waiting")
    island.kill_hosts()
    assert chats["ann"].peek() == '{"book":"booked"}'


def test_a_model_of_ones_own_need_not_stream(agent, chats):
    class Own(Model):
        model_name = system = "own"

        async def request(self, *_):
            return ModelResponse([TextPart("mine")])

    with agent.override(model=Own()):
        assert shown_text(chats["ann"].ask.start("hello")) == "mine"


def test_an_override_can_add_a_hook_and_settings(agent, chats):
    def show(messages, info):
        return ModelResponse([TextPart(f"{info.model_settings['seed']} {info.instructions}")])

    hook = Hooks(after_output_process=lambda ctx, output, **_: output.upper())
    with agent.override(
        model=FunctionModel(show),
        model_settings={"seed": 7},
        instructions="brief",
        capabilities=[*agent.root_capability.capabilities, hook],
    ):
        run = chats["ann"].ask.start("hello")
    assert run.result(SOON_S) == shown_text(run) == "7 BRIEF"


def test_requests_can_be_forbidden(agent, chats, provider, monkeypatch):
    monkeypatch.setattr("pydantic_ai.models.ALLOW_MODEL_REQUESTS", False)
    run = chats["ann"].ask.start("hello")
    with pytest.raises(RuntimeError, match="ALLOW_MODEL_REQUESTS"):
        run.result(SOON_S)
    with agent.override(model=saying("faked")):
        run.retry()
        assert run.result(SOON_S) == "faked"
    assert provider.requests == []


def test_a_pickled_class_has_the_override_of_an_agent_that_it_imports(island, agent, monkeypatch):
    script = ModuleType("script")
    monkeypatch.setitem(sys.modules, "script", script)
    code = """if True:
        import importlib, paxos_ray

        class Chat:
            @paxos_ray.workflow
            async def ask(self):
                return await importlib.import_module("desk.chat").answer("hello")
    """
    exec(code, vars(script))
    chats = island.actors("chats", script.Chat, source=False, hosts=1)
    with agent.override(model=saying("faked")), capture_run_messages() as messages:
        assert chats["ann"].ask() == "faked"
    assert len(messages) == 2


def test_a_capture_keeps_the_first_run_and_an_override_only_its_agent(agent, chats):
    with capture_run_messages() as messages, Agent("test").override(model=saying("other")):
        assert [chats["ann"].ask(each) for each in ("one", "two")] == ["Done: one", "Done: two"]
    assert [message.parts[0].content for message in messages] == ["one", "Done: one"]


def test_an_embedded_island_warns_once_that_it_ignores_an_override(agent, tmp_path, caplog):
    island = paxos_ray.embed("desk", storage=tmp_path / "island")
    try:
        counter = island.counter("calls")
        counter.increment()
        assert "override" not in caplog.text
        with agent.override(model=saying("faked")):
            counter.increment()
            counter.increment()
    finally:
        island.shutdown()
    assert caplog.text.count("does not reach the embedded island") == 1


def test_other_variables_of_the_test_stay_with_it(chats):
    outside.notes.append(variable := ContextVar("user"))
    variable.set("set")
    assert chats["ann"].read() == "unset"
