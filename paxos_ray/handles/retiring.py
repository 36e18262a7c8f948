"""Deletes an object by name, including the kinds that are stored in maps with other names."""

from paxos_ray.client.client import Client
from paxos_ray.handles.large_map import LargeMap
from paxos_ray.handles.map import Map
from paxos_ray.handles.objects import REGISTRY_TIMEOUT_S, retire
from paxos_ray.handles.shares import MAP_PREFIX, is_share
from paxos_ray.machines.errors import UnknownObject


def retire_any(client: Client, name: str) -> None:
    """See `Island.retire`."""
    try:
        retire(client, name)
    except UnknownObject:
        was_retired = _retire_large_map(client, name) or _retire_share(client, name)
        if not was_retired:
            raise


def _retire_large_map(client: Client, name: str) -> bool:
    large_map = LargeMap(client, name)
    if not large_map.count(timeout_s=REGISTRY_TIMEOUT_S):
        return False  # `clear` would create the map that stores the keys
    large_map.clear(timeout_s=REGISTRY_TIMEOUT_S)
    return True


def _retire_share(client: Client, name: str) -> bool:
    if not is_share(Map(client, MAP_PREFIX + name), REGISTRY_TIMEOUT_S):
        return False
    retire(client, MAP_PREFIX + name)
    return True
