"""`paxos-ray storage ls`, `check` and `erase`: what islands have stored on the disks of nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, options
from paxos_ray.cli.commands import registration
from paxos_ray.cli.exit_codes import CommandError, Exit, exit_codes
from paxos_ray.cli.options import Address, IslandName, Json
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

    from paxos_ray import Cluster, StoredIsland

app = registration.new_app("storage", "List, check and delete stored islands.", exit_codes())

Storage = Annotated[
    str,
    typer.Option(metavar="DIR", help="The directory that the islands were launched with."),
]
MaybeName = Annotated[
    str | None,
    typer.Argument(metavar="ISLAND", help="The name of the island. By default all of them."),
]


def ls(
    storage: Storage, name: MaybeName = None, address: Address = None, as_json: Json = False
) -> None:
    """List the stored islands with their files.

    The command looks on all nodes of the Ray cluster. If none is running, it looks on this machine.
    """
    with _nodes(address):
        found = paxos_ray.stored_islands(storage, name)
    _print(storage, name, found, as_json)


def check(
    storage: Storage, name: MaybeName = None, address: Address = None, as_json: Json = False
) -> None:
    """Read the files and large values of stored islands whole, and show what is wrong with them.

    Islands that are running are left out. Meanwhile, the others cannot be launched.
    """
    with _nodes(address):
        found = paxos_ray.stored_islands(storage, name, check=True)
    _print(storage, name, found, as_json)
    if any(island.problem or any(file.problem for file in island.files) for island in found):
        raise typer.Exit(Exit.WRONG)


def erase(
    name: IslandName,
    storage: Storage,
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Delete the island without being asked.")
    ] = False,
    address: Address = None,
    as_json: Json = False,
) -> None:
    """Delete what is stored of an island. Its state is lost.

    The island must not be running.
    """
    with _nodes(address):
        for island in () if yes else paxos_ray.stored_islands(storage, name):
            _ask(storage, island)
        erased = paxos_ray.erase(name, storage)
    say(f"The island {name} was deleted from {storage}: {_amount([erased])}.")
    if erased.missing:
        say(
            f"These of its voters had no file here: {', '.join(erased.missing)}. If their nodes "
            "come back, run the command again."
        )
    if as_json:
        print_json(_json(erased))


registration.add(app, ls)
registration.add(app, check, wrong="a file is damaged, or an island cannot start again")
registration.add(app, erase)


def _nodes(address: str | None) -> AbstractContextManager[Cluster]:
    """The cluster to look on; one on this machine alone if none is running."""
    return cluster.running(address) if cluster.is_there(address) else cluster.embedded()


def _ask(storage: str, island: StoredIsland) -> None:
    if island.running:
        return  # `erase` refuses
    if not can_ask():
        raise CommandError("nothing was deleted: to delete the island, pass --yes", Exit.REFUSED)
    _show(storage, [island], err)
    confirm(f"Delete the island {island.name}? Its state will be lost.")


def _print(storage: str, name: str | None, found: list[StoredIsland], as_json: bool) -> None:
    if not found and name is not None:
        raise CommandError(f"no island {name!r} is stored in {storage}", Exit.REFUSED)
    if as_json:
        islands = [_json(island) for island in found]
        print_json({"storage": str(options.path("any")(storage).absolute()), "islands": islands})
    elif found:
        _show(storage, found, out)
    else:
        say(f"No island is stored in {storage}.")


def _json(island: StoredIsland) -> dict[str, Any]:
    return {
        "island": island.name,
        **fields_json(island, "running", "size", "missing", "problem"),
        "files": [fields_json(file) for file in island.files],
    }


def _show(storage: str, found: list[StoredIsland], console: Console) -> None:
    columns = ("island", "citizen", "seat", "node", "bytes", "committed up to", "checkpoint")
    rows = table(*columns, right=(4,))
    for island in found:
        for file in island.files:
            place = (island.name, file.citizen, file.seat or "", file.address)
            held = (f"{file.size:,}", str(file.top or ""), str(file.checkpoint or ""))
            rows.add_row(*map(cell, (*place, *held)))
    print_table(f"{storage}: {_amount(found)}", rows, _notes(found), console)


def _amount(found: Iterable[StoredIsland]) -> str:
    files = [file for island in found for file in island.files]
    many = "1 file" if len(files) == 1 else f"{len(files)} files"
    return f"{many}, {sum(file.size for file in files):,} bytes"


def _notes(found: Iterable[StoredIsland]) -> Iterator[str]:
    for island in found:
        if island.running:
            yield f"{island.name} is running: its files were not read"
        if island.problem is not None:
            yield f"{island.name} cannot start again: {island.problem}"
        for file in island.files:
            if file.problem is not None:
                yield f"{file.path} on {file.address}: {file.problem}"
