"""The tags that stand for types in messages, from version 4 on.

A type keeps its tag for ever, wherever its class moves. New types get new tags, at the end."""

from __future__ import annotations

from functools import cache
from importlib import import_module

_TABLE = """
 1 core.position    Position Ballot
 3 core.log         Entry
 4 core.government  Citizen Government
 6 core.messages    Report Register Synchronize Write Prepare Accept Received Promised Refused
15 core.messages    Behind Lacks Exiled Denied
19 wire.messages    RelayedCall PulseRequest CallResult ClientAnswer QueryRequest ReplicaRoster
25 wire.messages    QueryAnswer SessionOpened Bundle TurnResult Record
30 wire.settings    Limits Settings Autoscale TargetSize
34 wire.reports     Identity Holdings InitialState Introduction CitizenReport Progress
40 wire.reports     IslandReport Digests Divergence Node InstallProgress DeputyReport
"""
"""The tag of the first type in a row, the module of all types in the row, and their names. Each
type has the next tag after that of the type before it."""

TAGS: dict[str, int] = {}
"""The tag of each class, by its name."""

_MODULES: dict[int, tuple[str, str]] = {}

for _row in _TABLE.strip().splitlines():
    _first, _module, *_names = _row.split()
    for _tag, _name in enumerate(_names, int(_first)):
        TAGS[_name] = _tag
        _MODULES[_tag] = f"paxos_ray.{_module}", _name


@cache
def class_of(tag: int) -> type:
    """The class that has this tag. Raises `KeyError` for one that this release does not know."""
    module, name = _MODULES[tag]
    cls: type = getattr(import_module(module), name)
    return cls


def classes_of(module: str) -> list[type]:
    """The tagged types that this module defines."""
    return [class_of(tag) for tag, (home, _) in _MODULES.items() if home == module]
