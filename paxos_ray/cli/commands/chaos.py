"""`paxos-ray chaos`: injects faults into a running island and checks the results."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from paxos_ray.cli import cluster, folders, options, secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import ClusterAddress, IslandName, Json, number
from paxos_ray.cli.output.render import (
    cell,
    fields_json,
    print_json,
    print_line,
    print_table,
    say,
    table,
    write_file,
)

if TYPE_CHECKING:
    from paxos_ray.chaos import Event, Findings

_SEEDS = 1 << 32
_DEFAULT_FAULTS = "kill,freeze,coordinator,scale"
"""The island faults that require no cluster setup."""

Faults = Annotated[
    str,
    typer.Option(
        "--faults",
        metavar="KINDS",
        help="A comma-separated list of faults to inject, or all. Choices: kill, freeze, "
        "partition, oneway, coordinator, node, rpc, scale, slow, host-kill, host-freeze, "
        "host-scale. partition, oneway and node require --driver. rpc requires a cluster that "
        "was started with RAY_testing_rpc_failure in its environment.",
    ),
]


def chaos(
    name: IslandName,
    minutes: Annotated[
        float, typer.Option("--minutes", min=0.05, metavar="MINUTES", help="How long to run.")
    ] = 3.0,
    faults: Faults = _DEFAULT_FAULTS,
    seed: Annotated[
        int | None,
        number("--seed", "The same seed produces the same faults. Random by default.", least=0),
    ] = None,
    driver: Annotated[
        str | None,
        typer.Option(
            "--driver",
            metavar="COMMAND",
            help="The program that partitions the network and kills nodes; see above.",
        ),
    ] = None,
    majority: Annotated[
        bool,
        typer.Option(
            "--majority/--no-majority", help="Also freeze or partition a majority, temporarily."
        ),
    ] = False,
    clients: Annotated[int, number("--clients", "The number of client processes.")] = 4,
    rate: Annotated[
        float,
        typer.Option(
            "--rate", min=1, metavar="RATE", help="Counter calls per second, across all clients."
        ),
    ] = 200.0,
    html: Annotated[
        Path | None,
        typer.Option(
            "--html",
            metavar="FILE",
            parser=options.path("file"),
            help="Also write an HTML report to this file.",
        ),
    ] = None,
    schedule: Annotated[
        bool, typer.Option("--schedule", help="Print the planned faults without running anything.")
    ] = False,
    address: ClusterAddress = None,
    as_json: Json = False,
) -> None:
    """Inject faults into a running island and check the results.

    Client processes increment and read counters while the command kills and freezes citizens, kills
    nodes, partitions the network, and scales the island. Faults affect at most a minority at a time
    unless you pass --majority, and the island is allowed to recover in between. At the end, the
    command checks that the results are linearizable, that the log contains each acknowledged
    operation exactly once, and that all citizens have the same state.

    The clients also make transfers between 1,000 accounts, which are durable actors. The host-kill,
    host-freeze and host-scale faults affect only these actors' hosts. At the end, the total must be
    exact, and each acknowledged transfer must have been debited and credited once. One transfer in
    ten goes through a workflow, which must finish, never repeat a recorded step, and send each
    message once.

    Ray cannot partition the network or kill nodes. For these faults, pass a program as --driver. It
    is called as `COMMAND hosts` (print the addresses of the nodes that may be disrupted, one per
    line), `COMMAND block FROM TO ...` (for each pair of addresses, drop all traffic from the first
    to the second), `COMMAND heal` (allow all traffic again), `COMMAND kill ADDRESS` and
    `COMMAND start ADDRESS` (stop and start Ray on a node).

    The driver must exit with 0 once the action is complete, or write the reason for the failure to
    standard error. Nodes are identified by their Ray addresses. `hosts` must not list the head node
    or the node running this command. `start` must first stop any remaining Ray processes on the
    node, because it is also called for nodes that Ray declared dead during a partition.
    """
    if not schedule:
        folders.require_cluster(address, "chaos", name)
        cluster.choose(address)
    # Imported lazily because it imports Ray, which takes a second.
    from paxos_ray.chaos import ALL_KINDS, Chaos, FaultRefused, Plan, Program, page

    chosen = secrets.randbelow(_SEEDS) if seed is None else seed
    listed = tuple(filter(None, map(str.strip, faults.split(","))))
    kinds = ALL_KINDS if faults == "all" else listed
    if schedule:
        _print_schedule(chosen, kinds, majority, 60 * minutes)
        return
    plan = Plan(
        kinds=kinds,
        seconds=60 * minutes,
        seed=chosen,
        clients=clients,
        rate=rate,
        majority=majority,
        driver=None if driver is None else Program(driver),
    )
    say(f"To repeat these faults, use --seed {chosen}.")
    with _writable(html), cluster.running(address):
        try:
            findings = Chaos(secret.attach(name), plan, lambda message: say(message, "dim")).run()
        except FaultRefused as error:  # one line per fault
            first, *more = str(error).split("\n")
            raise CommandError(first, Exit.REFUSED, *more) from None
    if as_json:
        print_json(findings_json(findings))
    else:
        show(findings)
    if html is not None:  # written last, so that a full disk does not lose the results
        write_file(html, page(findings))
    if not findings.good:
        raise typer.Exit(Exit.WRONG)


@contextmanager
def _writable(file: Path | None) -> Iterator[None]:
    """Guard a run's report file, failing immediately if it is not writable.

    If the run is interrupted, tells the user that there are no results and leaves the file as it
    was.
    """
    is_new = file is not None and not file.exists()
    try:
        if file is not None:
            file.touch()
    except OSError as error:
        raise CommandError(f"{file}: {error.strerror}", Exit.USAGE) from None
    try:
        yield
    except BaseException as error:
        if file is not None and is_new:
            file.unlink(missing_ok=True)
        if isinstance(error, KeyboardInterrupt | SystemExit):
            say("The run was interrupted, so there are no results.")
        raise


def _print_schedule(seed: int, kinds: tuple[str, ...], majority: bool, seconds: float) -> None:
    from paxos_ray.chaos import rounds

    try:
        for planned in rounds(seed, kinds, majority):
            seconds -= planned.calm_s + planned.lasts_s
            if seconds < 0:
                break
            print_line(str(planned))
    except ValueError as error:
        raise CommandError(str(error), Exit.USAGE) from None


def findings_json(findings: Findings) -> dict[str, Any]:
    """Convert the findings to a JSON object."""
    plan = findings.plan
    return {
        "good": findings.good,
        "island": findings.island,
        "seed": plan.seed,
        "faults_asked_for": list(plan.kinds),
        **fields_json(plan, "majority", "clients", "rate"),
        "seconds": round(findings.seconds, 3),
        "calls": dict(sorted(findings.calls.items())),
        **fields_json(findings, "answered", "governments"),
        "usual_ms": round(findings.usual_ms, 2),
        "pauses": {
            kind: {
                "times": pauses.times,
                "median_ms": round(pauses.median_ms, 1),
                "worst_ms": round(pauses.worst_ms, 1),
            }
            for kind, pauses in findings.pauses.items()
        },
        "checks": [
            {"name": c.name, "good": c.good, "looked_at": c.says, "wrong": list(c.wrong)}
            for c in findings.checks
        ],
        "faults": [_event_json(event) for event in findings.events],
    }


def _event_json(event: Event) -> dict[str, Any]:
    return {
        **fields_json(event, "round", "kind", "what"),
        "began_s": round(event.began_s, 3),
        "ended_s": round(event.ended_s, 3),
        "over_s": round(event.over_s, 3),
        "pause_ms": round(event.pause_ms, 1),
        "left_out": event.why,
    }


def show(findings: Findings) -> None:
    """Print the findings as tables, followed by whether all checks passed."""
    rows = table("at", "lasted", "healed after", "pause", "fault", "what")
    for event in findings.events:
        rows.add_row(*event.times, event.kind, cell(str(event)))
    print_table("Faults", rows)
    pauses = table("fault", "count", "median", "worst", right=(1, 2, 3))
    for kind, summary in findings.pauses.items():
        median, worst = f"{summary.median_ms:,.0f} ms", f"{summary.worst_ms:,.0f} ms"
        pauses.add_row(kind, str(summary.times), median, worst)
    usual = f"The median latency of all calls is {findings.usual_ms:,.1f} ms."
    print_table("Client pauses", pauses, [usual])
    checks = table("", "check", "based on")
    for check in findings.checks:
        checks.add_row("good" if check.good else "BAD", check.name, cell(check.says))
    print_table("Checks", checks)
    for check in findings.checks:
        for wrong in check.wrong:
            print_line(f"{check.name}: {wrong}", "red")
    print_line(str(findings))
    if findings.good:
        print_line("All checks passed.", "green")
    else:
        print_line("BAD: a check failed, or a requested fault never took place.", "bold red")
