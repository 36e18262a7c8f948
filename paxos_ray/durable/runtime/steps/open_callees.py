"""Inspects the runs that an undo's earlier steps gave up on.

A run that only waits for a signal may never end by itself. An undo that was passed that run is
probably meant to end it, so it waits for a reply only for `grace_s`. It still waits for a result,
which released programs read in their undos. An undo that cancels any run needs neither. All other
undos keep waiting, and their run's status says why.
"""

import asyncio
from contextlib import aclosing, suppress
from math import inf
from sys import maxsize
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.data.protocol import ActorName
from paxos_ray.durable.runtime.circles import follow_waits
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.client.request_names import only_signals_in
from paxos_ray.durable.workflows.steps import Attempt, SignalWait
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.rows import fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import BEGUN, ENDED, WAITING, RunRecord
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.machines.errors import ActorErased, UnknownObject, UnknownRun, WrongRunState

GONE: Final = UnknownRun, UnknownObject, WrongRunState, ActorErased
"""The errors that mean that a callee will do no more work."""

_SEARCH_TIMEOUT_S: Final = 5.0


async def signal_wait_of(client: Client, undo: Attempt, callee: Callee) -> SignalWait | None:
    """Return the wait of the callee's run, or of a run that it follows, for a signal or request."""
    if (record := await open_run(client, callee)) is None:
        return None
    if not (signals := _signals_of(record)):
        return await _indirect_wait(client, callee)
    step = undo.step
    run = Callee(callee.group, callee.key, record.id)
    is_limited = step.cancels_run or (callee.request_key and run in undo.passed_runs)
    grace_s = step.options.grace_s if is_limited else inf
    # The record may predate a request that the run is about to receive.
    return SignalWait(callee, run, signals, max(record.changed_ms, step.called_ms) + 1000 * grace_s)


async def _indirect_wait(client: Client, callee: Callee) -> SignalWait | None:
    """Find a run that only waits for signals, and that the callee awaits or is queued behind."""
    waits = follow_waits(client, [ActorName(callee.group, callee.key)], is_complete=True)
    with suppress(Exception):  # a host did not respond, and the search is repeated later
        async with asyncio.timeout(_SEARCH_TIMEOUT_S), aclosing(waits):
            async for (*_, (group, key, _)), targets in waits:
                record = None if targets else await open_run(client, Callee(group, key))
                if record is not None and (signals := _signals_of(record)):
                    return SignalWait(callee, Callee(group, key, record.id), signals, inf)
    return None


def _signals_of(record: RunRecord) -> str:
    return only_signals_in(record.note) if record.state == WAITING else ""


async def recheck_overdue(client: Client, runner: Runner, undo: Attempt) -> None:
    """Make an undo wait again for the `overdue` callees that have resumed."""
    step = undo.step
    earlier = step.overdue
    waits = [await signal_wait_of(client, undo, wait.callee) for wait in earlier]
    step.overdue = [wait for wait in waits if wait and wait.due_ms <= runner.now_ms()]
    step.exempt -= {wait.callee for wait in earlier} - {wait.callee for wait in step.overdue}


async def open_run(client: Client, callee: Callee) -> RunRecord | None:
    """Return the run that an unfinished callee depends on. A call depends on its actor's run."""
    group, key, id = callee.run
    with suppress(*GONE):
        if callee.request_key:
            request = query_of(group, Store.request_reply, key, id, callee.request_key)
            reply = await ask_island(client, request)
            return None if isinstance(reply, bytes) else parser_of(RunRecord)(reply)
        if id:
            fields = await ask_island(client, query_of(group, Store.run, key, id, False))
            record = parser_of(RunRecord)(fields)
            return None if record.state in ENDED else record
        wanted = RunFilter(tuple(sorted(BEGUN)), key=key).plain()
        found = await ask_island(
            client, query_of(group, Store.find_runs, wanted, maxsize, 1, False)
        )
        records, *_ = fields_of(parser_of(Found)(found).runs)
        return parser_of(RunRecord)(records[0]) if records else None
    return None
