"""The commands that read and change data. They run on an island in this process."""

import json
import sys
from collections.abc import Iterator
from typing import Any

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.output.render import only_results
from tests.machines.users import Inventory


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        monkeypatch.setattr(cluster, "running", lambda _: only_results(sys.stderr))
        monkeypatch.setattr(secret, "attach", lambda _: island)
        yield island


@pytest.mark.slow
def test_maps(shop: testing.LocalIsland, program: Any) -> None:
    assert program("map", "put", "shop", "stock", "rope", "5")[:2] == (0, "1\n")
    assert shop.map("stock").get("rope") == "5", "text stays text"
    program("map", "put", "shop", "stock", "röpe/long", '{"tuple": [1, "a"]}', "--exact")
    assert shop.map("stock").get("röpe/long") == (1, "a")
    assert program("map", "get", "shop", "stock", "rope").out == "5\n"
    printed = json.loads(program("map", "get", "shop", "stock", "röpe/long", "--json").out)
    assert (printed["version"], printed["exact"]) == (2, {"tuple": [1, "a"]})
    assert program("map", "ls", "shop", "stock").out == "rope\t5\nröpe/long\t(1, 'a')\n"
    assert program("map", "ls", "shop", "stock", "röpe", "--json").out.count("\n") == 1
    ran = program("map", "get", "shop", "stock", "sail")
    assert (ran.code, ran.err) == (4, "paxos-ray: map 'stock' of island 'shop' has no key 'sail'\n")
    ran = program("map", "put", "shop", "stock", "rope", "five", "--exact")
    assert (ran.code, "'five' is not a value" in ran.err) == (2, True)
    assert program("map", "delete", "shop", "stock", "r", "--prefix").out == "2\n"
    assert program("map", "delete", "shop", "stock", "r").out == "0\n"


@pytest.mark.slow
@pytest.mark.parametrize("value", ["-5", "-0.5", "-.5", "-5 °C"])
def test_a_value_can_start_with_a_minus(
    shop: testing.LocalIsland, program: Any, value: str
) -> None:
    program("map", "put", "shop", "prices", "tea", value)
    assert program("map", "get", "shop", "prices", "tea").out == f"{value}\n"
    program("queue", "put", "shop", "jobs", value)
    assert program("queue", "take", "shop", "jobs").out == f"{value}\n"


@pytest.mark.parametrize("typed", [("-x", "5"), ("-5", "5"), ("tea", "--exactly")])
def test_other_words_with_a_dash_must_be_options(program: Any, typed: tuple[str, str]) -> None:
    ran = program("map", "put", "shop", "prices", *typed)
    assert (ran.code, "No such option: -" in ran.err, "after `--`" in ran.err) == (2, True, True)


