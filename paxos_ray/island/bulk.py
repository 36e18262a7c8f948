"""Lists, cancels, retries or deletes all runs that match a filter, for the commands.

To be changed, the runs are listed first, and only those are touched. The store refuses each change
if its run has changed since, so the user may take any time to confirm the list.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from sys import maxsize
from typing import Any, Final, NamedTuple

from paxos_ray.client.progress import display
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.waiters import Blocking, Waiter, finish
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.durable.workflows.run import Run
from paxos_ray.durable.workflows.run_requests import RunRequests
from paxos_ray.durable.workflows.search import level_for, read_page
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.run_rows import QUEUED, RunRecord, RunsWithOutput
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter, stage_of
from paxos_ray.machines.errors import UnknownMethod, UnknownRun, WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation
from paxos_ray.machines.standard.page_limit import PAGE_ENTRIES
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.wire.errors import InvalidArgument, TimedOut

RUNS_AT_ONCE: Final = 100

_PAGE_RUNS: Final = 200  # a longer page has less room for the latest output of each run


def list_runs(
    actors: Actors[Any], wanted: RunFilter, before: int, most: int, timeout_s: float
) -> Iterator[RunStatus]:
    """As `Actors.runs`, for any number of runs. Each is yielded as soon as a query has found it."""
    waiter = Blocking(actors._client)  # noqa: SLF001 - it stands beside the handle
    finish(waiter.require(level_for(wanted), timeout_s))
    ask = partial(waiter.ask, actors.name, timeout_s=timeout_s)
    while before and most:
        runs, before = finish(read_page(ask, wanted, before, min(most, _PAGE_RUNS), max_queries=1))
        most -= len(runs)
        yield from runs


class Listed(NamedTuple):
    """A run, and its `stage_of` when it was listed, or the beginning of that."""

    key: str
    id: str
    stage: Fields

    @property
    def is_queued(self) -> bool:
        """Whether it had not begun when it was listed."""
        return QUEUED in self.stage

    def in_any_state(self) -> Listed:
        """The same run, whatever it has done since."""
        return self._replace(stage=self.stage[:1])


@dataclass(slots=True)
class Tally:
    """The runs that were `done`; those left alone because they had `changed` or were gone; and
    those that the island has `refused`, each with the error."""

    done: int = 0
    changed: int = 0
    refused: list[tuple[Run[Any], Exception]] = field(default_factory=list)


class _Changed(Exception):
    """A run is not as it was listed."""


class ListedRequests(RunRequests):
    """Requests whose changes have no effect unless the run is still at its `stage`."""

    __slots__ = ("_stage",)

    def __init__(self, waiter: Waiter, run: Run[Any], listed: Listed) -> None:
        super().__init__(waiter, RunName(run.group, listed.key, listed.id), run)
        self._stage = listed.stage

    async def begin_retry(self, from_step: str | None, new_keys: bool | None) -> None:
        """As `retry`, without waiting to learn which code a pinned run takes."""
        await self._retry(from_step, new_keys)

    async def _write(self, operation: Operation) -> Any:
        group, method, arguments = operation
        if method == "actors.free_keys":  # the run is gone by then
            return await super()._write(operation)
        guarded = self._name.key, self._name.id, self._stage, method, arguments
        results = await super()._write((group, "actors.if_unchanged", guarded))
        if not results:
            raise _Changed
        return results[0]


Change = Callable[[ListedRequests], Awaitable[object]]
"""Changes one run. It returns False if there was nothing to do."""


class Bulk:
    """For one group. The island has `timeout_s` for each query, and for each batch of changes.
    A terminal shows the progress."""

    def __init__(self, actors: Actors[Any], timeout_s: float) -> None:
        self.tally = Tally()
        self._actors = actors
        self._timeout_s = timeout_s
        self._client = actors._client  # noqa: SLF001 - it stands beside the handle

    def find(self, wanted: RunFilter) -> list[Listed]:
        """All matching runs, the latest first. Raises `TimedOut`, `UpgradeNeeded`."""
        waiter = Blocking(self._client)
        finish(waiter.require(max(Feature.RUN_SEARCH, level_for(wanted)), self._timeout_s))
        ask = partial(waiter.ask, self._actors.name, "find_runs", timeout_s=self._timeout_s)
        listed: list[Listed] = []
        before = maxsize
        with display("Searching", None) as show:
            while before:
                found = Found._make(finish(ask(wanted.plain(), before, PAGE_ENTRIES, False)))
                runs = map(RunRecord._make, RunsWithOutput(*found.runs).records)
                listed += (Listed(run.key, run.id, stage_of(run)) for run in runs)
                before = found.before
                show(f"{len(listed):,} found")
        return listed

    def apply(self, change: Change, runs: Sequence[Listed], task: str) -> None:
        """Change the runs in this order, and count them in `tally`. Raises `TimedOut`, and other
        errors that concern the whole island."""
        with display(task, None) as show:
            for start in range(0, len(runs), RUNS_AT_ONCE):
                batch = runs[start : start + RUNS_AT_ONCE]
                asyncio.run(self._apply_batch(change, batch))
                show(f"{start + len(batch):,} of {len(runs):,}")

    async def _apply_batch(self, change: Change, batch: Sequence[Listed]) -> None:
        tasks = [asyncio.create_task(self._apply(change, listed)) for listed in batch]
        for task in tasks:  # after an interruption, asyncio would print each error
            task.add_done_callback(lambda each: each.cancelled() or each.exception())
        done, pending = await asyncio.wait(tasks, timeout=self._timeout_s)
        errors = [error for error in map(asyncio.Task.exception, done) if error is not None]
        if errors:
            raise errors[0]
        if pending:
            raise TimedOut(f"the island has not answered within {self._timeout_s:g} s")

    async def _apply(self, change: Change, listed: Listed) -> None:
        run = self._actors.run(decode_key(listed.key), listed.id)
        try:
            result = await change(ListedRequests(Waiter(self._client), run, listed))
        except (_Changed, UnknownRun):
            result = False
        except (WrongRunState, UnknownMethod, InvalidArgument) as error:
            self.tally.refused.append((run, error))
            return
        if result is False:
            self.tally.changed += 1
        else:
            self.tally.done += 1
