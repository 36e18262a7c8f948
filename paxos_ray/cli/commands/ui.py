"""`paxos-ray ui`: a web page that shows islands live, or a recorded run step by step."""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from paxos_ray.cli import cluster, folders, options, secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Address
from paxos_ray.cli.output.render import print_line, say
from paxos_ray.cli.ui.replay import replay_endpoints
from paxos_ray.cli.ui.server import Endpoints, PageServer
from paxos_ray.wire.addresses import is_folder, is_gateway


def ui(
    places: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[ISLAND|DIR...]",
            help="One island, or directories of records. Several directories are "
            "shown side by side. By default, all islands of the cluster.",
        ),
    ] = None,
    port: Annotated[int, options.port("Defaults to any free port.")] = 0,
    address: Address = None,
    allow_actions: Annotated[
        bool,
        typer.Option(
            "--allow-actions",
            help="Let the live page retry, cancel and signal runs, and retry dead messages.",
        ),
    ] = False,
) -> None:
    """Show live islands, or a recorded run, in a browser.

    The live page shows each island's health, replicas, charts, events and objects. It is read-only
    unless you pass --allow-actions.

    A recorded run opens at its first failure. You can step through it and click a message to read
    it.

    The page is served only to browsers on this machine, and its URL includes an access token. To
    view it from another machine, forward any port to it, for example with ssh -L. The command runs
    until Ctrl-C.
    """
    if not places:
        with cluster.running(address):
            if is_gateway(address):
                folders.islands()  # says that a name is needed
            _serve_live(folders.islands, port, allow_actions)
        return
    paths = [_path(place) for place in places]
    # An island often has the same name as the application's package.
    is_package = "/" not in places[0] and (paths[0] / "__init__.py").exists()
    is_island = len(places) == 1 and (is_package or is_folder(address) or is_gateway(address))
    if all(path.exists() for path in paths) and not is_island:
        if allow_actions:
            raise typer.BadParameter("--allow-actions needs a live island, not a recording.")
        _serve("replay.html", replay_endpoints(paths), port)
    elif len(places) > 1 or "/" in places[0]:  # island names cannot contain a slash
        missing = next(str(path) for path in paths if not path.exists())
        raise CommandError(f"there is no directory {missing}", Exit.REFUSED)
    else:
        with cluster.running(address):
            name = secret.attach(places[0]).name
            _serve_live(lambda: [name], port, allow_actions)


def _path(place: str) -> Path:
    """Convert an argument to a path. Without a slash, it may be an island name like `~a`."""
    return options.path("any")(place) if "/" in place or place == "~" else Path(place)


def _serve_live(names: Callable[[], list[str]], port: int, allow_actions: bool) -> None:
    from paxos_ray.cli.ui.live import live_endpoints  # slow to import

    if allow_actions:
        say("Actions are enabled: anyone who can open this address can change runs and messages.")
    _serve("index.html", live_endpoints(names, allow_actions=allow_actions), port)


def _serve(file: str, endpoints: Endpoints, port: int) -> None:
    try:
        page = PageServer(file, endpoints, port)
    except OSError as error:
        raise CommandError(f"port {port} cannot be used: {error.strerror}", Exit.REFUSED) from None
    with page:
        print_line(page.url)
        say("Open this address in a browser on this machine. Press Ctrl-C to stop.")
        page.serve_forever()
