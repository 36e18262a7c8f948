"""Sets and maps compare stored forms, which are outdated once their type has a new field."""

import asyncio

import pytest
from pydantic import BaseModel

from tests.support.soon import until

pytestmark = pytest.mark.slow


class OldTag(BaseModel):
    name: str


class Tag(OldTag):
    color: str = "red"


@pytest.fixture
def name(request):
    return request.node.name


@pytest.mark.parametrize("method", ["contains", "add", "remove", "add_many", "remove_many"])
def test_a_set_warns_once_with_advice_that_works(paxos_island, caplog, name, method):
    paxos_island.set(name, of=OldTag).add(OldTag(name="a"))
    assert not caplog.messages
    tags = paxos_island.set(name, of=Tag)
    tag = Tag(name="a")
    for _ in range(2):
        getattr(tags, method)([tag] if method.endswith("many") else tag)
    (warning,) = caplog.messages
    tags.add(Tag(name="b"))
    for _ in range(2):
        exec(warning.partition("\n")[2], {"island": paxos_island, "Tag": Tag})
    assert tags.contains(tag)
    assert sorted(member.name for member in tags.members()) == ["a", "b"]


@pytest.mark.parametrize(
    "swap",
    [
        lambda tags, tag: tags.compare_and_set("k", tag, tag),
        lambda tags, tag: tags.transaction([("k", "value", "==", tag)], [])[0],
        lambda tags, tag: not tags.transaction([("k", "value", "!=", tag)], [])[0],
        lambda tags, tag: tags.transaction([], [("compare_and_set", "k", tag, tag)])[1][0],
    ],
)
def test_a_map_warns_with_advice_that_works(paxos_island, caplog, name, swap):
    paxos_island.map(name, of=OldTag).put("k", OldTag(name="a"))
    tags = paxos_island.map(name, of=Tag)
    assert not swap(tags, tags.get("k"))
    (warning,) = caplog.messages
    exec(warning.partition("\n")[2], {"island": paxos_island, "Tag": Tag})
    assert swap(tags, tags.get("k"))


def test_an_ordinary_conflict_does_not_warn(paxos_island, caplog, name):
    tags = paxos_island.map(name, of=Tag)
    tags.put("k", Tag(name="a"))
    assert not tags.compare_and_set("k", Tag(name="b"), Tag(name="c"))
    assert not caplog.messages


def test_an_async_caller_is_warned(paxos_island, caplog, name):
    async def contains():
        return await paxos_island.set(name, of=Tag).contains.remote(Tag(name="a"))

    paxos_island.set(name, of=OldTag).add(OldTag(name="a"))
    assert not asyncio.run(contains())
    until(lambda: "earlier version of Tag" in caplog.text)
