"""Label selectors. `test_ray_itself.py` compares them with Ray's."""

import numpy
import pytest
import typer

from paxos_ray import InvalidArgument
from paxos_ray.cli.commands.launch_options import parse_selector
from paxos_ray.wire.labels import checked_selector, selects


@pytest.mark.parametrize(
    ("condition", "accepted"),
    [
        ("a", ["a"]),
        ("!a", ["b", "c", None]),
        ("in(a,b)", ["a", "b"]),
        ("in(a, b)", ["a", "b"]),
        ("!in(a,b)", ["c", None]),
    ],
)
def test_a_condition_accepts_these_values(condition, accepted) -> None:
    selector = checked_selector({"example.com/pool": numpy.str_(condition)})
    nodes = {value: {"example.com/pool": value} for value in "abc"} | {None: {}}
    assert [value for value, labels in nodes.items() if selects(selector, labels)] == accepted


@pytest.mark.parametrize(
    "selector",
    [
        "pool=a",
        ["a"],
        {"": "a"},
        {1: "a"},
        {"a b": "a"},
        {"a": 1},
        {"a": ["b"]},
        {"a": "in(b"},
        {"ray.io/node-id": "abc"},
    ],
)
def test_a_malformed_selector_is_rejected(selector) -> None:
    with pytest.raises(InvalidArgument, match="label_selector"):
        checked_selector(selector)


def test_the_option_takes_pairs_and_json() -> None:
    texts = ["pool = in(a,b)", '{"zone": "!c"}']
    assert parse_selector(texts) == {"pool": "in(a,b)", "zone": "!c"}
    assert parse_selector(["pool!=a", "zone==b"]) == {"pool": "!a", "zone": "b"}
    assert parse_selector(["{}"]) == {}
    assert parse_selector(None) is None


@pytest.mark.parametrize("texts", [["pool"], ["[1]"], ["pool=a", "pool=b"]])
def test_a_malformed_option_is_rejected(texts) -> None:
    with pytest.raises(typer.BadParameter):
        parse_selector(texts)
