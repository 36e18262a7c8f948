"""Makes an undo wait for the steps of other runs, but not for those runs to end.

This is part of the rule "undo waits". A cancelled child can end while a thread of its step is still
running, and its own children continue. An undo therefore checks the run's `WatchedWork`, and starts
once none of it is *busy*: queued, about to receive a message, or with a step in progress. No event
signals that, so the undo polls. Work that is itself waiting for the undo's run is never busy.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from itertools import batched
from typing import Final

from paxos_ray.client.client import Client
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.dependency import Dependency
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.data.protocol import ActorName, Awaited
from paxos_ray.durable.runtime.circles import HostFinder, is_waiting_for
from paxos_ray.durable.runtime.steps.callee_waits import GONE, Advise, flush_request, open_run
from paxos_ray.durable.workflows.client.request_names import has_steps_in
from paxos_ray.durable.workflows.steps import Attempt
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.actors.schema.answers import MailPage, Owner
from paxos_ray.machines.actors.schema.family_rows import FamilyPage, Parent
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    CANCELLED,
    COMPLETED,
    ENDED,
    FAILED,
    QUEUED,
    RUNNING,
    WAITING,
    RunRecord,
)
from paxos_ray.machines.actors.schema.step_rows import CLAIMED, AttemptRecord, Callee
from paxos_ray.machines.standard.base import PAGE_ENTRIES
from paxos_ray.retry import Backoff
from paxos_ray.wire.errors import UpgradeNeeded
from paxos_ray.wire.requests import ReportWaits

_POLL_BACKOFF_S: Final = (0.02, 1.0)
_HOST_TIMEOUT_S: Final = 5.0
_CONCURRENT_CHECKS: Final = 100

_ADVICE: Final = " while it is queued or has a step running"


async def await_watched(
    client: Client, group: str, undo: Attempt, advise: Advise, release: Callable[[Attempt], None]
) -> None:
    """Wait until no watched work is busy or the undo is stopped. `release` frees its permit."""
    backoff = Backoff(*_POLL_BACKOFF_S)
    try:
        while not (undo.is_over or undo.actor.slot.forgotten or client.closed):
            callee = await BusyCheck(client, group, undo).first()
            if callee is None:
                undo.step.has_watched = True
                return
            if callee not in undo.busy:
                release(undo)
                advise(undo, "")  # the status names the callee, so it must change, too
                undo.busy.clear()
                undo.busy[callee] = callee
                advise(undo, _ADVICE)
            await asyncio.sleep(backoff.next_s())
    finally:
        undo.busy.clear()
        advise(undo, "")


class BusyCheck:
    """One pass over the work that an `undo` in this `group` watches."""

    def __init__(self, client: Client, group: str, undo: Attempt) -> None:
        assert undo.watched is not None
        self._client = client
        self._undo = undo
        self._watched = undo.watched
        self._run = Callee(group, undo.actor.key, undo.run_id)
        self._actor = ActorName(group, undo.actor.key)

    async def first(self) -> Callee | None:
        """Return a busy callee, if there is one, and stop watching those that have finished."""
        watched = self._watched
        if (wanted := watched.searches_wanted) > watched.searches_done:
            async for child, record in self._children(self._run):
                if record.state in (CANCELLED, FAILED):
                    watched.add(child)
            watched.searches_done = max(wanted, watched.searches_done)
        for batch in batched(watched.dropped.copy().items(), _CONCURRENT_CHECKS, strict=False):
            found = await asyncio.gather(*(self._adopt(*each) for each in batch))
            if busy := next(filter(None, found), None):
                return busy
        seen = {self._run}
        while callees := [each for each in watched.callees.copy() if each not in seen]:
            seen.update(callees)  # checking a callee can add its children
            for part in batched(callees, _CONCURRENT_CHECKS, strict=False):
                are_busy = await asyncio.gather(*map(self._is_busy, part))
                if any(are_busy):
                    return part[are_busy.index(True)]
        return None

    async def _adopt(self, wait: object, callee: Callee) -> Callee | None:
        """Watch a dropped callee if it is the run's own work. Returns it if it is a busy call."""
        if callee.request_key:
            owner = Parent(*self._run, is_cleanup=True)
            with suppress(*GONE):
                dependency = Dependency(self._client.island_id, callee, None, owner)
                await flush_request(self._client, dependency)
            self._watched.add(callee)
        else:
            record = await open_run(self._client, callee)
            run = callee if record is None else callee._replace(run_id=record.id)
            if run.run_id and await self._is_child(run):
                self._watched.add(run)
            elif isinstance(wait, Response) and not wait.done():
                return None if await self._waits_for_undo(callee) else callee
        self._watched.dropped.pop(wait, None)
        return None

    async def _is_busy(self, callee: Callee) -> bool:
        if self._undo.step.skips(callee):
            return False
        run = callee.run
        # In this order, a message is either still waiting or its effect is in the record.
        record = await self._record(run)
        has_mail = record is not None and record.state == WAITING and await self._has_mail(run)
        if record is not None and record.state == WAITING:
            record = await self._record(run)
        if record is None or record.state in ENDED:
            if await self._has_stopped_attempts(run):
                return True
            if record is not None and record.state != COMPLETED:
                async for child, _ in self._children(run):
                    self._watched.add(child)
            self._watched.callees.pop(callee, None)
            return False
        if callee.request_key and await open_run(self._client, callee) is None:  # it was answered
            self._watched.callees.pop(callee, None)
            return False
        has_steps = record.state == WAITING and has_steps_in(record.note)
        if has_mail or has_steps or record.state in (QUEUED, RUNNING):
            return not await self._waits_for_undo(run)
        return await self._has_stopped_attempts(run)

    async def _has_stopped_attempts(self, run: Callee) -> bool:
        """Return whether a run's cancelled attempts are still running, or may be."""
        group, key, id = run
        try:
            attempts = await ask_island(self._client, query_of(group, Store.attempts, [key, id]))
            if any(parser_of(AttemptRecord)(fields).state == CLAIMED for _, fields in attempts):
                return True
            query = query_of(group, Store.fetch, [("epoch", slot_of(key))])
            (owner,) = await ask_island(self._client, query)
        except GONE:
            return False
        if not parser_of(Owner)(owner).host:
            return False
        try:
            async with asyncio.timeout(_HOST_TIMEOUT_S):
                request = ReportWaits(key=key, stopped_in=id)
                answer = await HostFinder(self._client).request(ActorName(group, key), request)
        except UpgradeNeeded:
            return False
        except Exception:  # noqa: BLE001 - the host either responds later or loses its slot
            return True
        found_id, targets = Awaited.parse(answer)
        for target in targets:
            if await is_waiting_for(self._client, target, self._actor):
                return False
        return bool(found_id)

    async def _waits_for_undo(self, callee: Callee) -> bool:
        return await is_waiting_for(self._client, ActorName(callee.group, callee.key), self._actor)

    async def _has_mail(self, run: Callee) -> bool:
        """Return whether a signal, request or cancellation is on its way to a run."""
        after = 0
        with suppress(*GONE):
            while True:
                query = query_of(run.group, Store.fetch, [("mail", slot_of(run.key), after)])
                (fields,) = await ask_island(self._client, query)
                page = MailPage.parse(fields)
                if any((mail.key, mail.id) == run[1:] for mail in page.messages.values()):
                    return True
                if page.last_message is not None:
                    break
                after = max(page.messages)
        return False

    async def _record(self, run: Callee) -> RunRecord | None:
        with suppress(*GONE):
            query = query_of(run.group, Store.run, run.key, run.run_id, False)
            return parser_of(RunRecord)(await ask_island(self._client, query))
        return None

    async def _is_child(self, run: Callee) -> bool:
        page = await self._family(run, 1)
        if page.parent is None:
            return False
        group, fields = page.parent
        parent = parser_of(RunRecord)(fields)
        return Callee(group, parent.key, parent.id) == self._run

    async def _children(self, run: Callee) -> AsyncIterator[tuple[Callee, RunRecord]]:
        cursor: tuple[str, int] | None = "", 0
        while cursor is not None:
            page = await self._family(run, PAGE_ENTRIES, *cursor)
            for group, fields in page.children:
                record = parser_of(RunRecord)(fields)
                yield Callee(group, record.key, record.id), record
            cursor = page.cursor

    async def _family(self, run: Callee, most: int, group: str = "", after: int = 0) -> FamilyPage:
        with suppress(*GONE):
            query = query_of(run.group, Store.family, run.key, run.run_id, most, group, after)
            return parser_of(FamilyPage)(await ask_island(self._client, query))
        return FamilyPage(None, [], 0, None)
