"""`paxos-ray gateway`: serves an island to clients outside its cluster."""

import os
import socket
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from paxos_ray.cli import cluster, options, secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.listeners import bind, is_loopback
from paxos_ray.cli.options import IslandName
from paxos_ray.cli.output.render import print_line, say
from paxos_ray.wire.addresses import GATEWAY_PORT, Endpoint, GatewayAddress, is_folder

if TYPE_CHECKING:
    from paxos_ray.gateway.certificate import Certificate

_HEAD_TIMEOUT_S = 86_400  # the gateway exits sooner, along with its node


def gateway(
    name: IslandName,
    listen: Annotated[
        str, typer.Option("--listen", "--host", metavar="IP", help="The address to listen on.")
    ] = "127.0.0.1",
    port: Annotated[int, options.port()] = GATEWAY_PORT,
    certificate: Annotated[
        Path | None,
        typer.Option(
            "--certificate",
            metavar="FILE",
            parser=options.path("file"),
            help="Use TLS with the certificate chain and private key in this PEM file, which is "
            "loaded again when it changes.",
        ),
    ] = None,
    private_key: Annotated[
        Path | None,
        typer.Option(
            "--private-key",
            metavar="FILE",
            parser=options.path("file"),
            help="The certificate's key, if it is in a separate file.",
        ),
    ] = None,
    no_tls: Annotated[
        bool,
        typer.Option("--no-tls", help="Allow plaintext because the network is already protected."),
    ] = False,
    max_connections: Annotated[
        int,
        typer.Option("--max-connections", min=1, metavar="N", help="The most clients to serve."),
    ] = 1_000,
    address: Annotated[
        str | None,
        typer.Option(
            "--address",
            metavar="ADDRESS",
            help="The Ray cluster, or an embedded island's directory. Defaults to RAY_ADDRESS, "
            "then to the cluster running on this machine.",
        ),
    ] = None,
) -> None:
    """Serve an island to Python clients outside its cluster.

    Run this on a node of the Ray cluster. If --address is a directory, run it next to the worker
    that embeds the island there. The gateway can start before the island.

    A client with the secret can run code on the island's machines. The secret comes from
    `paxos-ray --secret-file FILE` or PAXOS_RAY_SECRET. It must be the island's, if it has one.

    Listening on a non-loopback address requires --certificate or --no-tls. The same port answers
    HTTP probes at /livez and /readyz. On SIGTERM or Ctrl-C, the gateway finishes the calls in
    flight, and its clients move to another one.
    """
    from paxos_ray.gateway.running import run_gateway  # slow to import

    variable = os.fsencode(os.environ.get("PAXOS_RAY_SECRET", ""))
    if secret.current() is None and not variable:
        raise CommandError(
            "a gateway needs a secret, even on loopback: run `paxos-ray --secret-file FILE gateway "
            "…`, or set PAXOS_RAY_SECRET. If the island has none, use `openssl rand -hex 16`",
            Exit.USAGE,
        )
    tls = _load_certificate(listen, certificate, private_key, no_tls)
    folder = address if is_folder(address) else None
    # By default, Ray kills this process once the head has been down for a minute.
    os.environ.setdefault("RAY_gcs_rpc_server_reconnect_timeout_s", str(_HEAD_TIMEOUT_S))
    with bind(listen, port) as listener, nullcontext() if folder else cluster.on_ray(address):
        announce = partial(_announce, listener, tls is not None)

        def run(key: bytes | None) -> None:
            key = variable if key is None else key
            run_gateway(name, folder, key, listener, tls, max_connections, announce)

        secret.try_candidates(run)


def _load_certificate(
    listen: str, certificate: Path | None, private_key: Path | None, no_tls: bool
) -> Certificate | None:
    from paxos_ray.gateway.certificate import Certificate

    if certificate is None:
        if private_key is not None:
            raise CommandError("--private-key needs --certificate", Exit.USAGE)
        if not no_tls and not is_loopback(listen):
            raise CommandError(
                f"a gateway on {listen} needs --certificate. If something else encrypts and "
                "authenticates this network's traffic, pass --no-tls instead",
                Exit.USAGE,
            )
        return None
    if no_tls:
        raise CommandError("use either --certificate or --no-tls", Exit.USAGE)
    try:
        return Certificate(certificate, private_key)
    except OSError as error:
        raise CommandError(
            f"the certificate {certificate} cannot be used: {error.strerror}. It must be a PEM "
            "file, with its unencrypted key in the same file or in --private-key",
            Exit.USAGE,
        ) from None


def _announce(listener: socket.socket, uses_tls: bool) -> None:
    ip, port, *_ = listener.getsockname()
    print_line(GatewayAddress((Endpoint(ip, port),), uses_tls).url)
    if uses_tls:
        say("TLS is on. In their URL, clients must use a name that the certificate lists.")
    say("Press Ctrl-C to stop the gateway.")
