"""Bulk CLI operations: list, cancel, retry or delete all runs that match a filter.

Runs are listed first, and only the listed runs are modified. The store rejects a change if the run
has changed since it was listed, so the user can take as long as needed to confirm. The store also
skips runs that others depend on. See `machines.actors.runs.dependencies`.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from sys import maxsize
from typing import Any, Final, NamedTuple, cast

from paxos_ray.client import blocking
from paxos_ray.client.progress import display
from paxos_ray.durable.actors import Actors
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.waiters import Blocking, Waiter, finish
from paxos_ray.durable.workflows.client.run_requests import RunRequests
from paxos_ray.durable.workflows.client.search import read_page
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.durable.workflows.run import Run
from paxos_ray.machines.actors import calls
from paxos_ray.machines.actors.calls import Store, change_of, wire_name
from paxos_ray.machines.actors.schema.dependency_rows import PARENT_FIRST, RETAINED, RunDependencies
from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.rows import Plain, fields_of, parser_of
from paxos_ray.machines.actors.schema.run_rows import (
    ENDED,
    FAILED,
    QUEUED,
    RunRecord,
    RunsWithOutput,
)
from paxos_ray.machines.actors.schema.search_rows import Found, RunFilter, stage_of
from paxos_ray.machines.errors import UnknownMethod, UnknownRun, WrongRunState
from paxos_ray.machines.standard.base import PAGE_ENTRIES
from paxos_ray.machines.values.paged_snapshot import Fields
from paxos_ray.retry import Backoff, Deadline
from paxos_ray.wire.errors import InvalidArgument, TimedOut

RUNS_AT_ONCE: Final = 100

_POLL_BACKOFF_S: Final = 0.02, 1.0
# Below this fraction of the timeout remaining, other runs stop waiting for a slow parent.
_STALLED_SHARE: Final = 0.9
_PAGE_RUNS: Final = 200  # larger pages leave less space for each run's latest output


def list_runs(
    actors: Actors[Any], wanted: RunFilter, before: int, most: int, timeout_s: float
) -> Iterator[RunStatus]:
    """Yield any number of runs in `Actors.runs` order, as soon as each is found."""
    waiter = Blocking(actors._client)  # noqa: SLF001 - a companion to the handle
    ask = waiter.reader(actors.name, timeout_s)
    while before and most:
        runs, before = finish(read_page(ask, wanted, before, min(most, _PAGE_RUNS), max_queries=1))
        most -= len(runs)
        yield from runs


class Listed(NamedTuple):
    """A run as it was when listed. `stage` is its `stage_of` value, or a prefix of it."""

    key: str
    id: str
    number: int
    state: str
    stage: Fields

    def in_any_state(self) -> Listed:
        """Return a copy that matches this run regardless of what it has done since."""
        return self._replace(stage=self.stage[:1])


@dataclass(slots=True)
class Tally:
    """The outcome of a bulk operation.

    Attributes:
        done: The number of runs that were modified.
        changed: The number skipped because they had changed or no longer existed.
        left: The number skipped because of each of the `OBSTACLES`.
        refused: The runs that the island rejected, each with its error.
    """

    done: int = 0
    changed: int = 0
    left: Counter[str] = field(default_factory=Counter)
    refused: list[tuple[Run[Any], Exception]] = field(default_factory=list)


class _Changed(Exception):
    """The run has changed since it was listed."""


class _RunSkipped(Exception):
    """The store skipped the run. The message is the name of the obstacle."""


class ListedRequests(RunRequests):
    """Run requests that take effect only if the run is unchanged since it was listed."""

    __slots__ = ("_lacks_hosts", "listed")

    def __init__(
        self, waiter: Waiter, run: Run[Any], listed: Listed, lacks_hosts: Callable[[], bool]
    ) -> None:
        super().__init__(waiter, RunName(run.group, listed.key, listed.id), run)
        self.listed = listed
        self._lacks_hosts = lacks_hosts

    async def _write[T](self, operation: calls.Change[T]) -> T:
        group, method, arguments = operation
        if method == wire_name(Store.free_keys):  # the run is gone by then
            return await super()._write(operation)
        _, key, id = self.name
        results = await super()._write(
            change_of(group, Store.change_listed, key, id, self.listed.stage, method, arguments)
        )
        if results == PARENT_FIRST and self._lacks_hosts():
            # As on a held island, the first host sees every cancellation before any step runs.
            return await super()._write(operation)
        if isinstance(results, str):
            raise _RunSkipped(results)
        if not results:
            raise _Changed
        return cast(T, results[0])


Change = Callable[[ListedRequests], Awaitable[object]]
"""A function that changes one run. Returns False if there was nothing to do."""


class Bulk:
    """Finds and changes many runs in one group, showing progress on a terminal.

    The methods that change runs take the output of `find` and count the results in `tally`. They
    raise `TimedOut` and other island-wide errors.

    `timeout_s` applies to each query and each batch of changes. `lacks_hosts` returns True for an
    embedded island that no program is running.
    """

    def __init__(
        self, actors: Actors[Any], timeout_s: float, lacks_hosts: Callable[[], bool] = bool
    ) -> None:
        self._lacks_hosts = lacks_hosts
        self.tally = Tally()
        self._actors = actors
        self._timeout_s = timeout_s
        self._client = actors._client  # noqa: SLF001 - a companion to the handle
        self._ask = Blocking(self._client).reader(actors.name, timeout_s)

    def find(self, wanted: RunFilter) -> list[Listed]:
        """Return all matching runs, newest first. Raises `TimedOut`."""
        listed: list[Listed] = []
        before = maxsize
        with display("Searching", None) as show:
            while before:
                found = parser_of(Found)(
                    finish(self._ask(Store.find_runs, wanted.plain(), before, PAGE_ENTRIES, False))
                )
                runs = map(parser_of(RunRecord), RunsWithOutput(*fields_of(found.runs)).records)
                listed += (
                    Listed(run.key, run.id, run.number, run.state, stage_of(run)) for run in runs
                )
                before = found.before
                show(f"{len(listed):,} found")
        return listed

    def find_open(self, wanted: RunFilter) -> list[Listed]:
        """Return all matching runs, plus failed runs that are about to be retried."""
        runs = self.find(wanted._replace(states=(*wanted.states, FAILED)))
        failed = self._dependencies_of([run for run in runs if run.state == FAILED])
        return [run for run in runs if run.state != FAILED or failed[run.number].may_go_on]

    def count_movable(self, runs: Sequence[Listed]) -> int:
        """Count the runs whose retry may move them or their descendants to different code."""
        found = self._dependencies_of(runs).values()
        return sum(each.may_move and not each.retry_obstacle for each in found)

    def retry(
        self,
        runs: Sequence[Listed],
        from_step: str | None = None,
        new_keys: bool | None = None,
        keep_version: bool = False,
    ) -> None:
        """Retry the runs, oldest first. See `Run.retry`."""
        options = from_step, new_keys, keep_version
        self.apply(lambda run: run.begin_retry(*options), runs[::-1], "Retried")

    def delete(self, runs: Sequence[Listed]) -> None:
        """Delete the runs. A failed parent retains its children until it is deleted itself."""
        pending = runs[::-1]
        while pending:
            retained = self.apply(ListedRequests.delete, pending, "Deleted", postpones=RETAINED)
            if len(retained) == len(pending):
                self.tally.left[RETAINED] += len(retained)
                return
            pending = retained

    def cancel(
        self,
        runs: Sequence[Listed],
        force: bool = False,
        children: bool = False,
        in_any_state: bool = True,
        find_again: Callable[[], list[Listed]] = list,
    ) -> None:
        """Cancel the runs, ancestors first. See `Run.cancel`.

        A run that has advanced since it was listed is cancelled only if `in_any_state` is true.
        Afterward, any descendants of the cancelled runs that `find_again` returns are cancelled
        too.
        """
        cancelled: set[int] = set()
        seen: set[int] = set()

        async def change(run: ListedRequests) -> bool:
            was_open = await run.cancel(force, children)
            cancelled.add(run.listed.number)
            return was_open or children or run.listed.state == FAILED

        ancestors = self._ancestors_of(runs)
        while runs:
            seen.update(run.number for run in runs)
            if in_any_state:
                runs = [run.in_any_state() for run in runs]
            if waiting := self._cancel_in_order(change, runs, ancestors):
                self.tally.left[PARENT_FIRST] += len(waiting)
                return
            new = [run for run in find_again() if run.number not in seen]
            ancestors = self._ancestors_of(new)
            runs = [run for run in new if not cancelled.isdisjoint(ancestors[run.number])]

    def _cancel_in_order(
        self, change: Change, runs: Sequence[Listed], ancestors: Mapping[int, Sequence[int]]
    ) -> list[Listed]:
        """Cancel runs and return those whose ancestors did not see the cancellation in time.

        Started runs are cancelled as late as possible. Otherwise, queued runs would take their
        places under `max_runs`.
        """
        parents = {number for run in runs for number in ancestors[run.number]}
        pending = {run.number: run for run in sorted(runs, key=_counts_toward_max_runs)}
        patience = Deadline(self._timeout_s)
        backoff = Backoff(*_POLL_BACKOFF_S)
        is_stalled = False
        while pending and not patience.expired:
            ready = [run for n, run in pending.items() if pending.keys().isdisjoint(ancestors[n])]
            early = [
                run for run in ready if run.number in parents or not _counts_toward_max_runs(run)
            ]
            tried = early if early and not is_stalled else ready
            waiting = set(self.apply(change, tried, "Cancelled", postpones=PARENT_FIRST))
            for run in set(tried) - waiting:
                del pending[run.number]
            if len(waiting) < len(tried):
                patience = Deadline(self._timeout_s)
                backoff = Backoff(*_POLL_BACKOFF_S)
            else:
                blocking.sleep(backoff.next_s())
                is_stalled = patience.left_s() < self._timeout_s * _STALLED_SHARE
        return list(pending.values())

    def _ancestors_of(self, runs: Sequence[Listed]) -> dict[int, tuple[int, ...]]:
        return {number: each.ancestors for number, each in self._dependencies_of(runs).items()}

    def _dependencies_of(self, runs: Sequence[Listed]) -> dict[int, RunDependencies]:
        """Return each run's dependencies, keyed by run number."""
        found: list[Plain[RunDependencies]] = []
        for start in range(0, len(runs), _PAGE_RUNS):
            names = [(run.key, run.id) for run in runs[start : start + _PAGE_RUNS]]
            found += finish(self._ask(Store.run_dependencies, names))
        return {
            run.number: RunDependencies(*fields_of(each))
            for run, each in zip(runs, found, strict=True)
        }

    def apply(
        self, change: Change, runs: Sequence[Listed], task: str, postpones: str = ""
    ) -> list[Listed]:
        """Change the runs in the given order.

        Runs blocked by the obstacle named in `postpones` are returned instead of counted.
        """
        postponed = []
        with display(task, None) as show:
            for start in range(0, len(runs), RUNS_AT_ONCE):
                batch = runs[start : start + RUNS_AT_ONCE]
                obstacles = asyncio.run(self._apply_batch(change, batch))
                for run, obstacle in zip(batch, obstacles, strict=True):
                    if obstacle == postpones:
                        postponed.append(run)
                    elif obstacle is not None:
                        self.tally.left[obstacle] += 1
                show(f"{start + len(batch):,} of {len(runs):,}")
        return postponed

    async def _apply_batch(self, change: Change, batch: Sequence[Listed]) -> list[str | None]:
        tasks = [asyncio.create_task(self._apply(change, listed)) for listed in batch]
        for task in tasks:  # otherwise asyncio prints every error after an interruption
            task.add_done_callback(lambda each: each.cancelled() or each.exception())
        done, pending = await asyncio.wait(tasks, timeout=self._timeout_s)
        errors = [error for error in map(asyncio.Task.exception, done) if error is not None]
        if errors:
            raise errors[0]
        if pending:
            raise TimedOut(f"the island did not respond within {self._timeout_s:g} s")
        return [task.result() for task in tasks]

    async def _apply(self, change: Change, listed: Listed) -> str | None:
        """Change and count one run, or else return its obstacle."""
        run = self._actors.run(decode_key(listed.key), listed.id)
        try:
            result = await change(
                ListedRequests(Waiter(self._client), run, listed, self._lacks_hosts)
            )
        except _RunSkipped as left:
            return str(left)
        except _Changed, UnknownRun:
            result = False
        except (WrongRunState, UnknownMethod, InvalidArgument) as error:
            self.tally.refused.append((run, error))
            return None
        if result is False:
            self.tally.changed += 1
        else:
            self.tally.done += 1
        return None


def _counts_toward_max_runs(run: Listed) -> bool:
    """Return whether a run counted toward `max_runs` when it was listed."""
    return run.state != QUEUED and run.state not in ENDED
