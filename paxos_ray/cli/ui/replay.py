"""JSON endpoints for the page that shows recorded runs."""

import json
from collections.abc import Sequence
from dataclasses import asdict
from functools import cache
from itertools import islice
from pathlib import Path
from typing import Any

from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.ui.server import Endpoints
from paxos_ray.simulation import RecordError, diagram, incidents, records, replay, runs


def replay_endpoints(places: Sequence[Path]) -> Endpoints:
    """Return the endpoints that show these record directories side by side.

    A directory may contain several runs, but only the first is read up front. Raises
    `CommandError`.
    """
    runs_by_place: list[list[tuple[str, list[Path]]]] = []

    def files(place: str, run: str) -> list[Path]:
        return runs_by_place[int(place)][int(run)][1]

    def about() -> dict[str, Any]:
        return {"places": [[name for name, _ in found] for found in runs_by_place]}

    @cache
    def run(*, place: str, run: str) -> dict[str, Any]:
        drawing = diagram(files(place, run))
        return {**drawing.jsonable(), "incidents": [*map(asdict, incidents(drawing))]}

    def line(place: str, run: str, track: str, line: str) -> Any:
        with files(place, run)[int(track)].open("rb") as file:
            return json.loads(next(islice(file, int(line) - 1, None), b"null"))

    @cache
    def check(place: str, run: str) -> list[dict[str, Any]]:
        results = []
        for path in files(place, run):
            difference = replay(path, up_to_torn=True).difference
            results.append({"file": path.name, "line": difference and difference.line})
        return results

    for number, place in enumerate(places):
        try:
            if not (found := runs(records(place))):
                raise CommandError(f"there is no record in {place}", Exit.REFUSED)
            runs_by_place.append(list(found.items()))
            run(place=str(number), run="0")
        except RecordError as error:
            raise CommandError(str(error), Exit.REFUSED) from None
        except OSError as error:
            raise CommandError(f"{error.filename}: {error.strerror}", Exit.REFUSED) from None
    return {"about": about, "run": run, "line": line, "check": check}
