"""The results of tools reach the model and the messages as they do with a plain agent."""

import asyncio
import json
import pickle
import sys
from datetime import date
from textwrap import dedent
from types import ModuleType

import pytest

import paxos_ray
from tests.agents.application import approve, comparable, emitted, release, source
from tests.durable import outside
from tests.durable.source.projects import stored_bytes
from tests.released import conversations
from tests.released.groups import adopt
from tests.support.soon import SOON_S

CLASSES = """
import collections, decimal, enum, pathlib, threading, typing, uuid
import pydantic
from pydantic_ai import BinaryContent, ToolReturn

DAY = datetime.date(2027, 3, 1)
T = typing.TypeVar("T")

class Page(pydantic.BaseModel, typing.Generic[T]):
    items: list[T]

class Invoice(pydantic.BaseModel):
    due_on: datetime.date = pydantic.Field(alias="dueOn")
"""

KINDS = """
class Color(enum.StrEnum):
    RED = "red"

class Account(pydantic.BaseModel):
    full_name: str = pydantic.Field(serialization_alias="fullName")
    tags: set[str] = {"a"}

@dataclasses.dataclass(frozen=True)
class Box:
    content: object

class Pair(typing.NamedTuple):
    left: int
    right: datetime.date

class Opaque:
    def __eq__(self, other):
        return type(other) is Opaque

def values():
    invoice = Invoice(dueOn=DAY)
    picture = BinaryContent(b"\\xff\\x00", media_type="image/png")
    return [
        "text", None, 1.0, {"plain": [1, True]}, {"kind": "tool-return"}, float("inf"),
        invoice, [invoice], {"invoice": invoice}, Box(invoice), Page[Invoice](items=[invoice]),
        Page[list[Invoice] | None](items=[[invoice], None]),
        Account(full_name="Ann"), Color.RED, Pair(1, DAY), (1, 2), {3}, {1: DAY},
        DAY, datetime.datetime(2027, 3, 1, tzinfo=datetime.UTC), datetime.timedelta(days=1),
        decimal.Decimal("1.50"), uuid.UUID(int=1), pathlib.Path("a/b"), b"text", b"\\xff\\x00",
        collections.OrderedDict(b=1, a=2), collections.defaultdict(list, a=[DAY]),
        picture, [invoice, picture], (DAY, picture), {"picture": picture, "day": DAY},
        ToolReturn(invoice, metadata={"day": DAY, "invoice": invoice}),
        ToolReturn("see", content=["this", picture], metadata=Opaque()),
    ]

def give(number: int):
    return values()[number]

async def answer(prompt):
    result = await agent.run("hello")
    if prompt == "wait":
        await context().receive("go")
    outside.notes.append(result.all_messages())

def ask_for_all(messages, info):
    if len(messages) == 1:
        return pydantic_ai.ModelResponse([
            pydantic_ai.ToolCallPart("give", {"number": number}, f"call_{number}")
            for number in range(len(values()))
        ])
    outside.notes.append([
        (part.model_response_str_and_user_content(), part.model_response_object())
        for part in messages[-1].parts if part.part_kind == "tool-return"
    ])
    return pydantic_ai.ModelResponse([pydantic_ai.TextPart("done")], metadata={"day": DAY})

from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset
agent = Agent(FunctionModel(ask_for_all), capabilities=[PaxosDurability(stream=False)], TOOLS)
"""


