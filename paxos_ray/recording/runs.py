"""Group records into runs, one for each island."""

import os
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from paxos_ray.recording.files import Torn, read


def runs(files: Sequence[Path]) -> dict[str, list[Path]]:
    """Group record files by run.

    A run consists of all records with the same cluster ID. They can be in different directories,
    since they may come from several nodes. Simulated islands all share one cluster ID, so for them
    each directory is a run.

    Returns:
        Each run's files, keyed by their directory plus, if that is ambiguous, the cluster ID.

    Raises:
        RecordError: A file is not a valid record.
        OSError: A file cannot be read.
    """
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
    """Return a record's cluster ID and whether its citizen founded the island.

    The ID is empty if the record ends before it appears.
    """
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
