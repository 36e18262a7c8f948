"""Makes an undo wait for the runs, requests and calls that earlier steps abandoned.

This is part of the rule "undo waits". An asked run may itself be waiting for the run that asked it,
as when a child asks its parent. The reply would then never come, so the undo starts with a warning.

Inspects the runs that an undo's earlier steps gave up on.

A run that only waits for a signal may never end by itself. An undo that was passed that run is
probably meant to end it, so it waits for a reply only for `grace_s`. It still waits for a result,
which released programs read in their undos. An undo that cancels any run needs neither. All other
undos keep waiting, and their run's status says why.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress
from functools import partial
from itertools import chain
from math import inf
from sys import maxsize
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.flow_control import CALL_BYTES
from paxos_ray.client.home import own_gateways
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.caller import ActorCaller
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.pending_calls import Call
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.calling.run_waiting import reply_to_request, taken_reply, taken_run
from paxos_ray.durable.data.protocol import BARRIER, ActorName
from paxos_ray.durable.runtime.circles import follow_waits, is_waiting_for
from paxos_ray.durable.runtime.detached.process_waits import awaited_runs_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.workflows.client.request_names import only_signals_in
from paxos_ray.durable.workflows.steps import Attempt, SignalWait
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import Plain, fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import BEGUN, ENDED, WAITING, RunRecord
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter
from paxos_ray.machines.actors.schema.step_rows import Callee, StepCallee
from paxos_ray.machines.errors import ActorErased, UnknownObject, UnknownRun, WrongRunState
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import PaxosError

type Advise = Callable[[Attempt, str], None]
"""Sets an undo's `advice` and updates its run's status."""

_CHECK_INTERVAL_S: Final = 0.5  # polled: no event signals that the undo was stopped or released
_SEARCH_BACKOFF_S: Final = (0.2, 5.0)

_CIRCULAR_WARNING: Final = (
    "starts its undo {} although {} is unanswered, because that run is waiting for this one. It "
    "may still handle the request after the undo. To prevent that, have it reply before it waits"
)
_SIGNAL_WARNING: Final = (
    "starts its undo {} because {} has waited only for {} for grace_s. Unless the undo ends that "
    "run, it may still do its work. To skip this wait, use the run's cancel method as the undo"
)

GONE: Final = UnknownRun, UnknownObject, WrongRunState, ActorErased
"""The errors that mean that a callee will do no more work."""

_SEARCH_TIMEOUT_S: Final = 5.0


async def read_detached_callees(client: Client, group: str, undo: Attempt) -> None:
    """Add the callees that detached attempts abandoned to `undo.awaited`."""
    callees = undo.detached_callees
    assert callees is not None
    async for row, is_given_up in _stored_callees(client, group, undo):
        if is_given_up and row not in callees.seen:
            callees.seen.add(row)
            callees.open[row] = row.callee


async def all_targets(client: Client, group: str, attempts: list[Attempt]) -> list[ActorName]:
    """Return the actors that one run's attempts are waiting for.

    Returns none while any attempt is doing work of its own, which may lead to a reply.
    """
    targets = {attempt.step.tag: awaited_runs_of(attempt) for attempt in attempts}
    if any(attempt.is_detached for attempt in attempts):
        async for row, is_given_up in _stored_callees(client, group, attempts[0]):
            if row.callee.request_key and not is_given_up and row.tag in targets:
                targets[row.tag].append(ActorName(row.callee_group, row.callee_key))
    return list(chain.from_iterable(targets.values())) if all(targets.values()) else []


async def _stored_callees(
    client: Client, group: str, attempt: Attempt
) -> AsyncIterator[tuple[StepCallee, bool]]:
    """Yield the `ActorSteps.callees` of an attempt's run."""
    after: list[Plain[StepCallee]] = []
    while True:
        query = query_of(group, Store.step_callees, attempt.actor.key, attempt.run_id, after)
        page = await ask_island(client, query)
        if not page:
            return
        for fields, is_given_up in page:
            yield parser_of(StepCallee)(fields), is_given_up
            after = [fields]


async def await_callees(client: Client, runner: Runner, undo: Attempt, advise: Advise) -> None:
    """Wait until the callees in `undo.awaited` finish or the undo is stopped."""
    while undo.awaited_callee is not None:
        await _await_each(client, runner, undo, advise)
        if undo.is_over or client.closed:
            return
        await recheck_overdue(client, runner, undo)
    for wait in undo.step.overdue if undo.refusal is None else ():  # unless it is put back
        values = undo.method, wait.run, wait.signals
        runner.report_mistake(undo.actor.key, undo.run_id, _SIGNAL_WARNING, *values)


