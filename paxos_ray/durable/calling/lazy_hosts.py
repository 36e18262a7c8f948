"""Tells an embedded island which groups its process uses, since it starts their hosts only then."""

from __future__ import annotations

from collections.abc import Callable

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import Hosts

lazy_hosts: dict[Hosts, Callable[[str], None]] = {}
"""For the hosts of each embedded island, the function that takes the name of a used group. It is
for any thread, and does not wait. Frequent callers first check that there is any."""


def note_use(client: Client, group: str) -> None:
    """Something needs the hosts of a group."""
    if lazy_hosts and (notify := lazy_hosts.get(client.link.hosts)) is not None:
        notify(group)
