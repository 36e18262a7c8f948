"""The tables that link a run's sheet to its parent and children."""

from typing import TYPE_CHECKING

from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.actor_links import actor_link, run_link
from paxos_ray.cli.ui.sheets import Cell, Table, link

if TYPE_CHECKING:
    from paxos_ray.island.viewer import Family, Relative

_COLUMNS = ["Run", "Group", "Actor", "Method", "State"]


def family_tables(family: Family, tones: dict[str, str]) -> list[Table]:
    """Build a run's parent and child tables, if any. `tones` maps states to colors."""

    def row(relative: Relative) -> list[Cell]:
        group, run = relative
        return [
            run_link(group, run.key, run.id),
            link(group, object=group),
            actor_link(group, run.key),
            {"code": texts.plain(run.method)},
            {"text": run.state, "tone": tones.get(run.state, "neutral")},
        ]

    tables = []
    if family.parent is not None:
        remarks = " ".join(f"{remark.capitalize()}." for remark in family.remarks)
        tables.append(Table("Parent", _COLUMNS, [row(family.parent)], "", remarks))
    if family.total:
        rows = list(map(row, family.children))
        note = ""
        if len(rows) < family.total:
            note = f"Showing {len(rows):,} of {family.total:,}. "
            note += "`paxos-ray runs show --all` lists all that have started."
        tables.append(Table("Children", _COLUMNS, rows, "None has started yet.", note))
    return tables
