"""The status of a group of durable actors."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class HostStatus:
    """One host. Its `node_id` and `pid` are None while it starts. It owns `slots` of the 128 parts
    of the keys. An `outdated` one runs earlier code, and is about to be replaced."""

    id: str
    node_id: str | None
    pid: int | None
    slots: int
    outdated: bool


@dataclass(frozen=True, slots=True)
class ActorsStatus:
    """The status of the actors called `name`, of the class `class_name`.

    - `version`: counts the deployments.
    - `actors`: how many exist.
    - `wanted_hosts`, `hosts`: how many there should be, and those that there are.
    - `settled`: whether these are all, have the current code, and own all slots.
    - `waiting`, `dead`: the numbers of messages; `max_waiting` is the limit of both together.
    - `timers`: the number of timers and delayed messages.
    - `error`: why the last host could not start, if so.
    - `failed_migrations`: the first error of each migration that has failed for some actor.
    """

    name: str
    class_name: str
    version: int
    actors: int
    wanted_hosts: int
    hosts: tuple[HostStatus, ...]
    settled: bool
    waiting: int
    dead: int
    max_waiting: int
    timers: int
    error: str | None
    failed_migrations: tuple[str, ...]


def status_of(name: str, summary: Mapping[str, Any]) -> ActorsStatus:
    """The status, from the `summary` of a store."""
    hosts = tuple(
        HostStatus(id, node or None, pid if node else None, slots, version != summary["version"])
        for id, version, node, pid, slots in summary["hosts"]
    )
    return ActorsStatus(
        name=name,
        class_name=summary["class"],
        wanted_hosts=summary["wanted"],
        hosts=hosts,
        error=summary["error"] and summary["error"][1],
        failed_migrations=tuple(summary["failed migrations"].values()),
        **{field: summary[field] for field in _AS_THEY_ARE},
    )


_AS_THEY_ARE = ("version", "actors", "settled", "waiting", "dead", "max_waiting", "timers")