@pytest.mark.parametrize(
    "tools",
    [
        "tools=[give]",
        "tools=[pydantic_ai.Tool(give, metadata={'paxos_ray': {'detached': True}})]",
        "toolsets=[DynamicToolset(lambda ctx: pydantic_ai.FunctionToolset([give]), id='own')]",
    ],
    ids=["function", "detached", "dynamic"],
)
def test_values_match_a_plain_agent_even_in_a_replay(island, project, tools, caplog):
    module = release(project, KINDS.replace("TOOLS", tools), CLASSES)
    asyncio.run(module.answer("hello"))
    expected_by_model, expected = outside.notes
    outside.notes.clear()
    run = island.actors("chats", module.Chat, source=True, hosts=1)["ann"].ask.start("wait")
    island.advance(0)
    island.kill_hosts()
    run.signal("go")
    run.result(SOON_S)
    read_by_model, messages, *_ = outside.notes
    assert comparable(read_by_model) == comparable(expected_by_model)
    for part, expected_part in zip(messages[2].parts, expected[2].parts, strict=True):
        assert comparable(part) == comparable(expected_part)
    assert comparable(messages) == comparable(expected)
    assert "JSON form" not in caplog.text


BILL = """
@agent.tool_plain
def bill():
    return ToolReturn(Invoice(dueOn=DAY), metadata=DAY)

async def answer(prompt):
    messages = (await agent.run(prompt)).all_messages()
    part = messages[2].parts[0]
    return type(part.content).__name__, part.metadata
"""


def read_by(provider):
    messages = provider.requests[-1]["messages"]
    return json.loads(next(each["content"] for each in messages if each["role"] == "tool"))


def test_a_provider_gets_the_requests_of_a_plain_agent(island, project, provider):
    keeping = "async def answer(prompt): outside.notes.append(await agent.run(prompt))"
    module = release(project, BILL + keeping, CLASSES, options="stream=False")
    asyncio.run(module.answer("bill"))
    island.actors("chats", module.Chat, source=True, hosts=1)["ann"].ask("bill")
    assert read_by(provider) == {"dueOn": "2027-03-01"}
    assert provider.requests[2:] == provider.requests[:2]
    plain, durable, *_ = outside.notes
    assert comparable(durable.all_messages()) == comparable(plain.all_messages())


CHANGES = {
    "method": (CLASSES + "    def pay(self): pass", "Invoice"),
    "field": (CLASSES + "    euros: int = 0", "dict"),
    "alias": (CLASSES.replace('"dueOn"', '"due"'), "dict"),
    "gone": (CLASSES.replace("class Invoice", "class Bill"), "dict"),
}


@pytest.mark.parametrize(
    ("change", "pinned"), [*((each, False) for each in CHANGES), ("gone", True)]
)
def test_the_model_reads_the_same_after_a_class_has_changed(
    deploy, project, provider, change, pinned, caplog
):
    classes, kind = CHANGES[change]
    chats = deploy(BILL, CLASSES, pinned=pinned)
    run = chats["ann"].ask.start("bill refund")
    request = next(emitted(run, "approval"))
    new_code = release(project, BILL, classes, pinned=pinned).Chat
    assert paxos_ray.check_runs(chats, new_code, source=True).has_passed
    deploy(BILL, classes, pinned=pinned)
    approve(run, request)
    assert run.result(SOON_S) == ("Invoice" if pinned else kind, date(2027, 3, 1))
    assert read_by(provider) == {"dueOn": "2027-03-01"}
    assert ("using the result of agent.bill" in caplog.text) == (kind == "dict" and not pinned)


def test_the_argument_of_a_generic_model_may_be_gone(island, deploy):
    code = BILL.replace("Invoice(dueOn=DAY)", "Page[Invoice](items=[Invoice(dueOn=DAY)])")
    run = deploy(code, CLASSES)["ann"].ask.start("bill refund")
    request = next(emitted(run, "approval"))
    deploy(code, CHANGES["gone"][0])
    approve(run, request)
    island.advance(0)
    assert run.status().state == "completed"
    assert run.result(SOON_S) == ("dict", date(2027, 3, 1))


