"""Sets and maps compare stored forms, which are outdated once their type has a new field."""

import asyncio
from contextlib import suppress
from datetime import date
from itertools import count
from uuid import UUID, uuid4

import pytest
from pydantic import BaseModel, Field, create_model

from paxos_ray import NoQuorum, Overloaded, TimedOut, UnreadableValue
from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import FlowControl
from paxos_ray.client.response import Response
from paxos_ray.handles import outdated_values
from paxos_ray.handles.standard import StandardCall
from tests.support.soon import until

pytestmark = pytest.mark.slow


class OldTag(BaseModel):
    name: str


class Tag(OldTag):
    color: str = "red"


A, B = Tag(name="a"), Tag(name="b")


@pytest.fixture
def name(request):
    return request.node.name


@pytest.fixture
def reads(monkeypatch):
    """The methods of the queries that clients make."""
    methods, real_read = [], Client.read

    def read(self, query, *args, **kwargs):
        methods.append(query[1])
        return real_read(self, query, *args, **kwargs)

    monkeypatch.setattr(Client, "read", read)
    return methods


def rewrite(island, refusal):
    exec(str(refusal.value).partition("\n")[2], {"island": island, "Tag": Tag})


async def remote(method, *args):
    return await method.remote(*args)


async def submit(method, *args):
    return await (await method.submit(*args))


@pytest.fixture(params=["blocking", "timeout", "remote", "submit"])
def call(request):
    return {
        "blocking": lambda method, *args: method(*args),
        "timeout": lambda method, *args: method(*args, timeout_s=60),
        "remote": lambda *args: asyncio.run(remote(*args)),
        "submit": lambda *args: asyncio.run(submit(*args)),
    }[request.param]


@pytest.mark.parametrize("method", ["contains", "add", "remove", "add_many", "remove_many"])
def test_a_set_refuses_with_advice_that_works(paxos_island, name, method, call):
    paxos_island.set(name, of=OldTag).add(OldTag(name="a"))
    tags = paxos_island.set(name, of=Tag)
    arguments = getattr(tags, method), [A] if method.endswith("many") else A
    for _ in range(2):
        with pytest.raises(UnreadableValue, match="another version of Tag") as refusal:
            call(*arguments)
    assert paxos_island.set(name).members() == [refusal.value.stored] == [{"name": "a"}]
    rewrite(paxos_island, refusal)
    assert bool(call(*arguments)) != method.startswith("add")
    assert tags.members() == ([] if method.startswith("remove") else [A])


class Tagger:
    def add(self, tags):
        return tags.add(A)

    def post(self, tags):
        tags.add.send(A)


def test_methods_and_messages_are_refused_and_keep_their_keys(paxos_island, name):
    paxos_island.set(name, of=OldTag).add(OldTag(name="b"))
    tags = paxos_island.set(name, of=Tag)
    tagger = paxos_island.actors("taggers", Tagger)[name]
    keyed = tags.add.options(idempotency_key="once")
    for attempt, argument in (tagger.add, tags), (tagger.post, tags), (keyed.send, A), (keyed, A):
        with pytest.raises(UnreadableValue) as refusal:
            attempt(argument)
    rewrite(paxos_island, refusal)
    assert keyed(A)
    assert not tagger.add(tags)
    tagger.post(tags)
    assert tags.members() == [B, A]


def test_a_running_program_notices_another_version(paxos_island, monkeypatch, name):
    monkeypatch.setattr(outdated_values, "_INTERVAL_S", 0)
    old = paxos_island.set(name, of=OldTag)
    assert not old.remove(OldTag(name="a"))
    paxos_island.set(name, of=Tag).add(A)

    def is_refused():
        try:
            return old.remove(OldTag(name="a"))
        except UnreadableValue:
            return True

    until(is_refused)
    assert paxos_island.set(name, of=Tag).members() == [A]


class Crash(Exception):
    pass


@pytest.mark.parametrize("crash_at", range(18))
def test_a_crash_during_the_advised_rewrite_loses_no_member(
    paxos_island, monkeypatch, name, crash_at
):
    plain, tags = paxos_island.set(name), paxos_island.set(name, of=Tag)
    current = [{"name": member, "color": "red"} for member in ("both", "new", "old")]
    plain.add_many([{"name": "old"}, {"name": "both"}, *current[:2]])
    with pytest.raises(UnreadableValue) as refusal:
        tags.add(A)
    calls = count()
    real_call = StandardCall.__call__

    def call_or_crash(*args, **kwargs):
        if next(calls) == crash_at:
            raise Crash
        return real_call(*args, **kwargs)

    with monkeypatch.context() as patch, suppress(Crash):
        patch.setattr(StandardCall, "__call__", call_or_crash)
        rewrite(paxos_island, refusal)
    assert {tag.name for tag in tags.members()} == {"old", "both", "new"}

    rewrite(paxos_island, refusal)
    assert plain.members() == current
    assert [other for other in paxos_island.objects() if other.startswith(name)] == [name]


