"""Makes an undo wait for the runs, requests and calls that earlier steps abandoned.

This is part of the rule "undo waits". An asked run may itself be waiting for the run that asked it,
as when a child asks its parent. The reply would then never come, so the undo starts with a warning.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from itertools import chain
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
from paxos_ray.durable.runtime.circles import is_waiting_for
from paxos_ray.durable.runtime.detached.process_waits import awaited_runs_of
from paxos_ray.durable.runtime.runner import Runner
from paxos_ray.durable.runtime.steps.open_callees import GONE, recheck_overdue, signal_wait_of
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.rows import Plain, parser_of
from paxos_ray.machines.actors.schema.step_rows import Callee, StepCallee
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
