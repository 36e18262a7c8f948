"""`paxos-ray http`: serves a durable actor class over HTTP."""

import os
import socket
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal
from urllib.parse import quote

import typer

import paxos_ray
from paxos_ray.cli import cluster, options, secret
from paxos_ray.cli.commands.class_options import imported
from paxos_ray.cli.commands.launch_options import ArchiveOptions, Create
from paxos_ray.cli.commands.targets import KEY_CLASSES, Group, KeyType, OfType
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.listeners import bind, is_loopback
from paxos_ray.cli.options import Address, IslandName, storage_directory
from paxos_ray.cli.output.render import print_line, say
from paxos_ray.wire.addresses import is_folder, is_gateway

if TYPE_CHECKING:
    from fastapi import APIRouter
    from starlette.types import ASGIApp

    _Join = Literal["join", "join_queued"]
    _MakeApp = Callable[[paxos_ray.Island, bytes | None], ASGIApp]
    """Builds the application, given an island and its secret."""

TOKEN = "PAXOS_RAY_HTTP_TOKEN"
"""The bearer token's environment variable. A command line is visible to other users."""

_MIN_TOKEN_BYTES = 16
_SHUTDOWN_TIMEOUT_S = 3  # streams never end on their own
_EMBEDDED_SHUTDOWN_TIMEOUT_S = 1
_SIGNAL_TYPES = {"": Any, "bool": bool, "int": int, "float": float, "str": str}


def http(
    name: IslandName,
    api: _Api,
    listen: Annotated[
        str, typer.Option("--listen", metavar="IP", help="The address to listen on.")
    ] = "127.0.0.1",
    port: Annotated[int, options.port()] = 8000,
    storage: Annotated[
        str | None, storage_directory("Start the island from this directory if it is not running.")
    ] = None,
    address: Address = None,
    embed: Annotated[
        Path | None,
        typer.Option(
            "--embed",
            metavar="DIR",
            parser=options.path("directory"),
            help="Run the island in this process, without Ray, and store it in this directory.",
        ),
    ] = None,
    reload: Annotated[
        bool,
        typer.Option("--reload", help="With --embed: restart whenever a Python file changes."),
    ] = False,
    create: Create = None,
    *,
    archiving: ArchiveOptions,
) -> None:
    """Serve a durable actor class over HTTP until Ctrl-C.

    The class is imported the same way as in `deploy`. With --embed, the group runs the code that is
    currently on disk. --reload watches the working directory; install watchfiles if the directory
    is large.

    If --address is a directory, the server is a client of the worker that embeds the island there.
    If it is a gateway's URL, the server is a client of that gateway. In both cases, it does not
    deploy anything and can start before the island.

    Otherwise, the island runs on Ray and is started from --storage if it is not running. If there
    is no cluster, the command starts one, and only in that case does --storage default to
    .paxos-ray. A new group is deployed from source. An existing group keeps its code; use `deploy`
    to update it. Do not start a server with --storage while its island is waiting to be restored,
    because the server would launch the island itself.

    --method, --signal, --request, --join, --join-queued and --error can be repeated.

    Listening on a non-loopback address requires a token of at least 16 bytes in the
    PAXOS_RAY_HTTP_TOKEN environment variable. If the variable is set, every request must include it
    as a bearer token, except for the /livez and /readyz probes.
    """
    if not (find_spec("fastapi") and find_spec("uvicorn")):
        raise CommandError(
            "this command needs: pip install 'fastapi>=0.172,<1' 'uvicorn>=0.59,<1'", Exit.REFUSED
        )
    if set(api.group) & set("{}/%"):
        raise CommandError(f"the name {api.group!r} cannot be part of a path", Exit.USAGE)
    if reload and embed is None:
        raise CommandError("--reload needs --embed. On Ray, use `deploy` instead", Exit.USAGE)
    if embed is not None and (storage is not None or address is not None):
        raise CommandError("--embed uses no cluster: leave out --storage and --address", Exit.USAGE)
    is_client = is_folder(address) or is_gateway(address)
    if is_client and storage is not None:
        raise CommandError("a client cannot start an island: leave out --storage", Exit.USAGE)
    if any(archiving) and storage is None and embed is None:
        raise CommandError("the archive options need --storage or --embed", Exit.USAGE)
    start = archiving.arguments() | ({} if create is None else {"create": create})
    api.token = _take_token(listen)
    with bind(listen, port) as listener:
        if is_client:
            _serve_as_client(name, api, address, listener)
        elif embed is None:
            _serve_on_ray(name, api, storage, start, address, listener)
        elif not reload:
            _serve_embedded(name, api, embed, start, secret.current(), listener)
        else:
            from paxos_ray.cli.http_reload import serve_with_reloads

            serve = partial(_serve_embedded, name, api, embed, start, secret.current())
            serve_app = partial(_serve, shutdown_timeout_s=_EMBEDDED_SHUTDOWN_TIMEOUT_S)
            raise typer.Exit(128 + serve_with_reloads(serve, serve_app, listener, embed))


