"""A gateway closes a stream properly, but in the middle of the answer."""

import json
from http.server import BaseHTTPRequestHandler
from types import SimpleNamespace

import pytest
from pydantic_ai.exceptions import ModelConnectionError

from paxos_ray.agents import streams
from tests.agents.application import attempts, release, shown_text
from tests.durable import outside
from tests.durable.runs import ignores_unheard_errors
from tests.support.soon import SOON_S

pytestmark = ignores_unheard_errors

FLAG = "openai_chat_streaming_requires_finish_reason"
TOKENS = ["You get ", "5% ", "off."]
WHOLE = "".join(TOKENS)

MODELS = f"""
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.models.wrapper import WrapperModel
from pydantic_ai.providers.ollama import OllamaProvider
from pydantic_ai.providers.openai import OpenAIProvider

local = {{"base_url": os.environ["OPENAI_BASE_URL"], "api_key": "none"}}

def chat(name="gpt-4o", provider=OpenAIProvider, flag=None):
    profile = None if flag is None else {{{FLAG!r}: flag}}
    return OpenAIChatModel(name, provider=provider(**local), profile=profile)

def responses(name="gpt-4o"):
    return OpenAIResponsesModel(name, provider=OpenAIProvider(**local))

class Counting(WrapperModel):
    requests = 0

    def request_stream(self, *args):
        self.requests += 1
        return super().request_stream(*args)
"""


def chat_events():
    choices = [{"delta": {"content": token}, "finish_reason": None} for token in TOKENS]
    for choice in (*choices, {"delta": {}, "finish_reason": "stop"}):
        yield {"id": "1", "created": 1, "model": "m", "choices": [{"index": 0, **choice}]}


def response_events():
    response = {"id": "1", "created_at": 1, "model": "m", "output": []}
    yield {"type": "response.created", "response": {**response, "status": "in_progress"}}
    place = {"item_id": "a", "output_index": 0, "content_index": 0, "logprobs": []}
    for token in TOKENS:
        yield {"type": "response.output_text.delta", "delta": token, **place}
    yield {"type": "response.completed", "response": {**response, "status": "completed"}}


class Gateway(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        events = list(response_events() if self.path.endswith("responses") else chat_events())
        if self.server.faults and self.server.faults.pop():
            del events[-2:]
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        self.wfile.write("".join(f"data: {json.dumps(each)}\n\n" for each in events).encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def ask(island, project, provider, monkeypatch):
    provider.RequestHandlerClass = Gateway

    def ask(model, cuts=1, is_known=True):
        if is_known:
            monkeypatch.setattr(streams, "DOMAINS", ("127.0.0.1",))
        provider.faults = ["cut"] * cuts
        capability = "PaxosDurability(model_step={'pause_s': 0})"
        code = f"agent = Agent({model}, capabilities=[{capability}])"
        module = release(project, code, MODELS)
        outside.notes.append(module.agent.model)
        return island.actors("chats", module.Chat, source=True, hosts=1)["ann"].ask.start("hello")

    return ask


@pytest.mark.parametrize(
    "model",
    [
        "'openai-chat:gpt-4o'",
        "chat()",
        "responses()",
        "WrapperModel(chat())",
        "FallbackModel(WrapperModel(chat()), chat('llama3'))",
    ],
)
def test_a_truncated_answer_is_requested_again(ask, model, caplog):
    run = ask(model)
    assert run.result(SOON_S) == shown_text(run) == WHOLE
    assert attempts(run) == [("agent.model", 2)]
    assert "finish reason" not in caplog.text


def test_the_flag_requests_a_truncated_answer_again_from_any_server(ask):
    assert ask("chat('llama3', OllamaProvider, flag=True)", is_known=False).result(SOON_S) == WHOLE


@pytest.mark.parametrize(
    ("system", "url", "is_known"),
    [
        ("openai", "https://eu.api.openai.com/v1/", True),
        ("openai", "https://notapi.openai.com/v1/", False),
        ("azure", "https://shop.openai.azure.com/openai/", True),
        ("anthropic", "https://api.anthropic.com", True),
        ("anthropic", "http://localhost:11434", False),
        ("google", "https://generativelanguage.googleapis.com/", True),
        ("openai", "https://generativelanguage.googleapis.com/v1beta/openai/", False),
        ("openrouter", "https://openrouter.ai/api/v1", False),
        ("bedrock", None, False),
    ],
)
def test_a_provider_is_known_by_its_address(system, url, is_known):
    assert streams.sends_reasons(SimpleNamespace(system=system, base_url=url)) == is_known


def test_a_partial_answer_is_never_the_result(ask):
    run = ask("chat()", cuts=3)
    with pytest.raises(ModelConnectionError, match="finish_reason"):
        run.result(SOON_S)
    run.retry()
    assert run.result(SOON_S) == shown_text(run) == WHOLE


def test_the_users_model_is_not_changed_and_keeps_its_state(ask):
    assert ask("Counting(chat())").result(SOON_S) == WHOLE
    (model,) = outside.notes
    assert model.requests == 2
    assert FLAG not in model.profile
    assert type(model.wrapped).__name__ == "OpenAIChatModel"


@pytest.mark.parametrize(
    ("model", "cuts", "warnings"),
    [
        ("chat('gpt-4o')", 1, 1),
        ("chat('gpt-4o')", 0, 0),
        ("chat('gpt-4o', OllamaProvider)", 1, 1),
        ("responses('llama3')", 1, 1),
        ("responses('llama3')", 0, 0),
        ("chat(flag=False)", 1, 0),
    ],
)
def test_an_answer_from_another_provider_is_accepted_with_a_warning(
    ask, model, cuts, warnings, caplog
):
    run = ask(model, cuts, is_known=False)
    assert run.result(SOON_S) == ("You get 5% " if cuts else WHOLE)
    assert caplog.text.count(f"in run {run.id!r} has no finish reason") == warnings
