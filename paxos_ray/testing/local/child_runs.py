"""Detects steps that only wait for other runs and so need time to advance."""

from collections.abc import Iterator, Sequence

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.calling.run_waiting import awaited_topics
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.island_actors import HostIsland
from paxos_ray.durable.workflows.client.asking import StepWait, step_waits
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.schema.keys import encode_key
from paxos_ray.machines.actors.schema.run_rows import topic
from paxos_ray.machines.errors import MachineError


def wait_for_runs(client: Client, attempts: Sequence[Attempt], hosts: Sequence[Client]) -> bool:
    """Return whether all the attempts are blocked on other runs.

    Each must be waiting for a reply or for actors occupied by runs, and no result may be in flight
    to any of the `hosts` clients.
    """
    requests = step_waits.copy()
    asking = [wait for wait in requests.values() if any(wait.step is a.context for a in attempts)]
    if not all(_is_unanswered(client, wait) for wait in asking):
        return False
    reply_topics = {wait.topic for wait in requests.values()}
    targets = _targets(attempts)
    for attempt, awaited_actors in zip(attempts, targets, strict=True):
        if not awaited_actors and not any(wait.step is attempt.context for wait in asking):
            return False
    actors = {actor for each in targets for actor in each}
    for group in {group for group, _ in actors}:
        awaited = {each for host in hosts for each in awaited_topics(host, group)}
        for run in _open_runs(client, group):
            actors.discard(ActorName(group, encode_key(run.key)))
            awaited.discard(topic(encode_key(run.key), run.id))
        if awaited - reply_topics:
            return False
    return not actors and targets == _targets(attempts) and requests == step_waits


def _is_unanswered(client: Client, wait: StepWait) -> bool:
    try:
        return not isinstance(call_store(client, wait.query, None), bytes)
    except MachineError:  # the step is about to get this error
        return False


def _targets(attempts: Sequence[Attempt]) -> list[list[ActorName]]:
    return [each.context._current_wait().targets if each.context else [] for each in attempts]


def _open_runs(client: Client, group: str) -> Iterator[RunStatus]:
    actors, last = HostIsland(client).actors(group), None
    while page := actors.runs(("queued", "running", "waiting", "paused"), after=last):
        yield from page
        last = page[-1]
