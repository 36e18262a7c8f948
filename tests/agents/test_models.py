"""Requests to a model are steps, and its text is output."""

import asyncio
import threading

import pytest
from pydantic_ai import ModelHTTPError
from pydantic_ai.models.test import TestModel
from pydantic_ai.providers.openai import OpenAIProvider

import paxos_ray
from paxos_ray.agents import PaxosDurability, output
from tests.agents.application import attempts, emitted, release, shown_text
from tests.agents.provider import API_KEY, Provider
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.durable.source.projects import stored_bytes
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors


def test_a_kill_repeats_only_the_interrupted_request(island, deploy, provider):
    provider.faults = [None, "hang"]
    run = deploy()["ann"].ask.start("find")
    text = ""
    for item in emitted(run, "text"):  # no token waits for a later one
        text += item["text"]
        if text == "Done":
            break
    island.kill_hosts()
    assert run.result(SOON_S) == shown_text(run) == "Done: found"
    assert attempts(run) == [("agent.model", 1), ("agent.find", 1), ("agent.model", 2)]
    assert (len(provider.requests), outside.notes) == (3, ["find"])
    for kind in ("tool_start", "tool_end"):
        assert list(emitted(run, kind)) == [{"type": kind, "tool": "find", "call": "call_0"}]


def test_a_model_in_the_shared_loop_stops_with_its_host(island, deploy, provider, monkeypatch):
    chat = deploy("paxos_ray.hosted(shared_loop=True)(Chat)")["ann"]
    chat.ask("hello")
    with Provider() as other:  # as in the next test of a user, which has the same loop
        monkeypatch.setenv("OPENAI_BASE_URL", other.variables["OPENAI_BASE_URL"])
        island.kill_hosts()
        chat.ask("hello")
        assert (len(provider.requests), len(other.requests)) == (1, 1)


def test_a_broken_stream_is_shown_once(deploy, provider):
    provider.faults = ["break"]
    run = deploy(options="model_step={'pause_s': 0}")["ann"].ask.start("hello")
    assert run.result(SOON_S) == shown_text(run) == "Done: hello"
    assert attempts(run) == [("agent.model", 2)]


def test_tokens_are_joined(deploy, monkeypatch):
    monkeypatch.setattr(output, "JOIN_INTERVAL_S", 600)
    run = deploy()["ann"].ask.start("hello")
    assert [item["text"] for item in emitted(run, "text")] == ["D", "one: hello"]


def test_a_request_follows_retry_after_through_a_kill(island, deploy, provider):
    provider.faults = [(429, {"Retry-After": "600"})] * 3  # the SDK may make three attempts itself
    run = deploy()["ann"].ask.start("hello")
    island.advance(0)
    provider.faults.clear()
    island.kill_hosts()
    island.advance(599_000)
    assert attempts(run) == [("agent.model", 1)]
    island.advance(1_000)
    assert run.result(SOON_S) == "Done: hello"


@pytest.mark.parametrize(("status", "count"), [(429, 3), (503, 3), (400, 1)])
def test_the_status_decides_for_a_model_of_ones_own(deploy, status, count):
    chats = deploy(f"""
        from pydantic_ai.models.function import FunctionModel

        def fail(messages, info):
            raise pydantic_ai.ModelHTTPError({status}, "own")

        durability = PaxosDurability(model_step={{"pause_s": 0}})
        agent = Agent(FunctionModel(fail), capabilities=[durability])
    """)
    run = chats["ann"].ask.start("hello")
    with pytest.raises(ModelHTTPError):
        run.result(SOON_S)
    assert attempts(run) == [("agent.model", count)]


def test_a_rejection_is_final_and_stores_no_key(island, deploy, provider):
    provider.faults = [None, (401, {})]
    run = deploy()["ann"].ask.start("find")
    with pytest.raises(ModelHTTPError, match="401"):
        run.result(SOON_S)
    stored = stored_bytes(island)
    assert b"not now" in stored
    assert API_KEY.encode() not in stored
    run.retry()
    assert run.result(SOON_S) == "Done: found"
    assert (len(provider.requests), outside.notes) == (3, ["find"])


def test_a_named_model_is_built_once_and_outside_the_loop_of_the_steps(deploy, monkeypatch):
    built = []
    construct = OpenAIProvider.__init__

    def note(self, *args, **kwargs):
        construct(self, *args, **kwargs)
        built.append((threading.current_thread(), self.client))

    monkeypatch.setattr(OpenAIProvider, "__init__", note)
    chats = deploy("""
        @agent.tool_plain
        async def where():
            outside.notes.append(sys.modules["threading"].current_thread())
    """)
    for run in [chats[key].ask.start("where") for key in range(3)]:
        run.result(SOON_S)
    assert len(built) in (1, 2)  # an earlier test may have built the one for methods
    assert not any(thread in outside.notes or client.is_closed() for thread, client in built)


def test_a_cancellation_closes_the_connection(deploy, provider):
    provider.faults = ["hang"]
    chat = deploy()["ann"]
    run = chat.ask.start("hello")
    next(emitted(run, "text"))
    run.cancel()
    with pytest.raises(paxos_ray.RunCancelled):
        run.result(SOON_S)
    assert provider.has_lost_client.wait(SOON_S)
    assert chat.ask("again") == "Done: again"


def test_outside_a_workflow_the_agent_runs_as_before(island, project, provider):
    module = release(project)
    assert asyncio.run(module.answer("find")) == "Done: found"
    assert not any(request.get("stream") for request in provider.requests)


def test_an_agent_that_does_not_stream_has_no_output(deploy, provider):
    run = deploy(options="stream=False")["ann"].ask.start("find")
    assert run.result(SOON_S) == "Done: found"
    assert list(run.follow()) == []
    assert not any(request.get("stream") for request in provider.requests)


def test_run_stream_and_a_fallback_model(deploy, provider):
    provider.faults = [(404, {})]
    streaming = """
        async def answer(prompt):
            async with agent.run_stream(prompt) as result:
                return await result.get_output()
    """
    fallback = "others = [capabilities.ModelFallback('openai-chat:gpt-4o-mini')]"
    run = deploy(streaming, fallback)["ann"].ask.start("hello")
    assert run.result(SOON_S) == shown_text(run) == "Done: hello"
    assert [request["model"] for request in provider.requests] == ["gpt-4o", "gpt-4o-mini"]


@pytest.mark.parametrize(
    "options",
    [
        {"model_step": {"atempts": 3}},
        {"model_step": {"attempts": 0}},
        {"model_step": {"detached": True}},
        {"tool_step": {"key": "x"}},
        {"tool_step": 3},
        {"approval_timeout_s": -1},
        {"stream": "no"},
    ],
)
def test_invalid_options_are_rejected_immediately(options):
    with pytest.raises(paxos_ray.InvalidArgument):
        PaxosDurability(**options)


def test_a_test_can_replace_the_model_of_a_global_agent(island, project, provider, monkeypatch):
    module = release(project)
    chats = island.actors("chats", module.Chat, source=True, hosts=1)
    for text in ("one", "two"):
        with monkeypatch.context() as patch:
            patch.setattr(module.agent, "model", TestModel(call_tools=[], custom_output_text=text))
            assert chats["ann"].ask("hello") == text
    assert chats["ann"].ask("hello") == "Done: hello"
    assert len(provider.requests) == 1
