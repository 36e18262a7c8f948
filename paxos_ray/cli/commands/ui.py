"""`paxos-ray ui`: a page that shows an island as it is, or a recorded run step by step."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from functools import cache
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from paxos_ray.cli import cluster, options, secret
from paxos_ray.cli.commands.top import Look
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.http_server import Answers, Page
from paxos_ray.cli.options import Address
from paxos_ray.cli.output.render import print_line, say
from paxos_ray.simulation import RecordError, diagram, records, replay

if TYPE_CHECKING:
    from paxos_ray import Island

_LIMIT_S = 10.0
_OBJECTS = 100
"""So many objects of an island are shown with their size."""

_SIZES = {"map": "count", "queue": "size", "counter": "value", "list": "size", "set": "size"}
"""The query that says how large an object is, by its kind."""


def ui(
    places: Annotated[
        list[str],
        typer.Argument(
            metavar="ISLAND|DIR...",
            help="An island, or directories with the records of one run each, side by side.",
        ),
    ],
    port: Annotated[
        int, typer.Option(min=0, max=65535, metavar="PORT", help="By default any free one.")
    ] = 0,
    address: Address = None,
) -> None:
    """Serve a page that shows an island, or a recorded run as a diagram.

    The page shows who leads, who follows and who sends what to whom. Step through a recorded run,
    play it, search a position of the log, and click on a message to read it.

    The page is served to browsers on this machine only, and its address has a token. From another
    machine, forward any port to it, for example with ssh -L. The command runs until Ctrl-C.
    """
    paths = [_path(place) for place in places]
    if all(path.exists() for path in paths):
        _serve(recorded(paths), port)
    elif len(places) > 1 or "/" in places[0]:  # which no name of an island has
        missing = next(str(path) for path in paths if not path.exists())
        raise CommandError(f"there is no directory {missing}", Exit.REFUSED)
    else:
        with cluster.running(address):
            _serve(living(secret.attach(places[0])), port)


def _path(place: str) -> Path:
    """The argument as a path. Without a slash it may be the name of an island, such as `~a`."""
    return options.path("any")(place) if "/" in place or place == "~" else Path(place)


def _serve(answers: Answers, port: int) -> None:
    try:
        page = Page(answers, port)
    except OSError as error:
        raise CommandError(f"port {port} cannot be used: {error.strerror}", Exit.REFUSED) from None
    with page:
        print_line(page.url)
        say("Open this address in a browser on this machine. Ctrl-C ends it.")
        page.serve_forever()


# -- recorded runs ---------------------------------------------------------------------------


def recorded(places: Sequence[Path]) -> Answers:
    """The answers for runs whose records are in these directories. Raises `CommandError`."""
    runs = []
    for place in places:
        found = records(place)
        if not found:
            raise CommandError(f"there is no record in {place}", Exit.REFUSED)
        try:
            runs.append((str(place), found, diagram(found, place if place.is_dir() else None)))
        except RecordError as error:
            raise CommandError(str(error), Exit.REFUSED) from None

    def about() -> dict[str, Any]:
        return {"title": f"paxos_ray: {', '.join(map(str, places))}", "runs": len(runs)}

    def run(run: str) -> dict[str, Any]:
        name, _, made = runs[int(run)]
        return {"name": name, **made.jsonable()}

    def line(run: str, track: str, line: str) -> Any:
        with runs[int(run)][1][int(track)].open("rb") as file:
            return json.loads(next(islice(file, int(line) - 1, None), b"null"))

    @cache
    def check(run: str) -> list[dict[str, Any]]:
        _, found, made = runs[int(run)]
        told = []
        for path, track in zip(found, made.tracks, strict=True):
            difference = replay(path, up_to_torn=True).difference
            told.append({"file": track.file, "line": difference and difference.line})
        return told

    return {"about": about, "run": run, "line": line, "check": check}


# -- a living island -------------------------------------------------------------------------


def living(island: Island) -> Answers:
    """The answers for a running island."""
    last: list[Look] = []

    def about() -> dict[str, Any]:
        return {"title": f"paxos_ray: {island.name}", "runs": 0}

    def now() -> dict[str, Any]:
        look = Look(
            island.status(timeout_s=_LIMIT_S), time.monotonic(), last.pop() if last else None
        )
        last[:] = [look]
        shown = look.citizens()
        return {
            "title": look.title,
            "columns": [str(column.header) for column in shown.columns],
            "citizens": [
                list(map(str, row)) for row in zip(*(c.cells for c in shown.columns), strict=True)
            ],
            "notes": [str(note) for note in look.notes()],
            "objects": _objects(island),
        }

    return {"about": about, "island": now}


def _objects(island: Island) -> list[list[str]]:
    """Name, kind and size of the first objects; the size is empty if it is not known."""
    shown = []
    for name, kind in islice(island.objects().items(), _OBJECTS):
        size = ""
        if kind in _SIZES:
            query = getattr(getattr(island, kind)(name), _SIZES[kind])
            size = f"{query.options(consistency='eventual')(timeout_s=_LIMIT_S):,}"
        shown.append([name, kind, size])
    return shown
