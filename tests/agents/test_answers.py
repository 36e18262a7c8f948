"""Followers end with the answer that an agent has accepted, and by default see no other."""

import json
import pickle
from textwrap import dedent

import pytest

import paxos_ray
from paxos_ray.agents import PaxosDurability, output
from tests.agents.application import approve, attempts, emitted, shown_text
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors, reaches
from tests.released import offers
from tests.released.groups import adopt
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

SCRIPTED = """
import pydantic
from pydantic_ai import ModelResponse, NativeOutput, PromptedOutput, TextOutput, TextPart
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering, Hooks
from pydantic_ai.models.function import DeltaToolCall, FunctionModel

def scripted(*responses):
    async def stream(messages, info):
        for part in responses[sum(message.kind == "response" for message in messages)]:
            if isinstance(part, str):
                for character in part:
                    yield character
            else:
                yield {1: DeltaToolCall(part[0], tool_call_id="call")}
                for character in part[1]:
                    yield {1: DeltaToolCall(json_args=character)}
    return FunctionModel(stream_function=stream)

class Offer(pydantic.BaseModel):
    percent: int = pydantic.Field(le=50)
    note: str

def check(text: str) -> str:
    if "90" in text:
        raise ModelRetry("too much")
    return text.replace(" secret", "")

def check_offer(offer: Offer) -> Offer:
    return Offer(percent=offer.percent, note=check(offer.note))

def check_response(ctx, *, request_context, response):
    return dataclasses.replace(response, parts=[TextPart(check(response.text))])

class Guard(AbstractCapability):
    async def after_output_process(self, ctx, *, output_context, output):
        return check(output)

class Outermost(AbstractCapability):
    def get_ordering(self):
        return CapabilityOrdering(position="outermost")

    async def wrap_run(self, ctx, *, handler):
        return dataclasses.replace(await handler(), output="You get 5% off.")

def is_generous(response: ModelResponse) -> bool:
    return "90" in response.text

def build(model=None, others=(), **options):
    global agent
    model = model or scripted(["You get 90% off."], ["You get 5% secret off."])
    durability = PaxosDurability(**OPTIONS)
    agent = Agent(model, capabilities=[*others, durability], tools=[find], **options)
    agent.tool_plain(requires_approval=True)(refund)
    return agent
"""
ACCEPTED = "You get 5% off."
VALIDATOR = "build().output_validator(check)"
CHECKS = {
    "validator": VALIDATOR,
    "text output": "build(output_type=[TextOutput(check), Offer])",
    "hook": "build(others=[Hooks(after_model_request=check_response)])",
    "capability": "build(others=[Guard()])",
    "wrapped capability": "build(others=[Guard().prefix_tools('x')])",
    "around the run": "build(others=[Outermost()])",
    "capability of a run": """
        build()
        async def answer(prompt):
            return (await agent.run(prompt, capabilities=[Guard()])).output
    """,
    "output function of a run": """
        build()
        async def answer(prompt):
            return (await agent.run(prompt, output_type=TextOutput(check))).output
    """,
    "wrapped durability": """
        model = scripted(["You get 90% off."], ["You get 5% secret off."])
        wrapper = capabilities.WrapperCapability(PaxosDurability(**OPTIONS))
        agent = Agent(model, capabilities=[wrapper])
        agent.output_validator(check)
    """,
    "fallback": """
        OPTIONS["models"] = {"modest": scripted(["You get 5% off."])}
        build(others=[capabilities.ModelFallback("modest", fallback_on=is_generous)])
    """,
    "iter": f"""
        {VALIDATOR}
        async def answer(prompt):
            async with agent.iter(prompt) as run:
                async for _ in run:
                    pass
            return run.result.output
    """,
    "run_stream": """
        build(scripted(["You get 5% secret off."])).output_validator(check)
        async def answer(prompt):
            async with agent.run_stream(prompt) as result:
                return await result.get_output()
    """,
}


