"""`paxos-ray ui`: a web page with a live view of an island, or a recorded run step by step."""

from __future__ import annotations

import time
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from paxos_ray.cli import cluster, options, secret
from paxos_ray.cli.commands.top import StatusSample
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Address
from paxos_ray.cli.output.render import print_line, say
from paxos_ray.cli.ui.replay import replay_endpoints
from paxos_ray.cli.ui.server import Endpoints, PageServer

if TYPE_CHECKING:
    from paxos_ray import Island

_TIMEOUT_S = 10.0
_MAX_OBJECTS = 100
"""The number of objects that the page lists with their size."""

_SIZES = {"map": "count", "queue": "size", "counter": "value", "list": "size", "set": "size"}
"""The query that returns the size of an object, by its kind."""


def ui(
    places: Annotated[
        list[str],
        typer.Argument(
            metavar="ISLAND|DIR...",
            help="An island, or directories of records. Each directory is one run; several are "
            "shown side by side.",
        ),
    ],
    port: Annotated[
        int, typer.Option(min=0, max=65535, metavar="PORT", help="By default any free port.")
    ] = 0,
    address: Address = None,
) -> None:
    """Serve a page that shows an island, or a recorded run as a diagram.

    The page shows the leader, the followers and the messages between them. Step through a recorded
    run, play it, search for a position of the log, and click on a message to read it.

    The page is served to browsers on this machine only, and its address has a token. From another
    machine, forward any port to it, for example with ssh -L. The command runs until Ctrl-C.
    """
    paths = [_path(place) for place in places]
    if all(path.exists() for path in paths):
        _serve("replay.html", replay_endpoints(paths), port)
    elif len(places) > 1 or "/" in places[0]:  # the name of an island has no slash
        missing = next(str(path) for path in paths if not path.exists())
        raise CommandError(f"there is no directory {missing}", Exit.REFUSED)
    else:
        with cluster.running(address):
            _serve("index.html", island_endpoints(secret.attach(places[0])), port)


def _path(place: str) -> Path:
    """The argument as a path. Without a slash it may be the name of an island, such as `~a`."""
    return options.path("any")(place) if "/" in place or place == "~" else Path(place)


def _serve(file: str, endpoints: Endpoints, port: int) -> None:
    try:
        page = PageServer(file, endpoints, port)
    except OSError as error:
        raise CommandError(f"port {port} cannot be used: {error.strerror}", Exit.REFUSED) from None
    with page:
        print_line(page.url)
        say("Open this address in a browser on this machine. Ctrl-C ends it.")
        page.serve_forever()


# -- a running island ------------------------------------------------------------------------


def island_endpoints(island: Island) -> Endpoints:
    """The endpoints for a running island."""
    last: list[StatusSample] = []

    def about() -> dict[str, Any]:
        return {"title": f"paxos_ray: {island.name}", "runs": 0}

    def now() -> dict[str, Any]:
        sample = StatusSample(
            island.status(timeout_s=_TIMEOUT_S), time.monotonic(), last.pop() if last else None
        )
        last[:] = [sample]
        rows = sample.citizens()
        return {
            "title": sample.title,
            "columns": [str(column.header) for column in rows.columns],
            "citizens": [
                list(map(str, row)) for row in zip(*(c.cells for c in rows.columns), strict=True)
            ],
            "notes": [str(note) for note in sample.notes()],
            "objects": _objects(island, {g.name: g.actors for g in sample.status.actors}),
        }

    return {"about": about, "island": now}


def _objects(island: Island, actors: dict[str, int]) -> list[list[str]]:
    """Name, kind and size of the first objects; the size is empty if it is not known. `actors`
    has the size of each group of durable actors."""
    rows = []
    for name, kind in islice(island.objects().items(), _MAX_OBJECTS):
        size = f"{actors[name]:,}" if name in actors else ""
        if kind in _SIZES:
            query = getattr(getattr(island, kind)(name), _SIZES[kind])
            size = f"{query.options(consistency='eventual')(timeout_s=_TIMEOUT_S):,}"
        rows.append([name, kind, size])
    return rows
