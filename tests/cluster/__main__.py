"""`python -m tests.cluster`: a multi-node Ray cluster on this computer, for manual fault injection.

`up` starts the cluster and keeps running. The other commands act on that cluster from another
terminal. All commands require root. Node 0 is the head. For example:

    python -m tests.cluster up --nodes 4
    python -m tests.cluster run 1 -- paxos-ray launch shop
    python -m tests.cluster cut 2
    python -m tests.cluster run 1 -- paxos-ray status shop
    python -m tests.cluster heal
"""

import os
import signal
import sys
import threading
from typing import Annotated, NoReturn

import typer

from tests.cluster import nemesis, nodes
from tests.cluster.network import NoNamespaces, address
from tests.cluster.nodes import ON_DISK, Cluster

app = typer.Typer(help=__doc__, no_args_is_help=True, add_completion=False)
Node = Annotated[int, typer.Argument(min=0, metavar="NODE", help="Its number; 0 is the head.")]
Nodes = Annotated[
    list[int], typer.Argument(min=0, metavar="NODES…", help="Their numbers; 0 is the head.")
]


@app.command()
def up(
    nodes: Annotated[int, typer.Option(min=1, max=8, help="Besides the head.")] = 4,
    head_on_disk: Annotated[
        bool, typer.Option("--head-on-disk", help="Keep the head's state in RocksDB, not Redis.")
    ] = False,
) -> None:
    """Start a cluster. Ctrl-C stops it and everything running on it."""
    ended = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda _number, _frame: ended.set())
    try:
        cluster = Cluster.up(nodes, ON_DISK if head_on_disk else None)
    except NoNamespaces as error:
        _fail(str(error))
    with cluster:
        for machine in cluster.machines:
            typer.echo(
                f"node {machine}  {address(machine)}  {'head' if machine == 0 else ''}".rstrip()
            )
        typer.echo("up; Ctrl-C ends it. In another terminal: python -m tests.cluster run 1 -- bash")
        ended.wait()


@app.command(context_settings={"ignore_unknown_options": True})
def run(node: Node, command: Annotated[list[str], typer.Argument(metavar="COMMAND…")]) -> None:
    """Run a command on a node, connected to the cluster there: `run 1 -- paxos-ray status`."""
    cluster = _the_cluster(node)
    path = os.pathsep.join([os.path.dirname(sys.executable), os.environ.get("PATH", "")])
    os.environ.update(cluster.environment, PATH=path)
    inside = cluster.inside(node)
    os.execvp(inside[0], [*inside, *command])


@app.command()
def cut(node: Node) -> None:
    """Drop all traffic to and from a node."""
    _the_cluster(node).network.cut(node)


@app.command()
def block(sender: Node, receiver: Node) -> None:
    """Drop all traffic from one node to another, but not in the other direction."""
    _the_cluster(sender, receiver).network.block(sender, receiver)


@app.command()
def split(nodes: Nodes) -> None:
    """Drop all traffic between these nodes and the others."""
    cluster = _the_cluster(*nodes)
    cluster.network.split(nodes, [machine for machine in cluster.machines if machine not in nodes])


@app.command()
def heal() -> None:
    """Undo every `cut`, `block` and `split`.

    If Ray declared a node dead in the meantime, its processes exit on their own. Use `start` to
    restart it.
    """
    _the_cluster().network.heal()


@app.command()
def kill(node: Node) -> None:
    """Kill all of a node's processes immediately."""
    _the_cluster(node).kill(node)


@app.command()
def freeze(node: Node) -> None:
    """Suspend all of a node's processes until `thaw`."""
    _the_cluster(node).freeze(node)


@app.command()
def thaw(node: Node) -> None:
    """Resume a frozen node's processes."""
    _the_cluster(node).thaw(node)


@app.command()
def start(node: Node) -> None:
    """Restart a node whose processes have died."""
    cluster = _the_cluster(node)
    if cluster.network.pids(node):
        _fail(f"node {node} runs: kill it first")
    cluster.start(node)


@app.command(context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def chaos(
    context: typer.Context,
    nodes: Annotated[int, typer.Option(min=3, max=8, help="Besides the head.")] = 5,
    citizens: Annotated[int, typer.Option(min=3, help="Of the island that is broken.")] = 5,
    faults: Annotated[str, typer.Option(help="Which, see `paxos-ray chaos`.")] = "all",
    cut_ports: Annotated[
        bool,
        typer.Option("--cut-ports", help="Also cut only the lines of a node, or all but these."),
    ] = False,
    trainings: Annotated[
        bool, typer.Option("--trainings", help="Also run detached steps, and kill their processes.")
    ] = False,
) -> None:
    """Start a cluster, launch an island and run `paxos-ray chaos` with the remaining options.

    If the faults include `rpc`, some of the cluster's RPCs are dropped.
    """
    try:
        code = nemesis.run(nodes, citizens, faults, context.args, cut_ports, trainings)
    except NoNamespaces as error:
        _fail(str(error))
    raise typer.Exit(code)


@app.command(hidden=True)
def driver(
    word: Annotated[str, typer.Argument()],
    addresses: Annotated[list[str] | None, typer.Argument()] = None,
) -> None:
    """Run a command that `paxos-ray chaos --driver` sends: see docs/chaos.md."""
    try:
        for line in nemesis.drive(_the_cluster(), word, addresses or []):
            typer.echo(line)
    except ValueError as error:
        _fail(str(error))


def _the_cluster(*machines: int) -> Cluster:
    running = nodes.running()
    if len(running) != 1:
        _fail(f"{len(running) or 'no'} clusters are up; `up` starts one, and only one can be meant")
    for machine in machines:
        if machine not in running[0].machines:
            _fail(
                f"there is no node {machine}; there are {', '.join(map(str, running[0].machines))}"
            )
    return running[0]


def _fail(why: str) -> NoReturn:
    typer.echo(why, err=True)
    raise typer.Exit(1)


if __name__ == "__main__":
    app()