@pytest.fixture
def start(deploy):
    def start(code, **options):
        chats = deploy(f"{SCRIPTED}\nOPTIONS = {options}\n{dedent(code)}")
        return chats["ann"].ask.start("hello")

    return start


def received(run, kind="text"):
    """Everything that a follower received, even if it was reset."""
    return "".join(item[kind] for item in emitted(run, kind))


def shown(run, kind):
    """What the JavaScript of the guide to HTTP would keep."""
    items = []
    for item in run.follow(timeout_s=SOON_S):
        items = [each for each in items if each.step != item.step or item.keep is None]
        items += [] if item.is_reset else [item]
    return "".join(item.value.get(kind, "") for item in items)


@pytest.mark.parametrize("check", CHECKS)
def test_followers_get_only_the_accepted_answer(start, check):
    run = start(CHECKS[check])
    assert run.result(SOON_S) == received(run) == shown_text(run) == ACCEPTED


@pytest.mark.parametrize("check", CHECKS)
def test_early_text_is_reset(start, check):
    run = start(CHECKS[check], stream="early")
    assert run.result(SOON_S) == shown_text(run) == shown(run, "text") == ACCEPTED
    assert received(run).startswith(("You get 90% off.", "You get 5% secret off."))


@pytest.mark.parametrize("stream", [True, "early"])
def test_a_kill_at_each_step_and_later_replays_change_nothing(island, start, stream):
    code = """
        model = scripted(["90%!"], ["Wait. ", ("find", '{"article": "x"}')], ["5% secret off."])
        build(model).output_validator(check)
        async def answer(prompt):
            text = (await agent.run(prompt)).output
            await context().receive("go")
            return text
    """
    with island.kill_at():
        run = start(code, stream=stream)
        island.advance(0)
    assert run.status().waits_for == "the signal 'go'"
    outputs = run.status().outputs
    island.kill_hosts()
    run.signal("go")
    assert (run.result(SOON_S), run.status().outputs) == ("5% off.", outputs)
    expected = "Wait. 5% off." if stream == "early" else "5% off."
    assert shown_text(run) == shown(run, "text") == expected
    assert stream == "early" or received(run) == expected


@pytest.mark.parametrize(
    "code",
    [
        "build()",
        "build(others=[Hooks(before_run=lambda ctx: None), capabilities.Instrumentation()])",
        "build(others=[capabilities.RetryOnModelErrors()])",
        "build(output_type=[str, Offer])",
    ],
)
def test_without_a_check_the_text_arrives_immediately(start, code, monkeypatch):
    monkeypatch.setattr(output, "JOIN_INTERVAL_S", 600)
    run = start(code)
    assert [item.value["text"] for item in run.follow()] == ["Y", "ou get 90% off."]


def test_early_text_that_is_accepted_unchanged_is_kept(start):
    run = start("build(scripted(['Fine.'])).output_validator(check)", stream="early")
    assert received(run) == shown_text(run) == "Fine."


def test_agents_that_run_concurrently_or_in_a_tool_have_their_own_checks(island, start):
    code = """
        inner = build()
        inner.output_validator(check)
        model = scripted([("ask", "{}")], ["End."])
        agent = Agent(model, name="outer", capabilities=[PaxosDurability()])

        @agent.tool_plain(durable=False)
        async def ask():
            return [each.output for each in await asyncio.gather(inner.run("a"), inner.run("a"))]
    """
    with island.kill_at():
        run = start(code)
        assert run.result(SOON_S) == "End."
    assert shown_text(run) == f"{ACCEPTED}{ACCEPTED}End."
    assert "90" not in received(run)


def test_looking_for_an_output_function_calls_none_and_uses_no_retry(start):
    run = start("""
        def note(text: str):
            outside.notes.append(text)
            return check(text)
        build(output_type=TextOutput(note), retries=1)
    """)
    assert run.result(SOON_S) == ACCEPTED
    assert set(outside.notes) == {"You get 90% off.", "You get 5% secret off."}


