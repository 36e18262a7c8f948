"""The table covers what it claims to, and follows the declarations."""

import subprocess
import sys
from collections import defaultdict

import pytest

from paxos_ray import handles
from paxos_ray.handles.standard import ChangeMethod, StandardObject
from paxos_ray.machines.replica.kinds import STANDARD
from tests.modes import scripts
from tests.modes.declarations import handle_classes, kind_of, methods_of
from tests.modes.events import DELAYS
from tests.modes.faults import KNOWN_FAULTS, fault_of, required_cells
from tests.modes.islands import ROOT
from tests.modes.table import (
    EXCLUSIONS,
    applicable_cells,
    covering_cells,
    every_cell,
    exclusion_of,
    late_table,
    pairs_in,
    table,
)
from tests.modes.uses import all_usages, timed_usages, usages_of

EXCLUDED_PAIRS = {
    *(("test_island", event) for event in ("fork", "exit", "kill", "restart")),
    ("embedding_program", "frozen"),
}


def test_every_pair_is_covered_or_has_a_reason():
    covered = {pair for cell in table() for pair in pairs_in(cell)}
    reasons = defaultdict(set)
    for cell in every_cell(all_usages()):
        for pair in pairs_in(cell) - covered:
            reasons[pair].add(exclusion_of(cell))
    assert set(reasons) == EXCLUDED_PAIRS
    assert all(None not in each for each in reasons.values())


def test_every_event_happens_in_each_place_and_style():
    wanted = {cell.values[1:] for cell in applicable_cells(all_usages())}
    assert {cell.values[1:] for cell in table()} == wanted


def test_every_object_has_cells():
    kinds = {"counter", "actor", "workflow", *(machine.kind for machine in STANDARD)}
    assert {cell.usage.subject for cell in table()} == kinds


def test_only_applicable_cells_run_and_every_reason_is_used():
    cells = [*table(), *late_table(), *required_cells()]
    assert {exclusion_of(cell) for cell in cells} == {None}
    candidates = every_cell(all_usages()) + every_cell(timed_usages(), DELAYS)
    assert {exclusion_of(cell) for cell in candidates} == {None, *EXCLUSIONS}
    assert {fault_of(cell) for cell in required_cells()} >= set(KNOWN_FAULTS)


def test_a_new_object_replaces_few_cells():
    before = covering_cells([usage for usage in all_usages() if usage.subject != "list"])
    assert len(set(before) - set(table())) <= 8


@pytest.mark.slow
def test_every_process_chooses_the_same_cells():
    code = "from tests.modes.table import table; print(*table())"
    output = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True)
    assert output.split() == [str(cell) for cell in table()]


@pytest.mark.parametrize("handle_class", handle_classes(), ids=kind_of)
def test_every_exposed_method_succeeds_in_a_script(handle_class):
    succeeded = {
        call.method
        for script in scripts.scripts_of(handle_class)
        for call, result in zip(script.calls, script.expected, strict=True)
        if not isinstance(result, scripts.Raised)
    }
    assert succeeded == {method.name for method in methods_of(handle_class)}


def test_a_new_method_gets_a_script():
    class WithPush(handles.List):
        push = ChangeMethod(handles.List.machine.append)

    script = scripts.scripts_of(WithPush)[-1]
    assert [call.method for call in script.trials] == ["push", "push"]
    assert script.expected[len(script.setup) :][:2] == [3, 4]


def test_a_new_wait_says_what_to_add():
    class WithWait(handles.List):
        def take(self): ...

        async def take_async(self): ...

    with pytest.raises(AssertionError, match=r"Use for list's \['take'\], and add it to _WAITS"):
        usages_of(WithWait)


def test_an_object_without_a_write_or_a_wait_says_what_to_add():
    class Gate(StandardObject):
        machine = handles.Barrier.machine
        hold = ChangeMethod(machine.hold)

    with pytest.raises(AssertionError, match="neither a wait nor a write: give it a Use"):
        usages_of(Gate)
