"""The limits that docs/streams.md and docs/types.md state match the code."""

import re
from dataclasses import fields
from pathlib import Path

from paxos_ray import Limits
from paxos_ray.machines.values.limits import MAX_BYTES, MAX_DEPTH, MAX_PARTS

DOCS = Path(__file__).resolve().parents[2] / "docs"


def test_each_limit_has_the_default_that_the_table_states() -> None:
    rows = re.findall(
        r"^\| `(\w+)` \| ([\d,]+)( MiB)? \|", (DOCS / "streams.md").read_text(), re.MULTILINE
    )
    stated = {name: int(number.replace(",", "")) << 20 * bool(mib) for name, number, mib in rows}
    names = {field.name for field in fields(Limits)} - {"alarm"}
    assert stated == {name: getattr(Limits(), name) for name in names}


def test_values_can_be_as_large_as_the_page_states() -> None:
    text = " ".join((DOCS / "types.md").read_text().split())
    assert f"nested {MAX_DEPTH} levels deep" in text
    assert f"{MAX_PARTS:,} parts with {MAX_BYTES >> 20} MiB of text and bytes" in text
