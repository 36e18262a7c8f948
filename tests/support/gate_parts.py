"""Divides the tests into the parts that the steps of the gate run, with `--part NAME`.

The gate's default run leaves out some slow tests, and `.ci/run all` adds them. `part_of` gives each
test exactly one part, so that none can fall between the two. A new test belongs to the part of its
folder, and else to `slow`, which the default run has.
"""

from __future__ import annotations

from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]

PARTS = {
    # The tests with the mark of this name, in any folder: see `quick_suite`.
    "extended": [],
    "slow": [
        # These need Ray, unlike the other tests of their folders.
        "machines/pickling/test_http_credentials.py",
    ],
    # These run in the background, where they may get almost no processor time for minutes. So they
    # must have no time limits.
    "simulated": [
        "core",
        "machines",
        "mutants",
        "procession",
        "simulation",
        "storage/test_damage.py",
    ],
    # Alone, it takes seconds. Short of processor time, it takes minutes and slows all other tests.
    "alone": ["island/test_stored.py::test_a_very_large_write_succeeds"],
    # The upgrade and the partition of the default run.
    "live": [
        "cluster/test_healing.py::test_the_leader_is_cut_off_with_a_client",
        "released/test_pipelines.py::test_runs_go_on_through_a_live_upgrade",
    ],
    "libraries": [
        "embedding/test_reloaders.py::test_each_child_of_a_reloader_gets_the_island[django]",
        "embedding/test_reloaders.py::test_each_child_of_a_reloader_gets_the_island[watchfiles]",
        "libraries",
    ],
    "stores": ["stores"],
    "clusters": [
        "chaos",
        "cli/commands/test_chaos.py",
        "cluster",
        "released/test_backup.py",
        "released/test_change_to_source.py",
        "released/test_durable_upgrade.py",
        "released/test_erasure.py",
        "released/test_mixed.py",
        "released/test_orders.py",
        "released/test_pipelines.py::test_runs_go_on_through_a_live_upgrade[oldest]",
        "released/test_programs.py",
        "released/test_upgrade.py",
        "released/test_window.py",
        "test_examples.py",
    ],
}
"""The folders, files and single tests of each part, below `tests`."""

_PART_OF_ENTRY = {entry: part for part, entries in PARTS.items() for entry in entries}


def part_of(name: str) -> str:
    """The part of a file or a test, which is named as in `PARTS`. The narrowest entry decides."""
    entries = [entry for entry in _PART_OF_ENTRY if _contains(entry, name)]
    return _PART_OF_ENTRY[max(entries, key=len)] if entries else "slow"


def parts_in(file: str) -> set[str]:
    """The parts to which the tests of a file can belong."""
    named = {part for entry, part in _PART_OF_ENTRY.items() if _contains(file, entry)}
    return {part_of(file), *named, "extended"}


def _contains(outer: str, inner: str) -> bool:
    return inner == outer or inner.startswith((f"{outer}/", f"{outer}::", f"{outer}["))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the time of importing files that have no test of the chosen part."""
    if collection_path.match("test_*.py") and collection_path.is_relative_to(TESTS):
        if config.getoption("part") not in parts_in(_name_of(collection_path)):
            return True
    return None  # pytest's own rules decide


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    chosen, others = [], []
    for item in items:
        part = part_of(f"{_name_of(item.path)}::{item.name}")
        if item.get_closest_marker("extended"):
            part = "extended"
        (chosen if part == config.getoption("part") else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = chosen


def _name_of(file: Path) -> str:
    return file.relative_to(TESTS).as_posix()
