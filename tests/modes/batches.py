"""Runs the cells that have the same scenario together.

They share each freeze, restart and quota, and their callers start and time out concurrently. A cell
that fails leaves its batch, and the others continue.
"""

import time
from contextlib import ExitStack

from tests.modes.events import Act, kill_and_let_expire
from tests.modes.faults import fault_of
from tests.modes.scene import Scene

MAX_CELLS = 8
"""Each cell has at least one process."""

MAX_EXPIRING_CELLS = 16
"""These batches are larger, because each waits for a minute."""

PAUSE_S = 1.0
"""How long a stopped island stays down."""


def batches_of(cells):
    by_scenario = {}
    for cell in cells:
        by_scenario.setdefault(cell.scenario, []).append(cell)
    batches = []
    for scenario, alike in by_scenario.items():
        size = MAX_EXPIRING_CELLS if scenario is kill_and_let_expire else MAX_CELLS
        batches += [alike[start : start + size] for start in range(0, len(alike), size)]
    return batches


def run_batch(cells, sites):
    """Return each cell's exception, or None if it passed."""
    errors = dict.fromkeys(cells)
    with ExitStack() as cleanup:
        scenes = {cell: _open(cell, sites, cleanup) for cell in cells}
        for site in _sites_of(scenes.values()):
            cleanup.callback(site.repair)  # before the callers are closed
        running = {cell: cell.scenario(scene) for cell, scene in scenes.items()}
        while running:
            acts = set()
            for cell, scenario in list(running.items()):
                try:
                    acts.add(next(scenario))
                except StopIteration:
                    del running[cell]
                except Exception as error:  # noqa: BLE001 - the cell's test raises it
                    errors[cell] = error
                    del running[cell]
            assert len(acts) <= 1, "a scenario must yield the same acts for every cell"
            for act in acts - {Act.CATCH_UP}:
                _perform(act, _sites_of(scenes.values()))
    return errors


def _open(cell, sites, cleanup):
    site, caller = cell.place.open(sites, cell.style, cleanup)
    return Scene(cell.usage, cell.place, site, caller, has_fault=fault_of(cell) is not None)


def _sites_of(scenes):
    return list(dict.fromkeys(scene.site for scene in scenes))


def _perform(act, sites):
    for site in sites:
        getattr(site, act.value)()
    if act is Act.STOP:
        time.sleep(PAUSE_S)
