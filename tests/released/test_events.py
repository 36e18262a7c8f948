"""The events that citizens have stored are read in every format."""

from __future__ import annotations

from dataclasses import astuple
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import StorageError
from paxos_ray.island.launcher import _check_founder
from paxos_ray.storage.event_file import VERSION, EventFile
from paxos_ray.wire.events import from_rows, to_rows
from tests.released.evaluation import evaluate

HERE = Path(__file__).parent


def stored(version: int) -> EventFile:
    return EventFile(HERE / f"events-{version}" / "shop.citizen")


def test_the_stored_events_of_each_format_are_read() -> None:
    for version in range(1, VERSION + 1):
        file = stored(version)
        events = file.read()
        assert len(events) == file.path.read_bytes().count(b"\n"), "all lines after the header"
        assert {"restored", "elected", "shutdown"} <= {event.kind for event in events}
        assert any(event.pause_s for event in events)
        assert any(event.role == "leader" and event.address for event in events)
        assert all(event.nothing_lost for event in events if event.kind == "elected")


def test_events_keep_their_facts_when_an_earlier_release_drops_the_new_fields() -> None:
    events = stored(VERSION).read()
    assert from_rows(to_rows(events)) == tuple(events)
    passed_on = from_rows(tuple(row[:10] for row in to_rows(events)))
    facts = attrgetter("id", "role", "nothing_lost", "lacks_past")
    assert list(map(facts, passed_on)) == list(map(facts, events))


@pytest.mark.slow
def test_an_earlier_release_reads_new_messages_and_files() -> None:
    source = """
from dataclasses import astuple
from paxos_ray.storage.story_file import StoryFile
from paxos_ray.wire.story import from_rows
events = [*from_rows(argument[0]), *StoryFile(argument[1]).read()]
"""
    events = stored(VERSION).read()
    argument = to_rows(events), HERE / f"events-{VERSION}" / "shop.citizen"
    read = evaluate("0.7.0", source, "[*map(astuple, events)]", argument)
    assert read == 2 * [astuple(event)[:10] for event in events]


@pytest.mark.parametrize(
    ("founder_error", "line"),
    [
        ("StorageError: /a: full", "Other words."),
        (None, "founder could not be started: StorageError: /a: full; each citizen needs memory"),
    ],
    ids=["present", "0.7"],
)
def test_launch_raises_the_storage_error_of_the_founder(founder_error: Any, line: str) -> None:
    progress: Any = SimpleNamespace(government=None, founder_error=founder_error, underway=[line])
    with pytest.raises(StorageError, match=r"^/a: full$"):
        _check_founder(progress)
