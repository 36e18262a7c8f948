"""The parent and the children of a run, as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator
from sys import maxsize
from typing import TYPE_CHECKING, Any

from paxos_ray.cli.commands.actor_lookup import key_json

if TYPE_CHECKING:
    from paxos_ray import Run
    from paxos_ray.island.viewer import Family, Relative

_SHOWN_CHILDREN = 10


def family_of(run: Run[Any], is_whole: bool) -> Family:
    """The family of a run: with all children, or with the first ones."""
    return run._family(maxsize if is_whole else _SHOWN_CHILDREN)  # noqa: SLF001 - of this package


def family_lines(family: Family) -> Iterator[str]:
    """A line for the parent, each remark and each child, and one that counts the others."""
    if family.parent is not None:
        yield f"parent: {_text(family.parent)}"
    yield from family.remarks
    for child in family.children:
        yield f"child: {_text(child)}"
    if (others := family.total - len(family.children)) > 0:
        why = "see --all" if family.cursor else "not started yet"
        yield f"further children: {others:,} ({why})"


def family_json(family: Family) -> dict[str, Any]:
    """The fields `parent` and `children` of a JSON object."""
    parent = None if family.parent is None else _json(family.parent)
    return {"parent": parent, "children": list(map(_json, family.children))}


def _text(relative: Relative) -> str:
    group, run = relative
    return f"run {run.id!r} of {group}[{run.key!r}].{run.method}, {run.state}"


def _json(relative: Relative) -> dict[str, Any]:
    group, run = relative
    names = {"group": group, **key_json(run.key), "id": run.id}
    return {**names, "method": run.method, "state": run.state}
