"""The tags that identify message types in version 4 and later.

A type keeps its tag even if its class moves, and a deleted type's tag is never reused.
Add new types at the end, with new tags.
"""

from functools import cache
from importlib import import_module

_TABLE = """
 1 core.position    Position Ballot
 3 core.log         Entry
 4 core.government  Citizen Government
 6 core.messages    Report Register Synchronize Write Prepare Accept Received Promised Refused
15 core.messages    Behind Lacks Exiled Denied
19 wire.messages    RelayedCall
21 wire.messages    CallResult ClientAnswer QueryRequest ReplicaRoster
25 wire.messages    QueryAnswer SessionOpened Bundle TurnResult Record
30 wire.settings    Limits Settings Autoscale TargetSize
34 wire.reports     Identity Holdings InitialState Introduction CitizenReport Progress
40 wire.reports     IslandReport Digests Divergence Node InstallProgress DeputyReport
"""
"""Each row lists a first tag, a module and type names. The types have consecutive tags."""

TAGS: dict[str, int] = {}
"""Tags by class name."""

_MODULES: dict[int, tuple[str, str]] = {}

for _row in _TABLE.strip().splitlines():
    _first, _module, *_names = _row.split()
    for _tag, _name in enumerate(_names, int(_first)):
        TAGS[_name] = _tag
        _MODULES[_tag] = f"paxos_ray.{_module}", _name


@cache
def class_of(tag: int) -> type:
    """Return the class for a tag, or raise `KeyError` if this release does not know it."""
    module, name = _MODULES[tag]
    cls: type = getattr(import_module(module), name)
    return cls


def classes_of(module: str) -> list[type]:
    """Return the tagged types that a module defines."""
    return [class_of(tag) for tag, (home, _) in _MODULES.items() if home == module]
