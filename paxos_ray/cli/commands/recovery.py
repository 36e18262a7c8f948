"""`paxos-ray recover`: relaunches an island from its surviving citizens."""

from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, secret
from paxos_ray.cli.commands.launch_options import LabelSelector, parse_selector
from paxos_ray.cli.commands.targets import ClusterTarget
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    Timeout,
    storage_directory,
    yes_flag,
)
from paxos_ray.cli.output import advice
from paxos_ray.cli.output.render import (
    can_ask,
    cell,
    confirm,
    err,
    fields_json,
    out,
    print_json,
    print_table,
    say,
    table,
)

if TYPE_CHECKING:
    from rich.console import Console

    from paxos_ray import Prospect


def recover(
    target: ClusterTarget,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show the survivors and the possible loss.")
    ] = False,
    yes: Annotated[bool, yes_flag("Accept the possible loss without confirmation.")] = False,
    abandon_silent: Annotated[
        bool,
        typer.Option(
            "--abandon-silent",
            help="Give up on unresponsive citizens, even if Ray does not report them as dead.",
        ),
    ] = False,
    storage: Annotated[
        str | None,
        storage_directory("The island's storage directory, if none of its processes are running."),
    ] = None,
    timeout: Timeout = 120.0,
    label_selector: LabelSelector = None,
) -> None:
    """Recover an island that has permanently lost its majority.

    Relaunches the island under the same name, using the state of the most up-to-date survivor. Data
    that no survivor has is lost. For a stored island, each citizen's file counts as a survivor.

    The command first shows what may be lost and asks you to accept it. It will not run while a
    majority is alive and responding, because nothing is lost in that case. The island keeps its
    label selector unless you pass a new one; '{}' allows all nodes.
    """
    name, address = target.name, target.address
    selector = parse_selector(label_selector)
    folders.require_cluster(address, "recover", name)
    with cluster.running(address):
        prospect = secret.try_candidates(
            lambda key: paxos_ray.prospect(
                name, abandon_silent=abandon_silent, secret=key, storage=storage
            )
        )
        if not dry_run:
            if prospect.refused is None and not prospect.lives and not yes:
                _confirm(prospect)
            with advice.if_unfinished(lambda: advice.recovering(name, secret.current(), address)):
                prospect = paxos_ray.recover(
                    name,
                    accept_loss=True,
                    abandon_silent=abandon_silent,
                    secret=secret.current(),
                    storage=storage,
                    label_selector=selector,
                    timeout_s=timeout,
                )
            say(f"The island {name} has been recovered.")
    if target.as_json:
        print_json({**_json(prospect), "recovered": not dry_run})
    else:
        _show(prospect, out)


def _confirm(prospect: Prospect) -> None:
    _show(prospect, err)
    if not can_ask():
        raise CommandError(
            "nothing was changed: to accept the possible loss, pass --yes", Exit.REFUSED
        )
    confirm("Recover the island from these citizens?")


def _show(prospect: Prospect, console: Console) -> None:
    rows = table("citizen", "seat", "is", "committed up to", "accepted up to", "state up to")
    for survivor in prospect.survivors:
        positions = (survivor.committed, survivor.registered or "", survivor.applied or "")
        condition = "alive, most advanced" if survivor.id == prospect.heir else "alive"
        rows.add_row(*map(cell, (survivor.id, survivor.seat, condition, *map(str, positions))))
    for missing in prospect.missing:
        rows.add_row(*map(cell, (missing.id, missing.seat, missing.how, "", "", "")))
    title = f"{prospect.name}: citizens of government {prospect.government.position}"
    print_table(title, rows, _notes(prospect), console)


def _notes(prospect: Prospect) -> list[str]:
    if prospect.refused is not None:
        return [f"Cannot be recovered: {prospect.refused}."]
    if prospect.lives:
        return ["A majority is intact, so nothing is lost. Recovery only restarts the coordinator."]
    lines = [f"The recovered island continues after position {prospect.goes_on_after}."]
    if prospect.decided is not None:
        lines.append(f"Committed by the recovery: {prospect.decided}.")
    lines += [f"May be lost: {loss}." for loss in prospect.losses]
    return lines if prospect.losses else [*lines, "No acknowledged data is lost."]


def _json(prospect: Prospect) -> dict[str, Any]:
    return {
        "island": prospect.name,
        "government": str(prospect.government.position),
        "survivors": [fields_json(survivor) for survivor in prospect.survivors],
        "missing": [fields_json(citizen) for citizen in prospect.missing],
        **fields_json(prospect, "heir", "goes_on_after", "registered", "losses", "refused"),
    }
