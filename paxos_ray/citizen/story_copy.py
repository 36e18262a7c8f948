"""A citizen's copy of the island's story. It outlives the coordinator, which records the events."""

from __future__ import annotations

import threading
from pathlib import Path

from paxos_ray.storage.story_file import StoryFile
from paxos_ray.wire.story import Mark, Rows, Story, from_rows, to_rows


class StoryCopy:
    """Keeps the events, on a stored island also beside `citizen_file`. It never takes the citizen's
    lock, and reads the file only when it is first asked, so it cannot delay a write or a start."""

    def __init__(self, citizen_file: Path | None) -> None:
        self.story = Story()
        self._file = None if citizen_file is None else StoryFile(citizen_file)
        self._has_read = False
        self._lock = threading.Lock()

    def exchange(self, rows: Rows, since: Mark | None) -> tuple[Rows, Mark]:
        """Add the caller's events. Returns those that had arrived after the mark `since`, none if
        that is None, and the mark for the next call."""
        story, file = self.story, self._file
        with self._lock:
            if file is not None and not self._has_read:
                self._has_read = True
                story.merge(file.read())
            news = () if since is None else to_rows(story.since(since))
            added = story.merge(from_rows(rows))
            if file is not None and added:
                file.add(added, story.events)
            return news, story.mark