async def _await_each(client: Client, runner: Runner, undo: Attempt, advise: Advise) -> None:
    for callees in undo.awaited:
        for wait, callee in callees.copy().items():
            if wait not in callees:  # another undo already saw it finish
                continue
            if undo.step.skips(callee):
                continue
            owner = Parent(runner.name, undo.actor.key, undo.run_id, is_cleanup=True)
            waits = [
                _end_of(client, wait, Dependency(client.island_id, callee, None, owner)),
                _until_exempt(client, runner, undo, callee, advise),
            ]
            if callee.request_key:
                waits.append(_until_circular(client, runner, undo, callee))
            # The caller handles their errors, which `spawn` would also log.
            tasks = [asyncio.create_task(each) for each in waits]
            try:
                done: set[asyncio.Task[None]] = set()
                while wait in callees and not done:
                    if undo.is_over or client.closed:
                        return
                    done, _ = await asyncio.wait(
                        tasks, timeout=_CHECK_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
                    )
                for task in done:
                    task.result()
            finally:
                for task in tasks:
                    task.cancel()
            if not undo.step.skips(callee):
                if done and undo.watched is not None:
                    undo.watched.add_ended(callee)
                callees.pop(wait, None)
            advise(undo, "")


async def _until_exempt(
    client: Client, runner: Runner, undo: Attempt, callee: Callee, advise: Advise
) -> None:
    """Keep an undo's advice current until its `SignalWait` is due, and then exempt the callee."""
    backoff = Backoff(*_SEARCH_BACKOFF_S)
    while True:
        wait = await signal_wait_of(client, undo, callee)
        if wait is not None and wait.due_ms <= runner.now_ms():
            break
        advise(undo, "" if wait is None else wait.advice)
        await asyncio.sleep(backoff.next_s())
    undo.step.overdue = [*undo.step.overdue, wait]
    undo.step.exempt |= {callee}


async def _end_of(client: Client, wait: object, dependency: Dependency) -> None:
    """Wait for a callee to finish. Raises an error if that cannot be confirmed."""
    if isinstance(wait, Response):
        with suppress(Exception):  # the call itself failed
            await wait
        return
    callee = dependency.callee
    with suppress(*GONE):
        if callee.request_key:
            await _await_reply(client, dependency)
        elif callee.run_id:
            await taken_run(client, dependency)
        else:  # an earlier host made the call, so wait behind it in the actor's queue
            client.flow_control.force(CALL_BYTES)
            response = Response[None](CALL_BYTES)
            ActorCaller.of(client, callee.group).add(Call(callee.key, BARRIER, b"", response))
            await response


async def flush_request(client: Client, dependency: Dependency) -> None:
    """Wait for a request that may be in flight. A read could overtake it, but a write cannot."""
    gateways = own_gateways.get(client.island_id, {}).copy().values()
    for sender in (*(each for each in gateways if each.writing and not each.closed), client):
        await dependency.take_failure_if_parent(partial(ask_island, sender))


async def _await_reply(client: Client, dependency: Dependency) -> None:
    send = partial(ask_island, client)
    await flush_request(client, dependency)
    read = partial(reply_to_request, client, dependency.run, dependency.callee.request_key)
    await taken_reply(dependency, send, read)


async def is_circular(client: Client, group: str, undo: Attempt, request: Callee) -> bool:
    """Return whether the run that must answer a request is waiting for the undo's run."""
    asked = ActorName(request.group, request.key)
    return await is_waiting_for(client, asked, ActorName(group, undo.actor.key))


async def _until_circular(client: Client, runner: Runner, undo: Attempt, request: Callee) -> None:
    """Wait until `is_circular` is true for an unanswered request, and then log a warning."""
    group, key, id = request.run
    query = query_of(group, Store.request_reply, key, id, request.request_key)
    backoff = Backoff(*_SEARCH_BACKOFF_S)
    while True:
        await asyncio.sleep(backoff.next_s())
        if await is_circular(client, runner.name, undo, request):
            with suppress(PaxosError):  # the other task handles a request that has ended
                if not isinstance(await ask_island(client, query), bytes):
                    break
    runner.report_mistake(undo.actor.key, undo.run_id, _CIRCULAR_WARNING, undo.method, request)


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
