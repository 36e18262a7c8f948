"""`paxos-ray backup` and `restore`: the state of an island in a file."""

from __future__ import annotations

from typing import Annotated

import typer

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import islands
from paxos_ray.cli.options import Address, IslandName, Json, Record, Timeout
from paxos_ray.cli.output.render import cell, fields_json, print_json, print_table, say, table


def backup(
    name: IslandName,
    target: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="The path or the URL of the file, or of a folder for it, which ends with a slash.",
        ),
    ],
    address: Address = None,
    timeout: Timeout = 120.0,
    as_json: Json = False,
) -> None:
    """Write the whole state of an island to a file, while it runs.

    The file is on this machine, or at a URL such as s3://bucket/shop.backup. `restore` launches an
    island with it.
    """
    with cluster.running(address):
        made = secret.attach(name).backup(target, timeout_s=timeout)
    url = paxos_ray.redact_url(made.url)
    if as_json:
        print_json({**fields_json(made), "url": url, "written_at": made.written_at.isoformat()})
    else:
        say(f"The island {name} was written to {url}: {made.size:,} bytes.")


def archive(
    url: Annotated[str, typer.Argument(metavar="URL", help="The URL or the path of the archive.")],
    as_json: Json = False,
) -> None:
    """Show which moments `restore` can bring back from an archive.

    Each row is a time without a gap. This needs no Ray cluster.
    """
    found = paxos_ray.archived(url)
    url = paxos_ray.redact_url(url)
    if as_json:
        spans = [
            {
                **fields_json(span, "island", "republic", "first", "last"),
                "since": span.since.isoformat(),
                "until": span.until.isoformat(),
            }
            for span in found
        ]
        print_json({"url": url, "spans": spans})
        return
    shown = table("island", "since", "until", "first", "last")
    for span in found:
        times = [f"{t.astimezone():%Y-%m-%d %H:%M:%S}" for t in (span.since, span.until)]
        shown.add_row(*map(cell, (span.island, *times, str(span.first), str(span.last))))
    print_table(f"archive {url}", shown, [] if found else ["there is no archive"])


def restore(
    name: IslandName,
    source: Annotated[
        str,
        typer.Argument(metavar="BACKUP", help="The path or the URL of a backup or an archive."),
    ],
    citizens: islands.Citizens = 3,
    record: Record = None,
    storage: Annotated[
        str | None,
        typer.Option(
            metavar="DIR", help="Store the island in this directory, on the disks of its nodes."
        ),
    ] = None,
    storage_sync: islands.StorageSync = True,
    storage_shared: islands.StorageShared = False,
    at: Annotated[
        str | None,
        typer.Option(
            metavar="MOMENT",
            help="The moment of an archive to bring back: a time such as '2026-01-31 15:00', or a "
            "position of the log such as 5/17. By default the last one.",
        ),
    ] = None,
    archive: islands.Archive = None,
    keep: islands.Keep = 7.0,
    address: Address = None,
    timeout: Timeout = 120.0,
    as_json: Json = False,
    lines: islands.Lines = True,
    ports: islands.Ports = None,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Go on even if calls in the log of an archive fail that did not before, as when a "
            "module has changed.",
        ),
    ] = False,
) -> None:
    """Launch an island with the state in a backup, or in an archive.

    The command does the same as `launch`, which describes it. An island of this name must not run
    already. Open only backups that you trust: they can run code.
    """
    options = {
        "from_backup": source,
        "at": at,
        "accept_loss": accept_loss,
        "record": record,
        "storage": storage,
        "storage_sync": storage_sync,
        "storage_shared": storage_shared,
        **islands.archive_options(archive, keep),
        **islands.line_options(lines, ports),
        "timeout_s": timeout,
    }
    islands.run(name, citizens, options, address, as_json)