@pytest.mark.parametrize(
    "swap",
    [
        lambda tags: (tags.compare_and_set, "k", A, B),
        lambda tags: (tags.transaction, [("k", "value", "==", A)], [("put", "k", B)]),
        lambda tags: (tags.transaction, [("k", "value", "!=", A)], [], [("put", "k", B)]),
        lambda tags: (tags.transaction, [], [("put", "j", A), ("compare_and_set", "k", A, B)]),
    ],
)
def test_a_map_refuses_with_advice_that_works(paxos_island, name, swap, call):
    paxos_island.map(name, of=OldTag).put("k", OldTag(name="a"))
    tags = paxos_island.map(name, of=Tag)
    with pytest.raises(UnreadableValue, match="another version of Tag") as refusal:
        call(*swap(tags))
    assert tags.revision() == 1
    rewrite(paxos_island, refusal)
    call(*swap(tags))
    assert tags.get("k") == B


def test_the_advised_rewrite_keeps_a_keys_expiry_and_owner(paxos_island, name):
    old = paxos_island.map(name, of=OldTag)
    old.put("trial", OldTag(name="a"), ttl_ms=3_600_000)
    old.put("worker", OldTag(name="b"), ephemeral=True)
    before = [old.entry(key)[3:] for key in ("trial", "worker")]
    tags = paxos_island.map(name, of=Tag)
    with pytest.raises(UnreadableValue) as refusal:
        tags.compare_and_set("trial", A, B)
    rewrite(paxos_island, refusal)
    assert [tags.entry(key)[3:] for key in ("trial", "worker")] == before
    assert tags.compare_and_set("trial", A, B) and tags.compare_and_set("worker", B, A)


def test_an_ordinary_conflict_is_not_refused(paxos_island, name, call):
    paxos_island.map(name, of=OldTag).put("k", OldTag(name="a"))
    tags = paxos_island.map(name, of=Tag)
    for key in "k", "missing":
        assert call(tags.compare_and_set, key, B, A) is False
        assert call(tags.transaction, [(key, "value", "==", B)], []) == (False, [])


def test_most_comparisons_read_nothing(paxos_island, name, reads):
    words, tags = paxos_island.set(name, of=str), paxos_island.set(f"{name} 2", of=Tag)
    stock = paxos_island.map(f"{name} 3", of=Tag)
    assert words.add("a") and not words.remove("b")
    assert stock.put("k", A) and stock.compare_and_set("k", A, B)
    assert not reads
    assert tags.add(A) and not tags.remove(B) and not tags.contains(B)
    assert reads == ["set.page", "set.contains"]


def test_a_change_is_not_sent_without_its_check(paxos_island, monkeypatch, name):
    tags = paxos_island.set(name, of=Tag)
    with monkeypatch.context() as patch:
        patch.setattr(Client, "read", lambda *_: Response())
        with pytest.raises(TimedOut, match="was not made"):
            tags.add(A, timeout_s=0.01)
    assert tags.size() == 0


def test_a_comparison_continues_after_an_outage(paxos_island, monkeypatch, name):
    write = Response()
    with monkeypatch.context() as patch:
        patch.setattr(Client, "write", lambda *_: write)
        response = paxos_island.map(name, of=Tag).compare_and_set.remote("k", A, B)
    woken = []
    response.when_done(lambda: woken.append(response.interruption))
    write.interrupt(NoQuorum("no majority"))
    assert woken == [write.interruption]
    write.set_result(False)
    assert response.result(60) is False


