"""`paxos-ray backup`, `archive`, `verify`, `restore` and `release`: island state in files."""

from collections.abc import Iterable
from datetime import timedelta
from typing import Annotated, Any

import typer
from rich.table import Table

import paxos_ray
from paxos_ray.cli import folders, secret
from paxos_ray.cli.commands import islands
from paxos_ray.cli.commands.launch_options import ArchiveOptions, EncryptTo, LaunchOptions
from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.options import (
    IslandName,
    Json,
    Timeout,
    storage_directory,
)
from paxos_ray.cli.output.render import cell, fields_json, print_json, print_table, say, table

DecryptWith = Annotated[
    list[str] | None,
    typer.Option(
        "--decrypt-with",
        metavar="KEY_FILE",
        help="A file containing age private keys for decryption. Repeatable.",
    ),
]


def backup(
    target: IslandTarget,
    destination: Annotated[
        str,
        typer.Argument(
            metavar="TARGET",
            help="The backup's path or URL. With a trailing slash, the directory to write it to.",
        ),
    ],
    timeout: Timeout = 120.0,
    encrypt_to: EncryptTo = None,
) -> None:
    """Back up a running island's entire state to a file.

    The file can be on this machine or at a URL such as s3://bucket/shop.backup. Use `restore` to
    launch an island from it.
    """
    with target.attached() as island:
        written = island.backup(destination, timeout_s=timeout, encrypt_to=encrypt_to or None)
    url = paxos_ray.redact_url(written.url)
    if target.as_json:
        print_json({**fields_json(written), "url": url})
    else:
        say(f"The island {target.name} was written to {url}: {written.size:,} bytes.")
        if size := written.values_size:
            say(f"Keep {url}.values/ with it, which has {size:,} bytes of large values and arrays.")


def archive(
    url: Annotated[str, typer.Argument(metavar="URL", help="The path or URL of the archive.")],
    as_json: Json = False,
) -> None:
    """Show the points in time that can be restored from an archive.

    Each row is a continuous time range. Does not require a Ray cluster.
    """
    spans = paxos_ray.archived(url)
    url = paxos_ray.redact_url(url)
    if as_json:
        print_json({"url": url, "spans": _spans_json(spans)})
    else:
        print_table(f"archive {url}", _spans_table(spans), [] if spans else ["there is no archive"])


def verify(
    url: Annotated[
        str, typer.Argument(metavar="URL", help="The path or URL of a backup or an archive.")
    ],
    decrypt_with: DecryptWith = None,
    as_json: Json = False,
) -> None:
    """Read an entire backup or archive and report any corruption.

    Each row is a time range that can be restored. Does not require a Ray cluster or run any code
    from the files. Without --decrypt-with, only the ciphertext of encrypted files is checked.
    """
    result = secret.try_candidates(
        lambda key: paxos_ray.verify(url, decrypt_with=decrypt_with, secret=key)
    )
    url = paxos_ray.redact_url(url)
    age_s = None if result.age is None else result.age.total_seconds()
    if as_json:
        fields = fields_json(result, "is_intact", "files", "ciphertext_only", "problems", "notes")
        print_json({"url": url, "spans": _spans_json(result.spans), "age_s": age_s, **fields})
    else:
        latest = "Nothing can be restored."
        if age_s is not None:
            latest = f"The latest restorable moment is {timedelta(seconds=round(age_s))} old."
        summary = f"Files checked: {result.files:,}. Problems: {len(result.problems) or 'none'}."
        lines = [latest, *result.notes, summary, *result.problems]
        print_table(f"restorable from {url}", _spans_table(result.spans), lines)
    if not result.is_intact:
        raise typer.Exit(Exit.WRONG)


def _spans_json(spans: Iterable[paxos_ray.ArchivedSpan]) -> list[dict[str, Any]]:
    names = "island", "republic", "first", "last", "since", "until"
    return [fields_json(span, *names) for span in spans]


def _spans_table(spans: Iterable[paxos_ray.ArchivedSpan]) -> Table:
    rows = table("island", "since", "until", "first", "last")
    for span in spans:
        times = [f"{t.astimezone():%Y-%m-%d %H:%M:%S}" for t in (span.since, span.until)]
        rows.add_row(*map(cell, (span.island, *times, str(span.first), str(span.last))))
    return rows


def restore(
    name: IslandName,
    source: Annotated[
        str,
        typer.Argument(metavar="BACKUP", help="The path or URL of a backup or an archive."),
    ],
    storage: Annotated[
        str | None,
        storage_directory("Store the island in this directory on its nodes' disks."),
    ] = None,
    at: Annotated[
        str | None,
        typer.Option(
            "--at",
            metavar="MOMENT",
            help="The point to restore from an archive: a time such as '2026-01-31 15:00', or a "
            "log position such as 5/17. Defaults to the latest.",
        ),
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Continue even if rows or large values are missing, or if archived calls that "
            "originally succeeded now fail, for example because a module has changed.",
        ),
    ] = False,
    hold: Annotated[
        bool | None,
        typer.Option(
            "--hold/--no-hold",
            show_default=False,
            help="Hold hosts, timers and messages until `release`, so that you can inspect past "
            "state. With neither option, they start, with a warning if any are pending.",
        ),
    ] = None,
    decrypt_with: DecryptWith = None,
    *,
    options: LaunchOptions,
    archiving: ArchiveOptions,
) -> None:
    """Launch an island from a backup or an archive.

    In other respects, this works like `launch`; see its help. An island with this name must not
    already be running. Only restore backups that you trust, because they can execute code.
    """
    arguments = {
        **options.arguments(),
        **archiving.arguments(),
        "from_backup": source,
        "at": at,
        "decrypt_with": decrypt_with,
        "accept_loss": accept_loss,
        "hold": hold,
        "storage": storage,
    }
    islands.run(name, options.citizens, arguments, options.address, options.as_json)


def release(target: IslandTarget) -> None:
    """Resume an island that was restored with --hold.

    Its hosts start, its timers fire and its messages are delivered. Everything that came due in the
    meantime happens immediately. This cannot be undone.
    """
    with target.attached() as island:
        folders.require_program(target.name, "a release", "start it, and pass hold=False to embed")
        was_held = island.release(timeout_s=target.timeout)
    state = "released: its hosts, timers and messages start now" if was_held else "not held"
    target.report(f"The island {target.name} is {state}.", was_held=was_held)
