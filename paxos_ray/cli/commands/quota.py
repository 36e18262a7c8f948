"""The `quota` command and the `--quota` option."""

import re
from fractions import Fraction
from typing import Annotated

import typer

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.options import TIMEOUT_S, Address, IslandName, Json, Timeout
from paxos_ray.cli.output.render import cell, fields_json, print_json, print_table, say, table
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
    name: IslandName,
    size: Annotated[
        str | None,
        typer.Argument(
            metavar="SIZE", help="The new quota, such as 500MB or 2GiB, or `none` to remove it."
        ),
    ] = None,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
) -> None:
    """Show the quota and the largest objects, or set the quota.

    While the state is at its quota, calls that would grow it are rejected. Reads and deletions
    still work.
    """
    if size is not None:
        limit = None if size.lower() == "none" else parse_size(size)
        with cluster.running(address):
            secret.attach(name).set_quota(limit, timeout_s=timeout)
        if as_json:
            print_json({"island": name, "quota_bytes": limit})
        else:
            has = "no quota" if limit is None else f"a quota of {limit:,} bytes"
            say(f"The island {name} has {has} now.")
        return
    with cluster.running(address):
        status = secret.attach(name).status(timeout_s=timeout)
    if as_json:
        print_json({"island": name, **fields_json(status, *SIZE_FIELDS)})
        return
    rows = table("object", "bytes", right=[1])
    for each, size_bytes in status.object_bytes.items():
        rows.add_row(cell(each), cell(f"{size_bytes:,}"))
    print_table(name, rows, [state_size(status)])
