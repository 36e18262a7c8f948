"""An object that this directory knows nothing about gets its scripts and its cells."""

import pytest

from paxos_ray.machines.replica.kinds import KINDS
from tests.handles.example_object import Whiteboard, WhiteboardMachine
from tests.modes import scripts
from tests.modes.batches import run_batch
from tests.modes.events import EVENTS
from tests.modes.places import PLACES, TEST_ISLAND
from tests.modes.table import applicable_cells, cells_of
from tests.modes.uses import usages_of


@pytest.fixture(autouse=True)
def known_machine(monkeypatch):
    monkeypatch.setitem(KINDS, WhiteboardMachine.kind, WhiteboardMachine)


def test_each_change_has_a_script_with_its_prerequisite():
    by_method = {script.method.name: script for script in scripts.scripts_of(Whiteboard)}
    assert list(by_method) == ["write", "wipe", "borrow", "put_back"]
    assert by_method["put_back"].setup[-1].method == "borrow"


def test_its_write_meets_every_place_and_event():
    (usage,) = usages_of(Whiteboard)
    assert {cell.place for cell in cells_of(usage)} == set(PLACES)
    assert {cell.event for cell in cells_of(usage)} == set(EVENTS)


def test_its_cells_pass_on_a_test_island():
    """Other processes would not know the machine."""
    cells = [cell for cell in applicable_cells(usages_of(Whiteboard)) if cell.place is TEST_ISLAND]
    assert [run_batch([cell], sites=None)[cell] for cell in cells] == [None] * 4
