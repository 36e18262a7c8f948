"""`paxos-ray recover`: launches an island again from its surviving citizens."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Address, IslandName, Json, Timeout
from paxos_ray.cli.output import advice
from paxos_ray.cli.output.render import (
    cell,
    err,
    fields_json,
    out,
    print_json,
    print_table,
    say,
    table,
)
from paxos_ray.cli.prompts import can_ask, confirm

if TYPE_CHECKING:
    from rich.console import Console

    from paxos_ray import Prospect


def recover(
    name: IslandName,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what is left, and what may be lost.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Accept the possible loss without being asked.")
    ] = False,
    abandon_silent: Annotated[
        bool,
        typer.Option(
            "--abandon-silent",
            help="Give up citizens that do not answer, though Ray does not know them to be dead.",
        ),
    ] = False,
    storage: Annotated[
        str | None,
        typer.Option(
            metavar="DIR",
            help="The directory in which the island is stored, if none of its processes runs.",
        ),
    ] = None,
    address: Address = None,
    timeout: Timeout = 120.0,
    as_json: Json = False,
) -> None:
    """Recover an island that has lost its majority for good.

    The command launches the island again, under the same name, with the state of the most advanced
    survivor. Data that no survivor has is lost. A file of a stored island counts as a survivor. The
    command shows first what may be lost, and asks you to accept that. It refuses to run while a
    majority is alive and answers, because then nothing is lost.
    """
    with cluster.running(address):
        found = secret.fitting(
            lambda key: paxos_ray.prospect(
                name, abandon_silent=abandon_silent, secret=key, storage=storage
            )
        )
        if not dry_run:
            if found.refused is None and not yes:
                _ask(found)
            with advice.when_late(lambda: advice.recovering(name, secret.given(), address)):
                found = paxos_ray.recover(
                    name,
                    accept_loss=True,
                    abandon_silent=abandon_silent,
                    secret=secret.given(),
                    storage=storage,
                    timeout_s=timeout,
                )
            say(f"The island {name} has been recovered.")
    if as_json:
        print_json({**_json(found), "recovered": not dry_run})
    else:
        _show(found, out)


def _ask(found: Prospect) -> None:
    _show(found, err)
    if not can_ask():
        raise CommandError(
            "nothing was changed: to accept the possible loss, pass --yes", Exit.REFUSED
        )
    confirm("Recover the island from these citizens?")


def _show(found: Prospect, console: Console) -> None:
    rows = table("citizen", "seat", "is", "committed up to", "accepted up to", "state up to")
    for there in found.survivors:
        positions = (there.committed, there.registered or "", there.applied or "")
        what = "alive, most advanced" if there.id == found.heir else "alive"
        rows.add_row(*map(cell, (there.id, there.seat, what, *map(str, positions))))
    for missing in found.missing:
        rows.add_row(*map(cell, (missing.id, missing.seat, missing.how, "", "", "")))
    title = f"{found.name}: citizens of government {found.government.position}"
    print_table(title, rows, _lines(found), console)


def _lines(found: Prospect) -> list[str]:
    if found.refused is not None:
        return [f"Cannot be recovered: {found.refused}."]
    lines = [f"The recovered island continues after position {found.goes_on_after}."]
    if found.decided is not None:
        lines.append(f"Committed by the recovery: {found.decided}.")
    lines += [f"May be lost: {loss}." for loss in found.losses]
    return lines if found.losses else [*lines, "No acknowledged data is lost."]


def _json(found: Prospect) -> dict[str, Any]:
    return {
        "island": found.name,
        "government": str(found.government.position),
        "survivors": [fields_json(there) for there in found.survivors],
        "missing": [fields_json(gone) for gone in found.missing],
        **fields_json(found, "heir", "goes_on_after", "registered", "losses", "refused"),
    }