def test_a_running_program_checks_every_member_in_time(paxos_island, monkeypatch, name):
    monkeypatch.setattr(outdated_values, "_INTERVAL_S", 0)
    monkeypatch.setattr(outdated_values, "_PAGE_INTERVAL_S", 0)
    monkeypatch.setattr(outdated_values, "_PAGE_MEMBERS", 10)
    tags = paxos_island.set(name, of=Tag)
    tags.add_many([Tag(name=str(number)) for number in range(150)])
    for _ in range(40):  # past the end of the set
        assert not tags.remove(A)
    paxos_island.set(name).add({"name": "a"})

    def is_refused():
        try:
            return tags.remove(A)
        except UnreadableValue:
            return True

    until(is_refused)
    with pytest.raises(UnreadableValue) as refusal:
        tags.remove(A)
    rewrite(paxos_island, refusal)
    assert tags.remove(A)


def test_a_full_backlog_does_not_skip_the_check(paxos_island, monkeypatch, name):
    paxos_island.map(name, of=OldTag).put("k", OldTag(name="a"))
    write = Response()
    with monkeypatch.context() as patch:
        patch.setattr(Client, "write", lambda *_: write)
        response = paxos_island.map(name, of=Tag).compare_and_set.remote("k", A, B)
    with monkeypatch.context() as patch:
        patch.setattr(FlowControl, "enter", lambda *_: False)
        patch.setattr(FlowControl, "_admit", lambda _: None)
        write.set_result(False)
    with pytest.raises(UnreadableValue):
        response.result(60)


@pytest.mark.parametrize("method", ["add", "contains"])
def test_a_failed_check_gives_no_result(paxos_island, monkeypatch, name, method, call):
    paxos_island.set(name, of=OldTag).add(OldTag(name="a"))
    real = Client._queue_query

    def queue_query(self, query, response, consistency):
        if query[1] != "set.page":
            return real(self, query, response, consistency)
        self.flow_control.leave(response.weight, 1)
        return response.set_error(Overloaded("too busy"))

    monkeypatch.setattr(Client, "_queue_query", queue_query)
    with pytest.raises(Overloaded):
        call(getattr(paxos_island.set(name, of=Tag), method), A)
    assert paxos_island.set(name).size() == 1


def post_type(tag):
    return create_model("Post", number=int, tag=(tag | None, None))


@pytest.mark.parametrize("method", ["add", "contains"])
def test_a_set_is_read_until_it_shows_how_such_a_value_is_stored(
    paxos_island, monkeypatch, name, method, call, reads
):
    monkeypatch.setattr(outdated_values, "_PAGE_MEMBERS", 10)
    monkeypatch.setattr(outdated_values, "_PAGE_INTERVAL_S", 600)
    old_type, new_type = post_type(OldTag), post_type(Tag)
    members = [
        *(old_type(number=number) for number in range(35)),
        old_type(number=0, tag=OldTag(name="a")),
    ]
    paxos_island.set(name, of=old_type).add_many(members)
    posts = paxos_island.set(name, of=new_type)
    reads.clear()
    assert posts.add(new_type(number=99)) and not posts.add(new_type(number=34))
    assert reads == ["set.page"]
    with pytest.raises(UnreadableValue):
        call(getattr(posts, method), new_type(number=0, tag=A))


def test_a_new_field_with_a_random_default_is_noticed(paxos_island, name):
    unique = create_model("Unique", __base__=OldTag, id=(UUID, Field(default_factory=uuid4)))
    paxos_island.map(name, of=OldTag).put("k", OldTag(name="a"))
    tags = paxos_island.map(name, of=unique)
    with pytest.raises(UnreadableValue):
        tags.compare_and_set("k", tags.get("k"), unique(name="b"))


@pytest.mark.parametrize(("old", "new"), [("2026-01-01", date(2026, 1, 1)), (1, 1.0)])
def test_a_changed_scalar_type_is_noticed(paxos_island, name, old, new):
    paxos_island.set(name, of=type(old)).add(old)
    with pytest.raises(UnreadableValue):
        paxos_island.set(name, of=type(new)).add(new)
    paxos_island.map(f"{name} 2", of=type(old)).put("k", old)
    with pytest.raises(UnreadableValue):
        paxos_island.map(f"{name} 2", of=type(new)).compare_and_set("k", new, new)


def test_a_redefined_class_in_a_union_is_refused_with_advice_that_works(paxos_island, name):
    old_type, new_type = (
        create_model("Tag", __base__=base, __module__="__main__") for base in (OldTag, Tag)
    )
    assert paxos_island.set(name, of=old_type | None).add(old_type(name="a"))
    tags = paxos_island.set(name, of=new_type | None)
    with pytest.raises(UnreadableValue) as refusal:
        tags.add(new_type(name="a"))
    rewrite(paxos_island, refusal)
    assert not tags.add(new_type(name="a"))
