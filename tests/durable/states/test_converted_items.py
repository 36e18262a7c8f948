"""Items whose class has changed share what is known about that class, and nothing else."""

import sys
from collections.abc import Callable, Iterator
from importlib import import_module, invalidate_caches
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from paxos_ray import MigrationFailed, QueryWrites
from paxos_ray.durable.states.actor_class import ActorClass
from paxos_ray.machines.user_code import changed_classes
from paxos_ray.testing import LocalIsland

ITEMS = 100
MODULE = "converted_notes"
SOURCE = """
from dataclasses import dataclass, field
from pydantic import BaseModel
from paxos_ray import DurableList, query

{head}
    n: int
    {added}

@dataclass(frozen=True)
class Word:
    text: str = field(compare={compare})

class Book:
    def __init__(self):
        self.items = DurableList()
    def add(self, expression):
        self.items.extend(eval(expression, {{"Note": Note, "Word": Word}}))
    def run(self, expression):
        return eval(expression)
    @query
    def read(self, expression):
        return eval(expression)
"""
DATACLASS = "@dataclass\nclass Note:"
NOTES = f"[Note(n=n) for n in range({ITEMS})]"
TAGS = "tags: list = field(default_factory=list)"

type Deploy = Callable[..., Any]


@pytest.fixture
def deploy(
    paxos_island: LocalIsland, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Deploy]:
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def deploy(added: str = "", head: str = DATACLASS, compare: bool = True) -> Any:
        text = SOURCE.format(head=head, added=added, compare=compare)
        (tmp_path / f"{MODULE}.py").write_text(text)
        sys.modules.pop(MODULE, None)
        invalidate_caches()
        return paxos_island.actors("books", import_module(MODULE).Book)[1]

    yield deploy
    sys.modules.pop(MODULE, None)


@pytest.mark.parametrize("head", [DATACLASS, "class Note(BaseModel):"])
def test_a_scan_does_not_try_each_item_without_conversion(deploy: Deploy, head: str) -> None:
    deploy(head=head).add(NOTES)
    book = deploy("text: str = 'new'", head)
    with patch.object(changed_classes, "unpack", wraps=changed_classes.unpack) as unpack:
        assert book.read("[note.text for note in self.items]") == ["new"] * ITEMS
    assert 0 < unpack.call_count < ITEMS / 4


def test_old_items_of_an_unchanged_class_share_loaders(deploy: Deploy) -> None:
    deploy().add(NOTES)
    book = deploy("def double(self): return 2 * self.n")
    with patch.object(ActorClass, "loader", autospec=True, side_effect=ActorClass.loader) as loader:
        assert book.read("[note.double() for note in self.items]")[-1] == 2 * (ITEMS - 1)
    assert 0 < loader.call_count < ITEMS / 4


def test_each_item_has_its_own_default_and_is_guarded(deploy: Deploy) -> None:
    deploy().add(NOTES)
    book = deploy(TAGS)
    change = "self.items.copy()[-1].tags.append(1)"
    with pytest.raises(QueryWrites):
        book.read(change)
    book.run(change)
    assert book.read("[note.tags for note in self.items]") == [[]] * (ITEMS - 1) + [[1]]


def test_a_later_item_that_cannot_be_converted_is_refused(deploy: Deploy) -> None:
    deploy().add("[Note(0), [Note(1), {Word('a'), Word('b')}], Note(2)]")
    book = deploy(TAGS, compare=False)
    with pytest.raises(MigrationFailed, match="would both become"):
        book.read("len(self.items.copy())")
    assert book.read("self.items[0].n, self.items[2].n") == (0, 2)


def test_an_item_that_only_mentions_a_changed_class_loads_as_it_does_alone(deploy: Deploy) -> None:
    deploy().add("[Note(0), ['Note', {Word('a'), Word('b')}]]")
    book = deploy(TAGS, compare=False)
    assert book.read("len(self.items[1][1])") == book.read("len(self.items.copy()[1][1])") == 1