def test_looking_for_an_output_function_leaves_no_span(start):
    run = start("""
        from opentelemetry import trace
        from pydantic_ai.models.instrumented import InstrumentationSettings

        class Tracer(trace.NoOpTracer):
            def get_tracer(self, *_):
                return self

            def start_span(self, name, *args, **kwargs):
                outside.notes.append(name)
                return super().start_span(name, *args, **kwargs)

        build(scripted(["Fine."]), output_type=TextOutput(check))
        agent.instrument = InstrumentationSettings(tracer_provider=Tracer())

        async def answer(prompt):
            outside.notes.append("run")
            return (await agent.run(prompt)).output
    """)
    assert run.result(SOON_S) == "Fine."
    assert sum("check" in name for name in outside.notes) in range(
        1, outside.notes.count("run") + 1
    )


def test_followers_get_an_answer_that_a_hook_submits(start):
    run = start("""
        async def submit(ctx, request_context):
            if len(ctx.messages) > 1:
                await ctx.submit_output("final_result", {"response": "Submitted."})
            return request_context
        build(scripted([("find", '{"article": "x"}')]), [Hooks(before_model_request=submit)])
    """)
    assert run.result(SOON_S) == shown_text(run) == "Submitted."


def test_an_answer_from_a_hook_needs_no_request(start):
    run = start("""
        async def refuse(ctx, *, request_context, handler):
            return ModelResponse([TextPart("No.")])
        build(others=[Hooks(model_request=refuse)])
    """)
    assert (run.result(SOON_S), shown_text(run), attempts(run)) == ("No.", "No.", [])


@pytest.mark.parametrize("stream", [True, "early"])
def test_a_failed_check_leaves_nothing_and_a_retry_shows_the_answer(start, stream):
    code = """
        @build(scripted(["Fine."])).output_validator
        def fragile(text):
            assert "broken" not in outside.faults
            return text
    """
    outside.faults.add("broken")
    run = start(code, stream=stream)
    reaches(run, "failed")
    assert shown_text(run) == ""
    outside.faults.clear()
    run.retry()
    assert run.result(SOON_S) == shown_text(run) == "Fine."


def test_new_code_can_add_a_check_to_an_open_run(start, deploy):
    model = """scripted([("refund", '{"euros": 1}')], ["5% secret off."])"""
    run = start(f"build({model})")
    request = next(emitted(run, "approval"))
    deploy(f"{SCRIPTED}\nOPTIONS = {{}}\nbuild({model}).output_validator(check)")
    approve(run, request)
    assert run.result(SOON_S) == received(run) == "5% off."


@pytest.mark.parametrize("is_added", [True, False])
def test_followers_end_with_the_result_if_a_check_changes_after_the_answer(
    island, start, deploy, is_added
):
    def code(has_check):
        return f"""
build(scripted(["5% secret off."])){".output_validator(check)" * has_check}
async def answer(prompt):
    text = (await agent.run(prompt)).output
    await context().receive("go")
    return text
"""

    run = start(code(not is_added))
    island.advance(0)
    deploy(f"{SCRIPTED}\nOPTIONS = {{}}\n{code(is_added)}")
    run.signal("go")
    assert run.result(SOON_S) == shown_text(run) == ("5% off." if is_added else "5% secret off.")


def test_a_retry_from_a_request_shows_its_answer_once(start):
    outside.faults.add("broken")
    run = start(f"""
        {VALIDATOR}
        async def answer(prompt):
            text = (await agent.run(prompt)).output
            assert "broken" not in outside.faults
            return text
    """)
    reaches(run, "failed")
    outside.faults.clear()
    run.retry(from_step=run.steps()[0].id)
    assert run.result(SOON_S) == shown_text(run) == shown(run, "text") == ACCEPTED


