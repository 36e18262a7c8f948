"""The events that citizens have stored are read in every format."""

from __future__ import annotations

from pathlib import Path

from paxos_ray.storage.story_file import VERSION, StoryFile


def test_the_stored_events_of_each_format_are_read() -> None:
    for version in range(1, VERSION + 1):
        file = StoryFile(Path(__file__).parent / f"events-{version}" / "shop.citizen")
        events = file.read()
        assert len(events) == file.path.read_bytes().count(b"\n"), "all lines after the header"
        assert {"restored", "elected", "shutdown"} <= {event.kind for event in events}
        assert any(event.pause_s for event in events)
