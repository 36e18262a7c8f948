"""The `quota` command and the `--quota` option."""

import re
from fractions import Fraction
from typing import Annotated

import typer

from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.output.render import cell, fields_json, print_table, table
from paxos_ray.cli.output.status_table import SIZE_FIELDS, state_size

QuotaOption = Annotated[
    str | None,
    typer.Option(
        "--quota",
        metavar="SIZE",
        help="Reject growth once the state reaches this size, such as 500MB or 2GiB.",
    ),
]


def parse_size(text: str | None) -> int | None:
    """Parse a size such as `1.5GB` into bytes, passing None through.

    Raises `typer.BadParameter` if the size is invalid.
    """
    if text is None:
        return None
    if found := re.fullmatch(
        r"(\d{1,18}(?:\.\d{1,9})?) *(?:([kmgt])(i?))?b?", text.strip().lower()
    ):
        number, prefix, binary = found.groups()
        unit = (1024 if binary else 1000) ** " kmgt".index(prefix or " ")
        if size := int(Fraction(number) * unit):
            return size
    raise typer.BadParameter(f"{text!r} is not a size above 0, such as 500MB or 2GiB")


def quota(
    target: IslandTarget,
    size: Annotated[
        str | None,
        typer.Argument(
            metavar="SIZE", help="The new quota, such as 500MB or 2GiB, or `none` to remove it."
        ),
    ] = None,
) -> None:
    """Show the quota and the largest objects, or set the quota.

    While the state is at its quota, calls that would grow it are rejected. Reads and deletions
    still work.
    """
    if size is not None:
        limit = None if size.lower() == "none" else parse_size(size)
        with target.attached() as island:
            island.set_quota(limit, timeout_s=target.timeout)
        has = "no quota" if limit is None else f"a quota of {limit:,} bytes"
        target.report(f"The island {target.name} has {has} now.", quota_bytes=limit)
        return
    with target.attached() as island:
        status = island.status(timeout_s=target.timeout)
    if target.as_json:
        target.print_json(**fields_json(status, *SIZE_FIELDS))
        return
    rows = table("object", "bytes", right=[1])
    for each, size_bytes in status.object_bytes.items():
        rows.add_row(cell(each), cell(f"{size_bytes:,}"))
    print_table(target.name, rows, [state_size(status)])