@pytest.mark.parametrize(
    "login",
    [
        "class Login(pydantic.BaseModel): key: pydantic.SecretStr = pydantic.SecretStr(KEY)",
        "class Login(pydantic.BaseModel): key: str = pydantic.Field(KEY, exclude=True)",
        "class Login(pydantic.BaseModel): key: str = pydantic.Field(KEY, exclude_if=bool)",
        "class Login(pydantic.BaseModel): _key: str = KEY",
        "@pydantic.dataclasses.dataclass\nclass Login: x: str = pydantic.Field(KEY, exclude=True)",
    ],
    ids=["secret", "excluded", "excluded if", "private", "dataclass"],
)
def test_what_the_json_form_hides_is_not_stored(island, deploy, login):
    classes = f"{CLASSES}\nKEY = '2retnuh'[::-1]\n{login}"
    chats = deploy(BILL.replace("Invoice(dueOn=DAY)", "Login()"), classes)
    run = chats["ann"].ask.start("bill refund")
    request = next(emitted(run, "approval"))
    assert b"hunter2" not in stored_bytes(island)
    approve(run, request)
    assert run.result(SOON_S) == ("dict", date(2027, 3, 1))


def test_a_value_that_cannot_be_pickled_has_its_json_form(deploy, provider):
    locked = CLASSES + "    def __getstate__(self): return threading.Lock()"
    assert deploy(BILL, locked)["ann"].ask("bill") == ("dict", date(2027, 3, 1))
    assert read_by(provider) == {"dueOn": "2027-03-01"}


def test_a_set_may_come_back_in_another_order(deploy):
    assert list(pickle.loads(pickle.dumps(pair := {7} | {15}))) != list(pair)
    code = BILL.replace("Invoice(dueOn=DAY)", "{7} | {15}")
    assert deploy(code, CLASSES)["ann"].ask("bill") == ("set", date(2027, 3, 1))


@pytest.mark.parametrize(
    ("value", "pickles"), [("'see'", 0), ("PICTURE", 1), ("(DAY, PICTURE)", 1)]
)
def test_a_file_is_stored_once_and_plain_values_need_no_pickle(island, project, value, pickles):
    code = f"""
        PICTURE = BinaryContent(b"pixel" * 3, media_type="image/png")
        def show(): return {value}
        agent = Agent("test", tools=[show], capabilities=[PaxosDurability(stream=False)])

        async def answer(prompt):
            await agent.run(prompt)
            await context().receive("go")
    """
    chats = island.actors("chats", release(project, code, CLASSES).Chat, source=True, hosts=1)
    chats["ann"].ask.start("hello")
    island.advance(0)
    stored = stored_bytes(island)
    assert b"pixelpixelpixel" not in stored
    assert stored.count(b"originals") == pickles


def test_a_class_of_a_pickled_deployment_has_its_json_form(island, monkeypatch):
    """As in release 0.14, whose runs continue if new code is missing that class."""
    code = """
        def bill(): return Invoice(dueOn=DAY)

        async def answer(prompt):
            own = Agent("openai-chat:gpt-4o", tools=[bill], capabilities=[PaxosDurability()])
            invoice = (await own.run(prompt)).all_messages()[2].parts[0].content
            await context().receive("go")
            return invoice
    """
    script = ModuleType("script")
    monkeypatch.setitem(sys.modules, "script", script)
    exec(source(dedent(code), CLASSES), vars(script))
    run = island.actors("chats", script.Chat, source=False, hosts=1)["ann"].ask.start("bill")
    island.advance(0)
    island.kill_hosts()
    run.signal("go")
    assert run.result(SOON_S) == {"dueOn": "2027-03-01"}


@pytest.mark.parametrize(
    ("folder", "read", "kinds"),
    [
        ("agent-values-1", {"due_on": "2027-03-01"}, ["dict", "str"]),
        ("agent-values-2", {"dueOn": "2027-03-01"}, ["Invoice", "date"]),
    ],
)
def test_released_records_replay_as_they_were_made(island, project, folder, read, kinds):
    file = conversations.HERE / folder / "billing.pickle"
    project.write({"billing.py": conversations.BILLING.read_text()})
    run = adopt(island, "chats", pickle.loads(file.read_bytes())).run("a", "first")
    run.signal("go")
    assert run.result(SOON_S) == {"bill": [read, *kinds], "detached_bill": [read, *kinds]}