def test_the_open_runs_of_release_0_14_end_with_their_accepted_answers(island, project):
    project.write({"offers.py": offers.FILE.with_suffix(".py.txt").read_text()})
    chats = adopt(island, "chats", pickle.loads(offers.FILE.read_bytes()))
    runs = {key: chats.run(key, "first") for key in offers.RESPONSES}
    approve(runs["rejected"])
    for run in runs.values():
        run.signal("go")
        assert run.result(SOON_S) == shown_text(run) == shown(run, "text") == "5% off."
        assert len(list(emitted(run, "answered"))) == 1
    assert received(runs["accepted"]) == "5% off."
    assert received(runs["rejected"]) == "90% off.5% off."


INVALID = '{"percent": 90, "note": "x"}'
OFFER = '{"percent": 5, "note": "a \\"} secret"}'
STRUCTURED = {
    "tool": ("Offer", [("final_result", INVALID)], [("final_result", OFFER)]),
    "unasked text": ("Offer", [INVALID], [OFFER]),
    "native": ("NativeOutput(Offer)", [INVALID], [f"\n{OFFER}"]),
    "prompted": ("PromptedOutput(Offer)", [INVALID], [f"```json\n{OFFER}\n```"]),
}
FOR_ONE_RUN = """
async def answer(prompt):
    return (await agent.run(prompt, output_type={})).output
"""


def structured(mode):
    output_type, *responses = STRUCTURED[mode]
    return f"build(scripted(*{responses}), output_type={output_type})"


@pytest.mark.parametrize("mode", STRUCTURED)
def test_structured_output_is_internal_by_default(start, mode):
    run = start(structured(mode))
    assert run.result(SOON_S).percent == 5
    assert list(run.follow()) == []


@pytest.mark.parametrize("mode", STRUCTURED)
def test_structured_output_comes_in_parts_of_its_json(start, mode):
    run = start(structured(mode), stream_json=True)
    assert received(run, "json") == INVALID + OFFER  # each character once
    assert (shown(run, "json"), received(run)) == (OFFER, "")
    assert len(list(emitted(run, "json"))) >= 4


@pytest.mark.parametrize("stream", [True, "early"])
@pytest.mark.parametrize(
    "code",
    [
        f"{structured('tool')}.output_validator(check_offer)",
        f"{structured('native')}.output_validator(check_offer)",
        structured("tool").replace("=Offer", "=check_offer"),
        structured("tool") + FOR_ONE_RUN.format("check_offer"),
        structured("native") + FOR_ONE_RUN.format("NativeOutput(check_offer)"),
    ],
)
def test_checks_apply_to_structured_output(start, code, stream):
    run = start(code, stream=stream, stream_json=True)
    assert json.loads(shown(run, "json")) == {"percent": 5, "note": 'a "}'}
    assert ("secret" in received(run, "json")) == (stream == "early")


@pytest.mark.parametrize(
    ("output_type", "part"),
    [
        ("list[int]", ("final_result", '{"response":[1, 2]}')),
        ("NativeOutput(list[int])", '{"response":[1, 2]}'),
    ],
)
def test_a_list_comes_without_the_librarys_wrapper(start, output_type, part):
    run = start(f"build(scripted([{part!r}]), output_type={output_type})", stream_json=True)
    assert received(run, "json") == "[1, 2]"


def test_arguments_that_come_as_a_dict_are_json_too(start):
    model = "TestModel(call_tools=[], custom_output_args={'percent': 5, 'note': 'x'})"
    code = f"from pydantic_ai.models.test import TestModel\nbuild({model}, output_type=Offer)"
    run = start(code, stream_json=True)
    assert json.loads(received(run, "json")) == {"percent": 5, "note": "x"}


def test_a_structured_agent_still_announces_its_tools(start):
    responses = ["I use `find`.", ("find", '{"article": "x"}')], ["Sorry"], [OFFER]
    run = start(f"build(scripted(*{responses}), output_type=Offer)")
    assert shown_text(run) == "I use `find`."


@pytest.mark.parametrize("options", [{"stream_json": 1}, {"stream_json": True, "stream": False}])
def test_invalid_options_are_rejected(options):
    with pytest.raises(paxos_ray.InvalidArgument, match="stream_json"):
        PaxosDurability(**options)
