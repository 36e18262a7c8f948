"""No code checks for a feature level that every served island has.

These tests fail when `OLDEST_SERVED` is raised, and list the checks to delete. See "Moving the
window" in README.md."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.level import OLDEST_SERVED, Feature

PACKAGE = Path(paxos_ray.__file__).parent

STILL_NEEDED = {
    # A citizen replays a stored log, and serves it, before the island's level is raised.
    ("citizen/archiver.py", "ARCHIVE_PARTS"),
    ("citizen/pending_checkpoint.py", "STATE_FILE"),
    ("citizen/clock.py", "RECORDED_RESTARTS"),
    ("citizen/scrubber.py", "ERASURE"),
    ("citizen/scrubber.py", "SCRUB"),
    ("storage/backups/container.py", "FRAMED_BACKUPS"),
    # A replicated method that uses a handle must fail on replay as it did originally.
    ("durable/actors.py", "CREATED_ACTORS"),
    ("handles/methods.py", "DURABLE_ACTORS"),
    # A shutdown is a way to upgrade from any release.
    ("island/shutdown.py", "PAUSE_WRITES"),
}
"""The checks outside `machines` that can still meet a lower level, by file and feature."""


def obsolete_levels(source: str) -> Iterator[str]:
    """Yield the levels up to `OLDEST_SERVED` that code uses, as feature names or numbers."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name("Feature") | ast.Attribute(attr="Feature"), name):
                if getattr(Feature, name) <= OLDEST_SERVED:
                    yield name
            case ast.Compare(left, _, [right]) if is_level(left) or is_level(right):
                for side in left, right:
                    match side:
                        case ast.Constant(int(level)) if 0 < level <= OLDEST_SERVED:
                            yield str(level)


def is_level(node: ast.expr) -> bool:
    match node:
        case ast.Name("level") | ast.Attribute(attr="level"):
            return True
        case ast.Call(function):
            return is_level(function)
    return False


def test_only_code_that_meets_older_levels_checks_for_them() -> None:
    found = {
        (path.relative_to(PACKAGE).as_posix(), level)
        for path in PACKAGE.rglob("*.py")
        if not path.is_relative_to(PACKAGE / "machines")  # it replays logs of every level
        if "level" in (source := path.read_text("utf-8"))
        for level in obsolete_levels(source)
    }
    assert found - STILL_NEEDED == set(), "delete these checks, with their fallbacks and tests"
    assert STILL_NEEDED - found == set(), "remove these from STILL_NEEDED"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("if store.level >= Feature.RECEIPTS: ...", ["RECEIPTS"]),
        ("require(client, level.Feature.SOURCE)", ["SOURCE"]),
        (f"runner.level() < {OLDEST_SERVED}", [str(OLDEST_SERVED)]),
        ("17 <= client.level", ["17"]),
        (f"client.level < {OLDEST_SERVED + 1}", []),
        ("client.level < OLDEST_SERVED", []),
        ("attempts < 17", []),
    ],
)
def test_each_form_of_check_is_found(source: str, expected: list[str]) -> None:
    assert list(obsolete_levels(source)) == expected
