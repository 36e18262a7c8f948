"""Formats a run's parent and children as text and JSON."""

from collections.abc import Iterator
from sys import maxsize
from typing import TYPE_CHECKING, Any

from paxos_ray.cli.commands.actor_lookup import key_json

if TYPE_CHECKING:
    from paxos_ray import Run
    from paxos_ray.island.viewer import Family, Relative

_SHOWN_CHILDREN = 10


def family_of(run: Run[Any], is_whole: bool) -> Family:
    """Return a run's family, with only the first few children unless `is_whole`."""
    return run._family(maxsize if is_whole else _SHOWN_CHILDREN)  # noqa: SLF001 - same package


def family_lines(family: Family) -> Iterator[str]:
    """Yield lines for the parent, remarks, children and number of omitted children."""
    if family.parent is not None:
        yield f"parent: {_text(family.parent)}"
    yield from family.remarks
    for child in family.children:
        yield f"child: {_text(child)}"
    if (others := family.total - len(family.children)) > 0:
        why = "see --all" if family.cursor else "not started yet"
        yield f"more children: {others:,} ({why})"


def family_json(family: Family) -> dict[str, Any]:
    """Return the `parent` and `children` JSON fields."""
    parent = None if family.parent is None else _json(family.parent)
    return {"parent": parent, "children": list(map(_json, family.children))}


def _text(relative: Relative) -> str:
    group, run = relative
    return f"run {run.id!r} of {group}[{run.key!r}].{run.method}, {run.state}"


def _json(relative: Relative) -> dict[str, Any]:
    group, run = relative
    names = {"group": group, **key_json(run.key), "id": run.id}
    return {**names, "method": run.method, "state": run.state}
