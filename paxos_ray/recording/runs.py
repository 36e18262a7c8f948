"""Tells the runs in a directory of records apart: the seeds of a swarm, or several islands."""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from paxos_ray.recording.files import Torn, read


def runs(files: Sequence[Path]) -> dict[str, list[Path]]:
    """The records of each run, by a name: their directory, and the cluster id if that is needed.
    Raises `RecordError` and `OSError`.

    A run is the records with one cluster id, in any directories: they may come from several nodes.
    Simulated islands all have the same cluster id, so there each directory is a run."""
    starts = {path: _start(path) for path in files}
    foundings = Counter(republic for republic, founds in starts.values() if founds)
    neighbours = {path.parent: republic for path, (republic, _) in starts.items() if republic}
    groups: dict[tuple[str, Path | None], list[Path]] = defaultdict(list)
    for path, (known, _) in starts.items():
        republic = known or neighbours.get(path.parent, "")
        groups[republic, path.parent if foundings[republic] > 1 else None].append(path)
    places = {key: os.path.commonpath([p.parent for p in paths]) for key, paths in groups.items()}
    uses = Counter(places.values())
    return {
        f"{place} ({key[0][:8]})" if uses[place] > 1 else place or ".": groups[key]
        for key, place in places.items()
    }


def _start(path: Path) -> tuple[str, bool]:
    """The cluster id of a record, and whether its citizen founded the island. The id is empty if
    the record ends before it."""
    with closing(read(path)) as lines, suppress(Torn):
        for _, _, fields in lines:
            if "raises" in fields:
                continue
            match fields:
                case {"call": "resume", "kept": {"kept": [republic, *_]}}:
                    return str(republic), False
                case {"call": "bootstrap" | "refound" | "join" as call, "republic": republic}:
                    return str(republic), call != "join"
    return "", False
