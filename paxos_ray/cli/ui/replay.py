"""The JSON endpoints of the page that shows recorded runs."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.ui.server import Endpoints
from paxos_ray.simulation import RecordError, diagram, records, replay


def replay_endpoints(places: Sequence[Path]) -> Endpoints:
    """The endpoints for runs whose records are in these directories. Raises `CommandError`."""
    runs = []
    for place in places:
        files = records(place)
        if not files:
            raise CommandError(f"there is no record in {place}", Exit.REFUSED)
        try:
            runs.append((str(place), files, diagram(files, place if place.is_dir() else None)))
        except RecordError as error:
            raise CommandError(str(error), Exit.REFUSED) from None

    def about() -> dict[str, Any]:
        return {"title": f"paxos_ray: {', '.join(map(str, places))}", "runs": len(runs)}

    def run(run: str) -> dict[str, Any]:
        name, _, drawing = runs[int(run)]
        return {"name": name, **drawing.jsonable()}

    def line(run: str, track: str, line: str) -> Any:
        with runs[int(run)][1][int(track)].open("rb") as file:
            return json.loads(next(islice(file, int(line) - 1, None), b"null"))

    @cache
    def check(run: str) -> list[dict[str, Any]]:
        _, files, drawing = runs[int(run)]
        results = []
        for path, track in zip(files, drawing.tracks, strict=True):
            difference = replay(path, up_to_torn=True).difference
            results.append({"file": track.file, "line": difference and difference.line})
        return results

    return {"about": about, "run": run, "line": line, "check": check}
