"""An MkDocs hook that warns about public members missing from the built reference.

A member is silently omitted if a `members` list leaves it out or the source hides it.
"""

import dis
import inspect
import logging
import pkgutil
import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

LOG = logging.getLogger("mkdocs.hooks.members")


def on_post_build(*, config: Any) -> None:
    """Check the reference's anchors against the classes it documents."""
    sources = "\n".join(page.read_text() for page in Path(config.docs_dir, "api").glob("*.md"))
    html = "\n".join(page.read_text() for page in Path(config.site_dir, "api").rglob("*.html"))
    (default,) = config.plugins["mkdocstrings"].config.handlers["python"]["options"]["filters"]
    entries = re.findall(r'::: (.+)(?:\s+options:\s+filters: \["(.+)"\])?', sources)
    internal = {name: (own or default).removeprefix("!") for name, own in entries}
    for name in missing(internal, set(re.findall(r' id="([\w.]+)"', html))):
        LOG.warning("the reference is missing %s", name)


def missing(internal: dict[str, str], anchors: set[str]) -> Iterator[str]:
    """Yield the public members that have no anchor in their class or a base class.

    `internal` maps each entry's name to a pattern matching the members it omits on purpose.
    """
    entries = {}
    for name in internal:
        # The entry's extra may not be installed. MkDocs itself reports a wrong name.
        with suppress(ImportError, AttributeError):
            entries[name] = pkgutil.resolve_name(name)
    for name, cls in entries.items():
        if not isinstance(cls, type):
            continue
        bases = [base for base in cls.__mro__ if base.__module__.startswith("paxos_ray")]
        places = [place for place, entry in entries.items() if entry in bases]
        members = {member for base in bases for member in _members_of(base)}
        for member in sorted(members):
            is_shown = any(f"{place}.{member}" in anchors for place in places)
            if not is_shown and not re.search(internal[name], member):
                yield f"{name}.{member}"


def _members_of(cls: type) -> Iterator[str]:
    """Yield the names a class defines or annotates, and the attributes its constructor sets."""
    yield from (*vars(cls), *get_annotations(cls, format=Format.FORWARDREF))
    if inspect.isfunction(constructor := vars(cls).get("__init__")):
        for owner, access in pairwise(dis.get_instructions(constructor)):
            if owner.argval == "self" and access.opname == "STORE_ATTR":
                yield access.argval
