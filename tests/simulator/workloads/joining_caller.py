"""A caller whose starts may join an open run, and the checks on the runs that it gets.

Its writes apply immediately, like the operator's: the log is atomic, so concurrent calls differ
only in where they fall between the hosts' commits.
"""

from collections.abc import Container
from typing import Final, NamedTuple

from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.attribute_rows import GivenAttributes
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.run_rows import ENDED, RunRecord, topic
from paxos_ray.machines.operations import Operation, encode_pass, with_key
from tests.simulator.workloads.actor_ledger import GROUP
from tests.simulator.workloads.workflow_ledger import WORKFLOW, WorkflowIsland
from tests.simulator.world.monitor import Violation

ONE_RUN: Final = "joins give one run"
SAME_RUN: Final = "a repeated join gets the same run"
"""The names of the checks."""

_HOUR_MS: Final = 3_600_000


class Join(NamedTuple):
    """A `start`, the `run` that it got, and whether it has an idempotency key."""

    start: Operation
    run: RunRecord
    has_key: bool


def start_or_join(
    island: WorkflowIsland,
    key: str,
    has_key: bool,
    ruled_out: Container[int] | None = None,
    attributes: GivenAttributes | None = None,
) -> Join:
    """Start or join a run, repeatably by either an idempotency key or its run ID.

    With `ruled_out`, this is a `"join_queued"` start, which must join no run with those numbers.
    """
    job = island.ledger.job(WORKFLOW, key, "a joining caller")
    job.size = len(job.payload)
    island.ledger.made(job)
    job.refused = True  # its arguments must not reach a run unless it creates one
    own_id = f"run {job.id}"
    start: Operation = change_of(
        GROUP,
        Store.start_run,
        key,
        own_id,
        WORKFLOW,
        job.payload,
        digest=b"" if has_key else job.payload,
        is_committed=False,
        attributes=attributes and plain_row(attributes),
        joins=True,
        only_queued=ruled_out is not None,
    )
    if has_key:
        start = with_key(start, topic(key, own_id), _HOUR_MS, job.payload)
    before = _open_runs(island, key)
    allowed = [
        run
        for run in before.values()
        if run.number not in (ruled_out or ()) and not island.awaits_cancellation(run)
    ]
    _, id = island.apply(start)
    after = _open_runs(island, key)
    job.refused = id != own_id
    if id == own_id:  # a run that has received its cancellation may still be cleaning up
        is_right = all(map(island.was_cancelled, allowed)) and after.keys() == {*before, id}
    else:
        is_right = before.get(id) in allowed and after == before
    if not is_right:
        raise Violation(ONE_RUN, f"{job} gets {id}, and turns {before} into {after}")
    created = "run by join behind another" if before else "run by join"
    island.ledger.counts[f"join of a {after[id].state} run" if id in before else created] += 1
    return Join(start, after[id], has_key)


def repeat_join(island: WorkflowIsland, join: Join) -> None:
    """Send a start again, and check that it gets the same run."""
    island.append(encode_pass())  # or the start's own entry could expire the run
    before = island.runs()
    if not join.has_key and all(other.number != join.run.number for other in before):
        return  # a run ID is free again once its run is deleted
    _, id = island.apply(join.start)
    if id != join.run.id or len(island.runs()) > len(before):
        raise Violation(SAME_RUN, f"a start got {join.run.id} of {join.run.key}, and now gets {id}")
    island.ledger.counts["repeated join"] += 1


def _open_runs(island: WorkflowIsland, key: str) -> dict[str, RunRecord]:
    return {run.id: run for run in island.runs() if run.key == key and run.state not in ENDED}
