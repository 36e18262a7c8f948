"""Warns if a start finds a run that should have expired by the wall clock.

Retention is measured in log time, which does not advance while an island is stopped. After a long
stop, an ID that the caller expects to be free can still belong to the old run. The check runs in
the caller's process and uses ordinary queries, so it works for any client.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from typing import Final
from weakref import WeakKeyDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.waiters import Waiter
from paxos_ray.durable.workflows.client.relatives import read_family
from paxos_ray.durable.workflows.reports import read_record
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.actors.schema.answers import retention_in
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.retention_rows import KEEP_FAILED_RUNS, KEEP_RUNS
from paxos_ray.machines.actors.schema.run_rows import ENDED, FAILED, FINAL
from paxos_ray.retry import Deadline, spawn
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import PaxosError

CHECK_TIMEOUT_S: Final = 5.0
"""The longest that a check can delay a repeated start."""

_TOLERANCE_S: Final = 60.0  # for clock skew and quick restarts
_INTERVAL_S: Final = 10.0  # between warnings, and between samples
_MAX_CONCURRENT_CHECKS: Final = 16
_WARNING: Final = (
    "the start of %s[%r].%s with run_id=%r started nothing: that id still belongs to a run that "
    "ended %s ago. Its retention period (%s=%g) counts only the time during which the island runs. "
    "To run it again, use a new id, such as one with the date, or call delete() on the old run"
)


class OverdueRuns:
    """Checks one client's starts in one group."""

    def __init__(self) -> None:
        self._running = 0
        self._next_warning = Deadline(0)
        self._next_samples: dict[str, Deadline] = {}  # keyed by method

    def check(self, client: Client, run: RunName) -> Response[None] | None:
        """Check an existing run that a start matched. Call this in the clients' event loop.

        Returns a response that completes after the check, or None if the check is skipped.
        """
        if self._running >= _MAX_CONCURRENT_CHECKS or not self._next_warning.expired:
            return None
        self._running += 1
        done: Response[None] = Response()
        Context().run(spawn, self._check(client, run, done))
        return done

    def sample(self, client: Client, run: RunName, method: str) -> None:
        """Occasionally check a start that is sent with a commit, and so gets no response."""
        if method not in self._next_samples or self._next_samples[method].expired:
            self._next_samples[method] = Deadline(_INTERVAL_S)
            shared_loop().call_soon_threadsafe(self.check, client, run, context=Context())

    async def _check(self, client: Client, run: RunName, done: Response[None]) -> None:
        try:
            with suppress(PaxosError, TimeoutError):  # the start itself succeeded
                async with asyncio.timeout(CHECK_TIMEOUT_S):
                    await self._warn_if_overdue(client, run)
        finally:
            self._running -= 1
            done.set_result(None)

    async def _warn_if_overdue(self, client: Client, run: RunName) -> None:
        group, key, id = run
        ask = Waiter(client).reader(group)
        record = await read_record(ask, key, id)
        age_s = (client.link.hosts.now_ms() - record.changed_ms) // 1000
        if record.state not in ENDED or age_s <= _TOLERANCE_S:
            return
        setting = KEEP_FAILED_RUNS if record.state == FAILED else KEEP_RUNS
        retention = retention_in(await ask(Store.summary)).get(setting)
        if retention is None or age_s <= retention.keep_s + _TOLERANCE_S:
            return
        family = await read_family(ask, key, id, most=1)
        # A parent keeps its child on purpose, and a step that runs again must find it.
        has_open_parent = family.parent is not None and family.parent.status.state not in FINAL
        if not has_open_parent and self._next_warning.expired:
            self._next_warning = Deadline(_INTERVAL_S)
            start = group, decode_key(key), record.method, id
            log.warning(_WARNING, *start, timedelta(seconds=age_s), setting, retention.keep_s)


_by_client: WeakKeyDictionary[Client, defaultdict[str, OverdueRuns]] = WeakKeyDictionary()


def overdue_runs(client: Client, group: str) -> OverdueRuns:
    """Return the checker for a client's starts in a group."""
    return _by_client.setdefault(client.core, defaultdict(OverdueRuns))[group]
