"""`paxos-ray storage ls`, `check` and `erase`: manage stored islands' files."""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, options
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import ClusterAddress, IslandName, Json, Yes, storage_directory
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

    from paxos_ray import StoredIsland


Storage = Annotated[
    str,
    storage_directory("The directory that the islands were launched with."),
]
MaybeName = Annotated[
    str | None,
    typer.Argument(metavar="ISLAND", help="The name of the island. Defaults to all islands."),
]


def ls(
    storage: Storage, name: MaybeName = None, address: ClusterAddress = None, as_json: Json = False
) -> None:
    """List stored islands and their files.

    Searches every node in the Ray cluster, or this machine if no cluster is running.
    """
    with _cluster_to_search(address):
        islands = paxos_ray.stored_islands(storage, name)
    _print(storage, name, islands, as_json)


def check(
    storage: Storage, name: MaybeName = None, address: ClusterAddress = None, as_json: Json = False
) -> None:
    """Verify all files and large values of stored islands and report any corruption.

    Running islands are skipped. The others cannot be launched during the check.
    """
    with _cluster_to_search(address):
        islands = paxos_ray.stored_islands(storage, name, check=True)
    _print(storage, name, islands, as_json)
    if any(island.problem or any(file.problem for file in island.files) for island in islands):
        raise typer.Exit(Exit.WRONG)


def erase(
    name: IslandName,
    storage: Storage,
    yes: Yes = False,
    address: ClusterAddress = None,
    as_json: Json = False,
) -> None:
    """Delete a stored island's files. Its state is lost.

    The island must not be running.
    """
    with _cluster_to_search(address):
        for island in () if yes else paxos_ray.stored_islands(storage, name):
            _confirm_erase(storage, island)
        erased = paxos_ray.erase(name, storage)
    say(f"The island {name} was deleted from {storage}: {_amount([erased])}.")
    if erased.missing:
        say(
            f"These voters had no file here: {', '.join(erased.missing)}. If their nodes "
            "come back, run the command again."
        )
    if as_json:
        print_json(_json(erased))


def _cluster_to_search(address: str | None) -> AbstractContextManager[object]:
    """Use the running cluster, or start one on this machine if there is none."""
    folders.refuse(address, "pass the directory with --storage, not --address", code=Exit.USAGE)
    return cluster.running_or_new(address)


def _confirm_erase(storage: str, island: StoredIsland) -> None:
    if island.running:
        return  # `erase` rejects a running island
    if not can_ask():
        raise CommandError("nothing was deleted: to delete the island, pass --yes", Exit.REFUSED)
    _show(storage, [island], err)
    confirm(f"Delete the island {island.name}? Its state will be lost.")


def _print(storage: str, name: str | None, islands: list[StoredIsland], as_json: bool) -> None:
    if not islands and name is not None:
        raise CommandError(f"no island {name!r} is stored in {storage}", Exit.REFUSED)
    if as_json:
        islands_json = [_json(island) for island in islands]
        print_json(
            {"storage": str(options.path("any")(storage).absolute()), "islands": islands_json}
        )
    elif islands:
        _show(storage, islands, out)
    else:
        say(f"No island is stored in {storage}.")


def _json(island: StoredIsland) -> dict[str, Any]:
    return {
        "island": island.name,
        **fields_json(island, "running", "size", "missing", "problem"),
        "files": [fields_json(file) for file in island.files],
    }


def _show(storage: str, islands: list[StoredIsland], console: Console) -> None:
    columns = ("island", "citizen", "seat", "node", "bytes", "committed up to", "checkpoint")
    rows = table(*columns, right=(4,))
    for island in islands:
        for file in island.files:
            location = (island.name, file.citizen, file.seat or "", file.address)
            contents = (f"{file.size:,}", str(file.top or ""), str(file.checkpoint or ""))
            rows.add_row(*map(cell, (*location, *contents)))
    print_table(f"{storage}: {_amount(islands)}", rows, _notes(islands), console)


def _amount(islands: Iterable[StoredIsland]) -> str:
    files = [file for island in islands for file in island.files]
    count = "1 file" if len(files) == 1 else f"{len(files)} files"
    return f"{count}, {sum(file.size for file in files):,} bytes"


def _notes(islands: Iterable[StoredIsland]) -> Iterator[str]:
    for island in islands:
        if island.running:
            yield f"{island.name} is running: its files were not read"
        if island.problem is not None:
            yield f"{island.name} cannot start again: {island.problem}"
        for file in island.files:
            if file.problem is not None:
                yield f"{file.path} on {file.address}: {file.problem}"
