"""Names the run that occupies an actor, for the error raised when a wait times out behind it."""

from sys import maxsize
from typing import Final

from paxos_ray.durable.calling.run_waiting import describe_wait
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import BEGUN, RunRecord
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.wire.errors import PaxosError

MIN_TIMEOUT_S: Final = 0.1
"""A shorter wait is probably polling, which must not pay for a lookup each time."""

MAX_LOOKUP_S: Final = 0.1
"""How long the lookup may delay the error."""


async def describe_occupying_run(waiter: Waiter, actor: ActorName, timeout_s: float) -> str:
    """Return sentences to append to the error of a wait with this timeout.

    The result is empty if no run occupies the actor or the island does not respond promptly.
    """
    if timeout_s < MIN_TIMEOUT_S:
        return ""
    wanted = RunFilter(tuple(sorted(BEGUN)), key=actor.key)
    query = query_of(actor.group, Store.find_runs, wanted.plain(), maxsize, 1, False)
    try:
        response = await waiter.read(query, 0)
        found = await waiter.result(response, MAX_LOOKUP_S)
    except PaxosError:
        return ""
    records, *_ = fields_of(parser_of(Found)(found).runs)
    if not records:
        return ""
    run = parser_of(RunRecord)(records[0])
    method = f"{actor.group}[{decode_key(run.key)!r}].{run.method}"
    return f". Its actor is busy with the run {run.id!r} of {method}. {describe_wait(run)}"