@dataclass
class _Api:
    """The routes requested on the command line, not yet parsed. See `registration.expanded`."""

    group: Group
    cls: Annotated[
        str, typer.Argument(metavar="MODULE:CLASS", help="The class, such as shop.orders:Order.")
    ]
    methods: Annotated[
        list[str],
        typer.Option("--method", metavar="NAME", help="A method, query or workflow to serve."),
    ]
    signals: Annotated[
        list[str] | None,
        typer.Option(
            "--signal",
            metavar="NAME[=TYPE]",
            help="A signal to serve. NAME may contain a *. TYPE is bool, int, float, str or "
            "MODULE:CLASS, and defaults to any JSON.",
        ),
    ] = None
    requests: Annotated[
        list[str] | None,
        typer.Option(
            "--request",
            metavar="NAME[=TYPE,TYPE]",
            help="A request to serve, with its value type and reply type, as for --signal.",
        ),
    ] = None
    joins: Annotated[
        list[str] | None,
        typer.Option(
            "--join",
            metavar="NAME",
            help="A workflow for which a start returns the actor's open run.",
        ),
    ] = None
    queued_joins: Annotated[
        list[str] | None,
        typer.Option(
            "--join-queued",
            metavar="NAME",
            help="Like --join, but only for a run that has not started.",
        ),
    ] = None
    errors: Annotated[
        list[str] | None,
        typer.Option(
            "--error", metavar="CLASS=STATUS", help="An exception to expose, such as shop:Gone=409."
        ),
    ] = None
    show_progress: Annotated[
        bool,
        typer.Option(
            "--show-progress", help="Include a run's latest output and waits in its status."
        ),
    ] = False
    key_type: OfType = KeyType.TEXT
    token: bytes | None = field(default=None, init=False)  # not an option: see `TOKEN`

    def _if_open(self) -> dict[str, _Join]:
        if_open: dict[str, _Join] = dict.fromkeys(self.joins or (), "join")
        for name in self.queued_joins or ():
            if if_open.setdefault(name, "join_queued") == "join":
                raise CommandError(f"use either --join or --join-queued for {name}", Exit.USAGE)
        for name, choice in if_open.items():
            if name not in self.methods:
                option = choice.replace("_", "-")
                raise CommandError(f"--{option} {name} needs --method {name}", Exit.USAGE)
        return if_open

    def load(
        self, is_embedded: bool, address: str | None = None, is_ray_client: bool = False
    ) -> tuple[Any, _MakeApp]:
        """Import the class and return it along with an application factory.

        If `address` is given, the application is a client of that folder or gateway.
        """
        from paxos_ray.cli.http_middleware import Probes
        from paxos_ray.http import router

        served = imported(self.cls)
        if missing := [each for each in self.methods if not hasattr(served, each)]:
            raise CommandError(f"{self.cls} has no method {missing[0]!r}", Exit.USAGE)
        if_open = self._if_open()
        signals = dict(map(_parse_signal, self.signals or ()))
        requests = dict(map(_parse_request, self.requests or ()))
        errors = dict(map(_parse_error, self.errors or ()))

        def make_app(island: paxos_ray.Island, key: bytes | None) -> ASGIApp:
            routes = router(
                island.actors(self.group) if address is None else self.group,
                served,
                island=island.name,
                address=address,
                secret=key,
                methods=self.methods,
                signals=signals,
                requests=requests,
                if_open=if_open,
                errors=errors,
                key_type=KEY_CLASSES[self.key_type],
                show_progress=self.show_progress,
            )
            app = _application(routes, self.group, self.token)
            return Probes(app, island.name, self.group, key, is_embedded, address, is_ray_client)

        return served, make_app


def _serve_on_ray(
    name: str,
    api: _Api,
    storage: str | None,
    start: dict[str, Any],
    address: str | None,
    listener: socket.socket,
) -> None:
    if storage is None and not cluster.is_available(address):
        storage = ".paxos-ray"
    with cluster.running_or_new(address):
        # Load after connecting, because the module may import Ray.
        served, make_app = api.load(is_embedded=False, is_ray_client=cluster.is_ray_client(address))
        island = _island(name, storage, start)
        _deploy_if_missing(island, api.group, served)
        app = make_app(island, secret.current())
        _announce(api.group, listener)
        _serve(app, listener)


def _serve_as_client(name: str, api: _Api, address: str | None, listener: socket.socket) -> None:
    _, make_app = api.load(is_embedded=False, address=address)
    key = secret.current()
    app = make_app(paxos_ray.attach(name, address=address, secret=key), key)
    _announce(api.group, listener)
    _serve(app, listener)


