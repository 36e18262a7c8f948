"""Finds out whether steps only wait for other runs, so that time must pass for them to end."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.run_waiting import awaited_topics
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import topic


def wait_for_runs(client: Client, attempts: Sequence[Attempt], hosts: Sequence[Client]) -> bool:
    """Whether each of these attempts waits for actors that runs occupy, and no result is on its
    way to one of the clients of the `hosts`."""
    targets = _targets(attempts)
    if not all(targets):
        return False
    actors = {actor for each in targets for actor in each}
    for group in {group for group, _ in actors}:
        awaited = {each for host in hosts for each in awaited_topics(host, group)}
        for run in _open_runs(client, group):
            actors.discard(ActorName(group, encode_key(run.key)))
            awaited.discard(topic(encode_key(run.key), run.id))
        if awaited:
            return False
    return not actors and targets == _targets(attempts)


def _targets(attempts: Sequence[Attempt]) -> list[list[ActorName]]:
    return [each.context._current_wait().targets if each.context else [] for each in attempts]


def _open_runs(client: Client, group: str) -> Iterator[RunStatus]:
    actors, last = HostIsland(client).actors(group), None
    while page := actors.runs(("queued", "running", "waiting", "paused"), after=last):
        yield from page
        last = page[-1]
