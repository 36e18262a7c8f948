"""The pickles that Python 3.11 has written for an application from source open under any Python."""

import builtins
import sys
from importlib import import_module

import pytest

from paxos_ray.durable.code.text_packing import TextPacker
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.machines.user_code.by_value import Catalogue, pack, unpack
from paxos_ray.machines.user_code.text_loading import TextMigration, load_migration
from tests.released.source_pickles import FOLDER


@pytest.fixture
def boutique(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    yield import_module("boutique")
    del sys.modules["boutique"]


def test_a_migration_runs_and_keeps_its_digests(boutique):
    packed = (FOLDER / "migration").read_bytes()
    packer = TextPacker(["boutique"])
    assert packer.digest(boutique.add_labels) == (FOLDER / "digest").read_text()
    assert packer.own_digest(boutique.add_labels) == TextMigration.parse(packed).own_digest
    del boutique.RATE, boutique.label
    notes = []
    load_migration(packed, unpack, builtins)(notes)
    item = boutique.Item(boutique.Size.SMALL)
    assert notes == [("   10/kg", item), ("   20/kg", item)]


def test_values_open_and_can_be_stored_again(boutique):
    values = unpack((FOLDER / "values").read_bytes())
    again = unpack(pack(values, Catalogue({}, Application(["boutique"]))))
    for item, label, counts, step, local in (values, again):
        assert (item, label) == (boutique.Item(boutique.Size.SMALL), boutique.label)
        assert (counts["a"], step(), local.total()) == (10, 3, 13)


def test_a_generic_model_and_an_unknown_error_keep_their_bases(boutique):
    del boutique.Expired
    page, error = unpack((FOLDER / "derived").read_bytes())
    assert type(page) is boutique.Page[boutique.Size]
    assert isinstance(error, boutique.Declined)


def test_an_instance_of_a_class_with_generated_methods_loads(boutique):
    generated = unpack((FOLDER / "generated").read_bytes())
    assert generated.number == 1
