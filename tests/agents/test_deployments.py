"""Agents under new code, by value, and on a real island."""

import json
import os
import pickle
import signal
import sys
from types import ModuleType

import pytest

import paxos_ray
from tests.agents.application import approve, attempts, emitted, release, shown_text, source
from tests.agents.provider import API_KEY
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.released import conversations
from tests.released.groups import adopt
from tests.support.soon import SOON_S, until

OTHER_QUESTION = "async def answer(prompt): return (await agent.run('hello')).output"


@pytest.mark.parametrize(("pinned", "instructions"), [(True, "old"), (False, "new")])
def test_an_open_conversation_outlasts_a_release(deploy, provider, pinned, instructions):
    run = deploy("agent.instructions(lambda: 'old')", pinned=pinned)["ann"].ask.start("refund")
    request = next(emitted(run, "approval"))
    deploy("agent.instructions(lambda: 'new')", pinned=pinned)
    approve(run, request)
    assert run.result(SOON_S) == "Done: paid"
    assert [each["messages"][0]["content"] for each in provider.requests] == ["old", instructions]


@ignores_unheard_errors
def test_new_code_does_not_get_the_answer_to_another_question(deploy):
    run = deploy()["ann"].ask.start("refund")
    request = next(emitted(run, "approval"))
    deploy(OTHER_QUESTION)
    approve(run, request)
    until(lambda: run.status().state == "paused")
    run.pin()
    assert run.result(SOON_S) == "Done: paid"


@pytest.mark.parametrize(
    "part", ["TextContent('{}')", "BinaryContent(b'{}', media_type='image/png')"]
)
def test_every_part_of_a_prompt_identifies_its_request(deploy, project, part):
    code = f"""
        agent = Agent("test", capabilities=[PaxosDurability()])

        async def answer(prompt):
            await agent.run([prompt, pydantic_ai.{part}])
            await context().receive("go")
    """
    chats = deploy(code.format("old"))
    reaches(chats["ann"].ask.start("Describe this"), "waiting")
    assert not paxos_ray.check_runs(chats, release(project, code.format("new")).Chat).has_passed


def test_the_steps_of_format_1_are_replayed(island, project):
    project.write({"helpdesk.py": conversations.FILE.with_suffix(".py.txt").read_text()})
    run = adopt(island, "chats", pickle.loads(conversations.FILE.read_bytes())).run("a", "first")
    before = attempts(run), run.status().outputs
    run.signal("go")
    text, requests = run.result(SOON_S)
    assert sorted(json.loads(text).values()) == ["advised", "drawn", "paid", "reserved"]
    assert requests == 3
    assert (attempts(run), run.status().outputs) == before


def script(monkeypatch, text):
    module = ModuleType("script")
    monkeypatch.setitem(sys.modules, "script", module)
    exec(text, vars(module))
    return module


def test_a_global_agent_of_a_script_is_rejected(island, monkeypatch):
    with pytest.raises(paxos_ray.InvalidClass, match=r"agent.*source=True"):
        island.actors("chats", script(monkeypatch, source()).Chat)


def test_a_script_can_build_its_agent_in_the_method(island, monkeypatch):
    text = source("""
        def draw(): return "drawn"

        async def answer(prompt):
            tool = pydantic_ai.Tool(draw, metadata={"paxos_ray": {"detached": True}})
            own = Agent("openai-chat:gpt-4o", tools=[tool], capabilities=[PaxosDurability()])
            return (await own.run(prompt)).output
    """)
    chats = island.actors("chats", script(monkeypatch, text).Chat, source=False)
    assert chats["ann"].ask("draw") == "Done: drawn"


def test_a_run_of_a_script_continues_without_the_class_of_a_result(island, monkeypatch):
    text = source("""
        @dataclasses.dataclass
        class Picture:
            made_on: datetime.date

        def draw(): return Picture(datetime.date(2027, 3, 1))

        async def answer(prompt):
            own = Agent("openai-chat:gpt-4o", tools=[draw], capabilities=[PaxosDurability()])
            output = (await own.run(prompt)).output
            await context().receive("go")
            return output
    """)
    chats = island.actors("chats", script(monkeypatch, text).Chat, source=False)
    run = chats["ann"].ask.start("draw")
    until(lambda: "go" in (run.status().waits_for or ""))
    renamed = script(monkeypatch, text.replace("Picture", "Image")).Chat
    island.actors("chats", renamed, source=False)
    run.signal("go")
    until(lambda: run.status().state in ("completed", "paused"))
    assert run.status().state == "completed"
    assert "2027-03-01" in run.result(SOON_S)


DETACHED = """
    import ray, time

    @dataclasses.dataclass
    class Customer:
        name: str

    @agent.tool(metadata={"paxos_ray": {"detached": True, "ray_options": {"num_cpus": 2}}})
    def draw(ctx: RunContext[Customer], subject: str):
        resources = ray.get_runtime_context().get_assigned_resources()
        context().emit({"type": "drawing", "pid": os.getpid(), "cpus": resources["CPU"]})
        while not context().island.counter("go").value():
            time.sleep(0.1)
        return f"a {subject} for {ctx.deps.name}"

    async def answer(prompt):
        return (await agent.run(prompt, deps=Customer("Ann"))).output
"""


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk")
def test_a_detached_tool_outlives_its_host_on_ray(name, project, provider, tmp_path):
    file = tmp_path / "variables.json"  # the cluster has started without them
    file.write_text(json.dumps(provider.variables))
    settings = f"import json\nwith open({str(file)!r}) as file: os.environ.update(json.load(file))"
    island = paxos_ray.launch(name, citizens=1, storage=tmp_path / "island")
    module = release(project, DETACHED, settings)
    chats = island.actors("chats", module.Chat, source=True, hosts=1)
    run = chats["ann"].ask.start("draw")
    drawing = next(emitted(run, "drawing"))
    host = chats.status().hosts[0].pid
    assert drawing["pid"] != host and drawing["cpus"] == 2
    os.kill(host, signal.SIGKILL)
    island.counter("go").increment()
    assert run.result(SOON_S) == shown_text(run) == "Done: a rope for Ann"
    assert attempts(run) == [("agent.model", 1), ("agent.draw", 1), ("agent.model", 1)]
    island.shutdown()
    files = [path for path in (tmp_path / "island").rglob("*") if path.is_file()]
    stored = b"".join(path.read_bytes() for path in files)
    assert b"a rope for Ann" in stored
    assert API_KEY.encode() not in stored