def test_all_pages_of_a_map_are_listed(
    shop: testing.LocalIsland, program: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_ray.machines.standard.map.PAGE_ENTRIES", 3)
    for number in range(8):
        shop.map("stock").put(str(number), number)
    listed = program("map", "ls", "shop", "stock").out
    assert listed == "".join(f"{number}\t{number}\n" for number in range(8))


def test_a_key_can_expire(shop: testing.LocalIsland, program: Any) -> None:
    program("map", "put", "shop", "stock", "rope", "5", "--ttl", "60")
    shop.advance(60_000)
    assert program("map", "get", "shop", "stock", "rope").code == 4


def test_changes_are_printed(
    shop: testing.LocalIsland, program: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    stock = shop.map("stock")
    watch = type(stock).watch

    def watching(self: Any, **options: Any) -> Any:
        begun = watch(self, **options)
        stock.put("rope", 5)
        stock.delete("rope")
        return begun

    monkeypatch.setattr(type(stock), "watch", watching)
    lines = program("map", "watch", "shop", "stock", "--count", "2").out.splitlines()
    assert [line.split("\t")[1:] for line in lines] == [["rope", "put", "5"], ["rope", "deleted"]]
    lines = program("map", "watch", "shop", "stock", "--count", "2", "--json").out.splitlines()
    assert [json.loads(line).get("value") for line in lines] == [5, None]


def test_queues(shop: testing.LocalIsland, program: Any) -> None:
    assert program("queue", "put", "shop", "jobs", "paint").out == "1\n"
    program("queue", "put", "shop", "jobs", "[1, 2]", "--exact", "--priority", "-1")
    assert program("queue", "size", "shop", "jobs").out == "2\n"
    printed = json.loads(program("queue", "take", "shop", "jobs", "--json").out)
    assert (printed["value"], printed["priority"], printed["attempts"]) == ([1, 2], -1, 1)
    assert program("queue", "take", "shop", "jobs").out == "paint\n"
    ran = program("queue", "take", "shop", "jobs", "--timeout", "0.1")
    assert (ran.code, ran.out) == (5, "")


def test_dead_items_of_a_queue(shop: testing.LocalIsland, program: Any) -> None:
    jobs = shop.queue("jobs")
    for value in ("paint", [1, 2], "sweep"):
        jobs.put(value)
        jobs.bury(jobs.take().delivery, "wet" if value == "paint" else None)
    assert (
        program("queue", "dead", "shop", "jobs").out
        == "1\t1\tpaint\twet\n2\t1\t[1, 2]\n3\t1\tsweep\n"
    )
    printed = [
        json.loads(line)
        for line in program("queue", "dead", "shop", "jobs", "--json").out.splitlines()
    ]
    assert [item["value"] for item in printed] == ["paint", [1, 2], "sweep"]
    assert [item["reason"] for item in printed] == ["wet", None, None]
    assert program("queue", "revive", "shop", "jobs", "1").out == "1\n"
    assert program("queue", "drop", "shop", "jobs").out == "2\n"
    assert (jobs.size(), jobs.dead()) == (1, [])


@paxos_ray.replicated
class Failing:
    """Raises errors to which the program otherwise gives a meaning of its own."""

    def echo(self, *values: Any) -> str:
        return repr(values)

    def add(self, number: int) -> int:
        return number + 1

    def read(self) -> None:
        raise FileNotFoundError(2, "no prices")

    def wait(self) -> None:
        raise paxos_ray.TimedOut("too late")


@pytest.mark.parametrize(
    ("typed", "message"),
    [
        (("add", "2"), "x.add raised TypeError: can only concatenate str"),
        (("add", "2"), "pass --exact"),
        (("add",), "missing"),
        (("read",), "x.read raised FileNotFoundError: [Errno 2] no prices"),
        (("wait",), "x.wait raised TimedOut: too late"),
    ],
)
def test_the_error_of_a_method_is_attributed_to_the_method(
    shop: testing.LocalIsland, program: Any, typed: tuple[str, ...], message: str
) -> None:
    shop.deploy("x", Failing)
    ran = program("call", "shop", "x", *typed)
    assert (ran.code, message in ran.err, "unexpected" in ran.err) == (4, True, False), ran.err


def test_the_traceback_of_a_method_can_be_shown(
    shop: testing.LocalIsland, program: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.deploy("x", Failing)
    assert "Traceback" not in program("call", "shop", "x", "read").err
    monkeypatch.setenv("PAXOS_RAY_TRACEBACK", "1")
    assert ", in read" in program("call", "shop", "x", "read").err


def test_words_among_exact_arguments_are_strings(shop: testing.LocalIsland, program: Any) -> None:
    shop.deploy("x", Failing)
    ran = program("call", "shop", "x", "echo", "long rope", "2", "true", '"3"', "--exact")
    assert ran.out == "('long rope', 2, True, '3')\n"
    for mistake in ("True", "None", "[1,", "1,5", "inf"):
        assert program("call", "shop", "x", "echo", mistake, "--exact").code == 2


def test_a_command_with_an_idempotency_key_can_be_repeated(
    shop: testing.LocalIsland, program: Any
) -> None:
    shop.counter("visits").increment(6)
    key = "--idempotency-key", "nightly"
    for _ in range(2):
        assert program("call", "shop", "visits", "increment", *key).out == "7\n"
        assert program("queue", "put", "shop", "jobs", "paint", *key).out == "1\n"
    assert program("queue", "put", "shop", "jobs", "sweep", *key).code == 4
    assert shop.queue("jobs").size() == 1


@pytest.mark.slow
def test_any_method_can_be_called(shop: testing.LocalIsland, program: Any) -> None:
    shop.deploy("inventory", Inventory).add("rope", 3)
    assert program("call", "shop", "inventory", "add", '"rope"', "2", "--exact").out == "5\n"
    shop.counter("visits").increment(6)
    assert program("call", "shop", "visits", "increment", "-2", "--exact").out == "4\n"
    printed = json.loads(program("call", "shop", "visits", "value", "--json").out)
    assert printed == {"island": "shop", "object": "visits", "method": "value", "value": 4}
    for wrong in (("nothing", "value"), ("visits", "nothing"), ("visits", "_client")):
        assert program("call", "shop", *wrong).code == 4
    listed = json.loads(program("objects", "shop", "--json").out)["objects"]
    assert listed == {"inventory": "Inventory", "visits": "counter"}
    assert "inventory" in program("objects", "shop").out
