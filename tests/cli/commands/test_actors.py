"""The commands for durable actors and dead messages. They run on an island in this process."""

import json
from datetime import datetime, timedelta
from threading import Event
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import pytest

import paxos_ray
from paxos_ray import testing
from tests.cli.carts import Diary, Job
from tests.support.soon import SOON_S, until

ID = UUID(int=7)


@paxos_ray.replicated
class Till:
    def ring(self, amount: int) -> None:
        raise ValueError("closed\nfor today")

    def now(self) -> datetime:
        return paxos_ray.context().now


@pytest.fixture
def run(shop: testing.LocalIsland, program: Any) -> Any:
    return lambda command, *words: program("actors", command, "shop", "carts", *words)


def test_groups_are_listed_with_or_without_ls(
    shop: Any, program: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = SimpleNamespace(actors=(shop.actors("carts").status(),))
    monkeypatch.setattr(shop, "status", lambda **_: status, raising=False)
    assert "Cart" in program("actors", "shop").out
    for words in (("ls", "shop", "--json"), ("shop", "--json"), ("--json", "shop")):
        (group,) = json.loads(program("actors", *words).out)["actors"]
        assert (group["name"], [host["slots"] for host in group["hosts"]]) == ("carts", [64, 64])
    ran = program("actors", "inspct", "shop", "carts", "ann")
    assert (ran.code, "No such command 'inspct'" in ran.err) == (2, True)


def test_a_key_is_a_string_unless_its_type_is_given(run: Any) -> None:
    assert run("call", "-5", "key", "--key-type", "integer").out == "-5\n"
    ran = run("call", "-5", "key", "--exact")
    assert (ran.out, "pass --key-type integer" in ran.err) == ("'-5'\n", True)
    assert run("call", ID, "key", "--key-type", "uuid").out == f"{ID!r}\n"
    assert [run("call", "x", "key", "--key-type", kind).code for kind in ("integer", "uuid")] == [
        2,
        2,
    ]
    run("call", "ann", "key")
    assert run("keys").out == f"-5\tinteger\n-5\nann\n{ID}\tuuid\n"
    assert run("keys", "a").out == "ann\n"
    page = run("keys", "--after", "-5", "--key-type", "integer", "--count", "1", "--json").out
    assert json.loads(page) == {"key": "-5", "key_type": "text"}


def test_an_actor_is_called_inspected_and_deleted(run: Any) -> None:
    assert run("call", "ann", "add", "5").out == "Line(article='5', count=1)\n"
    assert run("send", "ann", "add", "sail", "2", "--exact", "--delay", "60")[:2] == (0, "")
    _, state, delayed, idle = run("inspect", "ann").out.splitlines()
    assert state == "  lines = [Line(article='5', count=1)]"
    assert delayed.startswith("  timer: add at ") and idle.startswith("  timer 'idle': expire at ")
    printed = json.loads(run("inspect", "ann", "--json").out)
    assert printed["attributes"]["lines"]["value"] == "[Line(article='5', count=1)]"
    assert [run("delete", "ann").out for _ in range(2)] == ["1\n", "0\n"]
    assert json.loads(run("scale", 3, "--json").out)["wanted_hosts"] == 3


def test_an_actor_is_erased_with_its_delayed_messages(run: Any) -> None:
    run("send", "ann", "add", "sail", "--delay", "60")
    assert [run("erase", "ann").out for _ in range(2)] == ["1\n", "0\n"]
    assert run("inspect", "ann").code == 4
    run("call", "ann", "add", "rope")
    assert json.loads(run("erase", "ann", "--json").out)["erased"] == 1


def test_errors_say_what_is_wrong(run: Any, program: Any) -> None:
    for ran, says in (
        (run("inspect", "bob"), "'carts' has no actor with the key 'bob'"),
        (run("call", "ann", "add", "rope", "2"), "pass --exact"),
        (run("send", "ann", "empty"), "Cart has no public method 'empty', but add"),
        (run("call", "ann", "_client"), "not a public method"),
        (run("call", "", "add"), "an actor's key must be"),
        (run("scale", 500), "at most 128"),
        (program("actors", "keys", "shop", "cart"), "named 'cart'; available: 'carts'"),
        (program("call", "shop", "carts", "add"), "`paxos-ray actors call shop carts KEY add`"),
        (program("map", "watch", "shop", "carts", "--timeout", 1), "actors"),
    ):
        assert (ran.code, says in ran.err) == (4, True), ran.err


def test_the_timeout_holds_for_reads(run: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    answered = Event()
    monkeypatch.setattr(paxos_ray.Actors, "keys", lambda *_, **__: answered.wait() and [])
    ran = run("keys", "--timeout", 0.1)
    answered.set()
    assert (ran.code, "within 0.1 s" in ran.err) == (5, True)


def test_huge_numbers_are_no_internal_errors(run: Any) -> None:
    for words, code in (
        (("call", "ann", "key", "--timeout", "inf"), 0),
        (("keys", "--count", 10**30), 0),
        (("send", "ann", "key", "--delay", "inf"), 2),
        (("inspect", "9" * 5_000, "--key-type", "integer"), 2),
        (("inspect", "9" * 5_000), 4),
    ):
        assert run(*words).code == code, words


def test_dead_messages_of_actors(shop: Any, run: Any, program: Any) -> None:
    def messages(command: str, *words: object) -> str:
        return str(program("messages", command, "shop", *words, "--actors", "carts").out)

    run("send", "ann", "add", "rope", "2")
    run("call", "ann", "key")  # after the message
    assert messages("dead").startswith("1\t1\tcarts['ann'].add('rope', '2')\tTypeError")
    assert [messages("revive", 9), messages("revive", 1)] == ["0\n", "1\n"]
    with pytest.warns(testing.UnheardError):
        shop.advance(1)
    printed = json.loads(messages("dead", "--json"))
    assert (printed["id"], printed["key"], printed["args"][0]) == (2, "ann", {"value": "rope"})
    now = shop.deploy("till", Till).now()
    assert timedelta(0) <= now - datetime.fromisoformat(printed["died"]) < timedelta(seconds=2)
    assert [messages("drop"), messages("dead")] == ["1\n", ""]


def test_dead_messages_of_objects(shop: Any, program: Any) -> None:
    assert "pass --actors" in program("messages", "dead", "shop").err
    till = shop.deploy("till", Till)
    sent = till.now()
    till.ring.send(amount=3)
    for _ in range(20):
        shop.advance(timedelta(minutes=1))
    line = program("messages", "dead", "shop").out
    line, _, died = line.rpartition("\t")
    assert line == "1\t20\ttill.ring(amount=3)\tValueError: closed\\nfor today"
    assert 10 < (datetime.fromisoformat(died.strip()) - sent) / timedelta(minutes=1) < 11
    assert json.loads(program("messages", "drop", "shop", "--json").out)["dropped"] == 1


@pytest.mark.parametrize("command", ["revive", "drop"])
def test_an_unknown_id_is_rejected(shop: Any, program: Any, command: str) -> None:
    for group in ((), ("--actors", "carts")):
        ran = program("messages", command, "shop", 9, *group)
        assert (ran.code, "has the ID 9" in ran.err) == (4, True)
        assert program("messages", command, "shop", *group).code == 0


def test_turns_are_shown_and_stopped(shop: Any, program: Any) -> None:
    def run(command: str, *words: object) -> Any:
        key = () if command == "activity" else (ID, "--key-type", "uuid")
        return program("actors", command, "shop", "jobs", *key, *words)

    job = shop.actors("jobs", Job, hosts=1)[ID]
    calls = [job.hang.remote() for _ in range(3)]
    until(lambda: "in hang, 2 waiting" in run("inspect").out)
    assert until(lambda: json.loads(run("inspect", "--json").out)["running"])["key"] == str(ID)
    until(lambda: "hang" in run("activity").out)
    assert [run("cancel").out, run("delete", "--force").code] == ["1\n", 0]
    for call in calls:
        with pytest.raises(paxos_ray.TurnCancelled):
            call.result(SOON_S)
    assert run("cancel").out == "0\n"

    job.fail.send()
    shown = until(lambda: "next attempt: " in (out := run("inspect").out) and out)
    assert "last error: ValueError: no stock" in shown
    (host,) = json.loads(run("activity", "--json").out)["hosts"].values()
    assert host["methods"]["fail"]["errors"] and "fail" in run("activity").out
    (message,) = json.loads(run("inspect", "--json").out)["messages"]
    assert [run("drop", id).code for id in (message["id"], message["id"], "x")] == [0, 4, 4]


def test_the_items_of_a_collection_are_listed(shop: Any, program: Any) -> None:
    shop.actors("diaries", Diary)["ann"].open()
    words = "shop", "diaries", "ann"
    assert "days = <DurableList of 300 items" in program("actors", "inspect", *words).out
    lines = program("actors", "items", *words, "days", "--json").out.splitlines()
    assert [json.loads(line)["key"] for line in lines] == list(range(300))
    ran = program("actors", "items", *words, "days", "--reverse", "--after", "7", "--count", "1")
    assert ran.out == "6\tLine(article='rope', count=6)\n"
    assert "Available: days" in program("actors", "items", *words, "weeks").err


class Index:
    def __init__(self) -> None:
        self.pages = paxos_ray.DurableDict({-17: 1, "-17": 2, "rope": 3})

    def open(self) -> None:
        pass


def test_item_keys_of_different_types_are_listed_differently(shop: Any, program: Any) -> None:
    shop.actors("indexes", Index)["ann"].open()
    ran = program("actors", "items", "shop", "indexes", "ann", "pages")
    assert ran.out == "-17\t1\n'-17'\t2\nrope\t3\n"