def _serve_embedded(
    name: str,
    api: _Api,
    folder: Path,
    start: dict[str, Any],
    key: bytes | None,
    listener: socket.socket,
) -> None:
    served, make_app = api.load(is_embedded=True)
    island = paxos_ray.embed(name, storage=folder, secret=key, **start)
    try:
        island.actors(api.group, served)
        app = make_app(island, key)
        _announce(api.group, listener)
        _serve(app, listener, _EMBEDDED_SHUTDOWN_TIMEOUT_S)
    finally:
        island.shutdown()


def _take_token(listen: str) -> bytes | None:
    given = os.environ.pop(TOKEN, None)  # Ray's processes must not inherit it
    if given is None and is_loopback(listen):
        return None
    token = os.fsencode(given or "").strip()
    if len(token) < _MIN_TOKEN_BYTES:
        raise CommandError(
            f"set {TOKEN} to a token of at least {_MIN_TOKEN_BYTES} bytes, such as the output of "
            "`openssl rand -hex 16`. It is optional only on a loopback address",
            Exit.USAGE,
        )
    return token


def _parse_signal(text: str) -> tuple[str, Any]:
    name, _, kind = text.partition("=")
    return name, _parse_type(kind)


def _parse_request(text: str) -> tuple[str, tuple[Any, Any]]:
    name, _, types = text.partition("=")
    value_type, _, reply_type = types.partition(",")
    return name, (_parse_type(value_type), _parse_type(reply_type))


def _parse_type(kind: str) -> Any:
    if kind in _SIGNAL_TYPES:
        return _SIGNAL_TYPES[kind]
    if ":" not in kind:
        raise CommandError(
            f"a type must be bool, int, float, str or MODULE:NAME, not {kind!r}. For a list or a "
            "dict, define an alias in your module, or omit the type to accept any JSON",
            Exit.USAGE,
        )
    return imported(kind)


def _parse_error(text: str) -> tuple[Any, int]:
    name, _, status = text.partition("=")
    if not status.isdecimal():
        raise typer.BadParameter("write MODULE:CLASS=STATUS.", param_hint="--error")
    return imported(name), int(status)


def _island(name: str, storage: str | None, start: dict[str, Any]) -> paxos_ray.Island:
    running = secret.attach(name) if name in paxos_ray.islands() else None
    if storage is None:
        if running is None:  # a default could launch an empty island in place of a stored one
            raise CommandError(
                f"the island {name} is not running: launch it, or pass its directory with "
                "--storage",
                Exit.REFUSED,
            )
        return running
    folder = os.path.abspath(os.path.expanduser(storage))
    if running is None:
        say(f"Starting the island {name}, which is stored in {folder}.")
    with warnings.catch_warnings(record=True) as warned:  # `launch` also checks a running island
        island = paxos_ray.launch(
            name, storage=folder, secret=secret.current(), get_if_exists=True, **start
        )
    for warning in warned:
        say(f"paxos-ray: {warning.message}", style="yellow")
    return island


def _deploy_if_missing(island: paxos_ray.Island, name: str, cls: Any) -> None:
    if name not in island.objects():
        island.actors(name, cls, source=True)
        return
    version = island.actors(name).status().version
    say(f"{name} keeps its deployed code, version {version}. Use `paxos-ray deploy` to update it.")


def _application(routes: APIRouter, group: str, token: bytes | None) -> ASGIApp:
    from fastapi import Depends, FastAPI
    from fastapi.security import HTTPBearer

    from paxos_ray.cli.http_middleware import Guard, ending_cleanly
    from paxos_ray.http import problem

    async def refuse(_: object, error: Any) -> Any:
        return problem(
            error.status_code, "There is no such route: see /openapi.json.", error.headers
        )

    # FastAPI's docs pages load third-party scripts, which could then access this server.
    app = FastAPI(title=group, openapi_url=None, exception_handlers={404: refuse, 405: refuse})
    app.add_api_route("/openapi.json", app.openapi, include_in_schema=False)
    schemes = [] if token is None else [Depends(HTTPBearer())]  # for OpenAPI
    app.include_router(routes, prefix=f"/{group}", dependencies=schemes)
    return ending_cleanly(Guard(app, token))


def _announce(group: str, listener: socket.socket) -> None:
    ip, port, *_ = listener.getsockname()
    print_line(f"http://{f'[{ip}]' if ':' in ip else ip}:{port}/{quote(group)}")
    say("/openapi.json describes the routes. Press Ctrl-C to stop the server.")


def _serve(
    app: ASGIApp, listener: socket.socket, shutdown_timeout_s: int = _SHUTDOWN_TIMEOUT_S
) -> None:
    import uvicorn

    config = uvicorn.Config(
        app,
        lifespan="off",
        log_level="warning",
        ws="none",
        timeout_graceful_shutdown=shutdown_timeout_s,
    )
    uvicorn.Server(config).run([listener])
