"""Tells an embedded island which groups its process uses, so it can start their hosts lazily."""

from collections.abc import Callable

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import Hosts

lazy_hosts: dict[Hosts, Callable[[str], None]] = {}
"""Maps each embedded island's hosts to a callback that takes the name of a group in use.

The callbacks are thread-safe and never block. Hot paths first check whether this dict is empty.
"""


def note_use(client: Client, group: str) -> None:
    """Report that a group's hosts are needed."""
    if lazy_hosts and (notify := lazy_hosts.get(client.link.hosts)) is not None:
        notify(group)
