"""The parent and the children of a run, in commands and on the live page."""

import json
from typing import Any

import pytest

from paxos_ray.cli.commands import run_output
from paxos_ray.cli.ui import runs
from tests.cli.ui.endpoints import Page
from tests.durable.families import Node


@pytest.fixture
def root(shop: Any) -> Any:
    parents, children = (shop.actors(name, Node, hosts=1) for name in ("parents", "children"))
    run = parents["a"].bear_many.options(run_id="r").start(children, 3)
    shop.advance(0)
    return run


def test_commands_name_and_cancel_a_family(
    shop: Any, root: Any, program: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(run_output, "_SHOWN_CHILDREN", 1)
    first = root.children()[0]
    names = "shop", "parents", "a", "r"
    assert program("runs", "show", *names).out.splitlines()[-2:] == [
        f"child: run {first.id!r} of children[0].wait, waiting",
        "more children: 2 (see --all)",
    ]
    shown = program("runs", "show", "shop", "children", 0, first.id, "--key-type", "integer")
    assert shown.out.endswith("parent: run 'r' of parents['a'].bear_many, waiting\n")
    assert program("runs", "cancel", *names, "--children")[:2] == (0, "1\n")
    shop.advance(0)
    fields = json.loads(program("runs", "show", *names, "--json").out)
    children = [(each["group"], each["key"], each["state"]) for each in fields["children"]]
    assert children == [("children", key, "cancelled") for key in range(3)]
    assert fields["parent"] is None


def test_the_page_links_a_family(shop: Any, root: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(runs, "PAGE_ROWS", 2)
    page = Page(shop)
    sheet = page.sheet("parents", key="text:a", run="r")
    assert "Parent" not in sheet
    assert sheet["Children"]["note"].startswith("Showing 2 of 3.")
    link = sheet["Children"]["rows"][1][0]["link"]
    child = page.sheet(link.pop("object"), **link)
    assert "Children" not in child
    assert child["Parent"]["rows"][0][0]["link"] == {
        "object": "parents",
        "key": "text:a",
        "run": "r",
    }
