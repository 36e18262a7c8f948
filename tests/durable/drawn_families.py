"""Draws families of workflows in two groups, with handlers, pinning and tenants. They run on a test
island under releases, retention, limits and kills, while an operator retries, deletes and cancels
them with the real commands. Their effects must obey the rules of `family_ledger`. In the end, bulk
retries must complete each order that can complete, and bulk deletions must leave no run. With a
negative seed, all actors are instead erased in the middle of their work, which must leave no row.

python -m tests.durable.drawn_families FIRST_SEED COUNT

A seed fixes the jobs and the choices of the operator, but not the order of the hosts' threads. The
rules hold for any such order. A single seed that fails also prints its jobs, commands and effects.
"""

import io
import pickle
import sys
import warnings
from collections.abc import Callable
from contextlib import nullcontext, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any, NamedTuple

import pytest

import paxos_ray
from paxos_ray import Limit, testing
from paxos_ray.cli import cluster
from paxos_ray.cli.commands import run_filters, targets
from paxos_ray.cli.commands import runs as commands
from paxos_ray.cli.commands.run_filters import State
from paxos_ray.durable.workflows.reports import RunStatus
from paxos_ray.island import bulk
from paxos_ray.machines.replica import replica
from paxos_ray.machines.standard.table import Table
from paxos_ray.testing.local import hosts
from tests.durable.drawn_workflows import check_seeds, without_final_wait
from tests.durable.family_jobs import DAY_S, GROUPS, HOUR_S, SIGNAL, Job, draw_job
from tests.durable.family_ledger import FamilyLedger, ledgers
from tests.durable.small_pages import page_bytes_for, small_pages

ACTIONS = 14

_FINAL_ROUNDS = 30
_PROGRAM_PATH = Path(__file__).with_name("family_program.py")
_PROGRAM = compile(_PROGRAM_PATH.read_text(), _PROGRAM_PATH, "exec", dont_inherit=True)
_EXPECTED_ERRORS = ("PermissionError", "ConnectionError", "RunCancelled")
_NOT_OF_ACTORS = {"marks", "replies", "starts", "oldest starts", "kept deployments"}

Runs = dict[Job, RunStatus]


class Selection(NamedTuple):
    """The runs of a command: all of the `group`, or those of a `tenant`. If it goes `by_tag`, it
    has neither children nor handlers, since these inherit no tags."""

    group: str
    tenant: str | None = None
    by_tag: bool = False

    def has(self, job: Job) -> bool:
        is_untagged = self.by_tag and job.parent is not None
        return job.group == self.group and self.tenant in (None, job.tenant) and not is_untagged

    def options(self) -> dict[str, list[str]]:
        if self.by_tag:
            return {"tags": [f"customer={self.tenant}"]}
        return {"tenant": [self.tenant]} if self.tenant else {"since": ["earliest"]}


class Trial:
    """Some drawn families on their island. `log` has the actions and their effects."""

    def __init__(self, name: str, random: Random, island: testing.LocalIsland) -> None:
        self.log: list[str] = []
        self._roots = [draw_job(random, root) for root in "abc"[: random.randint(2, 3)]]
        self.ledger = FamilyLedger(self._roots, self.log)
        self._name = name
        self._random = random
        self._island = island
        self._unstarted = self._roots.copy()
        self._options = {group: _draw_options(random) for group in GROUPS}
        # Among many runs, the hosts react to one batch of a command before the next is sent.
        self._has_many_runs = random.random() < 0.5
        self._releases = dict.fromkeys(GROUPS, 0)
        self._groups: dict[str, paxos_ray.Actors[Any]] = {}

    def perform(self, erases: bool) -> None:
        self.log.append(f"options: {self._options}")
        for group in GROUPS:
            self._deploy(group)
        self._start()
        self._start()
        actions = {
            self._wait: 5,
            self._signal: 2,
            self._start: 2,
            self._release: 2.5,
            self._kill: 0.7,
            self._kill_at_steps: 0.3,
            self._retry_all: 3,
            self._delete_all: 2,
            self._cancel_all: 1,
            self._cancel_failing: 1,
            self._retry_one: 0.7,
            self._delete_one: 0.5,
            self._cancel_one: 0.3,
        }
        for action in self._random.choices(list(actions), list(actions.values()), k=ACTIONS):
            if self._random.random() < 0.7:  # or the action races with the one before
                self._settle()
            action()
        if erases:
            self._erase_all()
        else:
            self._finish()
            self._clear()

    def _erase_all(self) -> None:
        """The jobs that are left may start new children, so each round takes one generation."""
        jobs = list(self.ledger.jobs.values())
        for _ in range(3):
            for job in self._random.sample(jobs, len(jobs)):
                self._random.choice((self._kill, self._signal, self._wait, *[bool] * 5))()
                self.log.append(f"erase {job.name}")
                self._groups[job.group].erase(job.name)
        self._advance(1)
        for group, store in self._island._server._replica._objects.messages.stores.items():
            tables = store._tables._by_name
            filled = {name for name, each in tables.items() if isinstance(each, Table) and each}
            assert filled <= _NOT_OF_ACTORS, f"{group} still have rows in {filled - _NOT_OF_ACTORS}"
            assert not store._runs.versions.uses(), f"{group} still keep code for runs"

    def _finish(self) -> None:
        """Give the runs all that they wait for, and retry them as after an outage."""
        self.log.append("nothing fails any more")
        self.ledger.has_failures = False
        for _ in range(_FINAL_ROUNDS):
            runs = self._settle()
            failed = [job for job in _failed(runs) if job in self._roots]
            left = [runs[job] for job in failed if self.ledger.can_complete(job)]
            left += [run for run in self._statuses() if not run.has_ended]
            if not left:
                return
            for group in GROUPS:
                self._retry_matching(Selection(group), keep_version=True)
            self._signal()
            self._advance(2 * DAY_S)
        raise AssertionError(f"runs do not complete: {left}")

    def _clear(self) -> None:
        """Each round of deletions must take at least one generation."""
        self._advance(60)  # for the handlers that are tried again
        for _ in range(3):
            for group in GROUPS:
                self._command(commands.delete, Selection(group))
            self._settle()
            if not self._statuses():
                return
        raise AssertionError(f"runs cannot be deleted: {self._statuses()}")

    # -- customers, time and faults -------------------------------------------------------------

    def _start(self) -> None:
        if self._unstarted:
            job = self._unstarted.pop(0)
            self.log.append(f"start {job.name}")
            workflow = getattr(self._groups[job.group][job.name], job.method)
            workflow.options(tenant=job.tenant, tags={"customer": job.tenant}).start()

    def _signal(self) -> None:
        for job, status in self._runs().items():
            if repr(SIGNAL) in (status.waits_for or ""):
                self.log.append(f"signal {job.name}")
                with suppress(paxos_ray.WrongRunState, paxos_ray.UnknownRun):
                    self._handle(job, status).signal(SIGNAL)

    def _wait(self) -> None:
        self._advance(self._random.choice((1, 60, 60, 2 * HOUR_S, 2 * DAY_S)))

    def _advance(self, seconds: int) -> None:
        self.log.append(f"advance {seconds} s")
        self._island.advance(1000 * seconds)

    def _kill(self) -> None:
        self.log.append("kill")
        self._island.kill_hosts()

    def _kill_at_steps(self) -> None:
        self.log.append("kill at each step")
        with without_final_wait(self._island.kill_at()):
            self._signal()
            self._advance(60)

    def _release(self) -> None:
        group = self._draw_selection().group
        self._releases[group] += 1
        self._deploy(group)

    def _deploy(self, group: str) -> None:
        release = self._releases[group]
        module: Any = ModuleType(self._name)
        sys.modules[self._name] = module
        exec(_PROGRAM, vars(module))
        module.LEDGER = self._name
        module.RELEASE = release
        options = self._options[group].copy()
        if release and self._random.random() < 0.5:
            options["migrate"] = {f"to {release}": lambda shop: setattr(shop, "release", release)}
        self.log.append(f"release {release} of {group}, migrate={'migrate' in options}")
        self._groups[group] = self._island.actors(group, module.Shop, drain_s=0.001, **options)

    # -- the operator ---------------------------------------------------------------------------

    def _retry_all(self) -> None:
        keep_version = self._random.random() < 0.6
        self._retry_matching(self._draw_selection(), keep_version, self._delay())

    def _retry_matching(
        self,
        selection: Selection,
        keep_version: bool,
        delay: Callable[[], None] = lambda: None,
    ) -> None:
        def confirm() -> None:
            delay()
            for job in _failed(self._runs()):
                if selection.has(job):
                    self.ledger.note_retry(job, keep_version)

        options = {"states": [State.FAILED], "keep_version": keep_version}
        self._command(commands.retry, selection, confirm, **options)

    def _delete_all(self) -> None:
        states = self._random.choice(([State.COMPLETED], [State.COMPLETED], [State.FAILED], None))
        self._command(commands.delete, self._draw_selection(), self._delay(), states=states)

    def _cancel_failing(self) -> None:
        """The operator sees a failed order, and cancels the work of its tenant."""
        by_tag = self._random.random() < 0.5
        failed = {job: run for job, run in _failed(self._settle()).items() if job in self._roots}
        if job := self._draw_among(failed):
            self._cancel_matching(Selection(job.group, job.tenant, by_tag))

    def _cancel_all(self) -> None:
        self._cancel_matching(self._draw_selection())

    def _cancel_matching(self, selection: Selection) -> None:
        options = self._draw_cancellation()
        delay = self._delay()
        runs = self._settle()
        listed = {job: run for job, run in runs.items() if selection.has(job)}

        def confirm() -> None:
            nonlocal runs
            delay()
            runs = self._settle()
            # The command can also meet the children that begin while it is at work.
            started = [job for job in self.ledger.jobs.values() if set(job.lineage()) & set(runs)]
            matching = [job for job in started if selection.has(job)]
            self.ledger.note_cancellation(matching, options["children"])

        self._command(commands.cancel, selection, confirm, **options)
        # A failed child that its parent has retried since the search did not match.
        jobs = [
            job
            for job, found in listed.items()
            if job in runs and (not found.has_ended or job in self._roots or found == runs[job])
        ]
        for job, status in runs.items():  # with the children that have begun since the search
            has_open_parent = job.parent in jobs and not runs[job.parent].has_ended
            if has_open_parent and selection.has(job) and not status.has_ended:
                jobs.append(job)
        self._check_cancelled(jobs, runs, **options)

    def _retry_one(self) -> None:
        keep_version = self._random.random() < 0.5
        runs = self._settle()
        if job := self._draw_among(_failed(runs)):
            self.log.append(f"retry {job.name}, keep_version={keep_version}")
            self.ledger.accounts[job].was_named = True
            self.ledger.note_retry(job, keep_version)
            self._handle(job, runs[job]).retry(keep_version=keep_version)

    def _delete_one(self) -> None:
        runs = self._settle()
        if job := self._draw_among({job: run for job, run in runs.items() if run.has_ended}):
            self.log.append(f"delete {job.name}")
            with suppress(paxos_ray.WrongRunState):
                self._handle(job, runs[job]).delete()

    def _cancel_one(self) -> None:
        options = self._draw_cancellation()
        runs = self._settle()
        if job := self._draw_among(runs):
            self.log.append(f"cancel {job.name}, {options}")
            self.ledger.note_cancellation([job], options["children"])
            self._handle(job, runs[job]).cancel(**options)
            self._check_cancelled([job], runs, **options)

    def _command(
        self,
        command: Callable[..., None],
        selection: Selection,
        confirm: Callable[[], None] = lambda: None,
        **options: Any,
    ) -> None:
        """Call a command of `paxos-ray runs`, which calls `confirm` in place of its question."""
        group = selection.group
        options |= selection.options()
        self.log.append(f"runs {command.__name__} {group} {options}")
        filters = {
            name: options.pop(name) for name in run_filters.Filters._fields if name in options
        }
        output = io.StringIO()
        with (
            pytest.MonkeyPatch.context() as patch,
            redirect_stdout(output),
            redirect_stderr(output),
        ):
            patch.setattr(cluster, "running", nullcontext)
            patch.setattr(targets, "find_actors", lambda *_: self._groups[group])
            patch.setattr(run_filters, "can_ask", lambda: True)
            patch.setattr(run_filters, "confirm", lambda _: confirm())
            if self._has_many_runs:
                patch.setattr(bulk, "RUNS_AT_ONCE", 1)
                pause = nullcontext(lambda _: self._island.advance(0))
                patch.setattr(bulk, "display", lambda *_: pause)
            try:
                target = run_filters.RunSelection(name=self._island.name, group=group)
                command(target, filters=run_filters.Filters(**filters), **options)
            finally:
                self.log.append(f"  > {' '.join(output.getvalue().split())}")

    def _delay(self) -> Callable[[], None]:
        """Draw what happens between the search of a command and its confirmation."""
        seconds = self._random.choice((0, 0, 0, 0, 60, 2 * DAY_S))
        return lambda: self._advance(seconds) if seconds else None

    def _draw_selection(self) -> Selection:
        job = self._random.choice(list(self.ledger.jobs.values()))
        if self._random.random() < 0.4:
            return Selection(job.group)
        return Selection(job.group, job.tenant, job in self._roots and self._random.random() < 0.4)

    def _draw_cancellation(self) -> dict[str, bool]:
        return {"force": self._random.random() < 0.15, "children": self._random.random() < 0.3}

    def _draw_among(self, runs: Runs) -> Job | None:
        """Takes one random number however many runs there are, so later choices stay the same."""
        share = self._random.random()
        return list(runs)[int(share * len(runs))] if runs else None

    # -- checks ---------------------------------------------------------------------------------

    def _check_cancelled(self, jobs: list[Job], before: Runs, force: bool, children: bool) -> None:
        """Open runs must end as cancelled, after their cleanup. Failed ones must stay failed."""
        if self._random.random() < 0.2:
            self._kill()
        after = self._settle()
        reached = set()
        for job, status in before.items():
            account = self.ledger.accounts[job]
            if job not in jobs and not (children and job.parent in reached):
                continue
            if self.ledger.has_given_up(job) and not force:
                continue
            if not status.has_ended:
                reached.add(job)
            if status.state in ("running", "waiting"):
                state = after[job].state if job in after else "cancelled"
                assert state == "cancelled", f"{job.name} is {state} after its cancellation"
                assert force or "clean up" in account.done, f"{job.name} has not cleaned up"
            # A parent that goes on may retry its failed child.
            account.is_stopped |= job.parent is None or self.ledger.accounts[job.parent].is_stopped

    def _settle(self) -> Runs:
        """Wait until only time or the operator can change anything, and check all runs."""
        self._island.advance(0)
        self.ledger.check()
        for status in self._statuses():
            job = self.ledger.jobs[status.key]
            account = self.ledger.accounts[job]
            assert status.tenant == job.tenant, f"a run has lost its tenant: {status}"
            assert status.state != "paused", f"a run is paused: {status}"
            if job.method != status.method:
                assert status.state != "failed", f"a handler has failed: {status}"
                is_blocked = status.state == "queued" and status.waits_for
                assert not is_blocked, f"a handler waits for admission: {status}"
            elif status.state == "failed":
                is_expected = any(name in status.error for name in _EXPECTED_ERRORS)
                assert is_expected, f"{job.name} has failed: {status.error}"
            elif status.state == "cancelled":
                assert account.was_cancelled, f"nobody has cancelled {job.name}"
            elif status.state == "completed":
                assert "ship" in account.done, f"{job.name} has completed without its work"
        return self._runs()

    def _statuses(self) -> list[RunStatus]:
        return [status for group in self._groups.values() for status in group.runs()]

    def _runs(self) -> Runs:
        """The runs of the jobs, without those of handlers. Parents come before their children."""
        found = {(status.key, status.method): status for status in self._statuses()}
        names = {job: (job.name, job.method) for job in self.ledger.jobs.values()}
        return {job: found[name] for job, name in names.items() if name in found}

    def _handle(self, job: Job, status: RunStatus) -> paxos_ray.Run[Any]:
        return self._groups[job.group].run(job.name, status.id)


def _draw_options(random: Random) -> dict[str, Any]:
    """The hosts, limits and retention of a group."""
    daily = Limit(each_tenant=Limit(rate=2, period_s=DAY_S))
    options = {
        "hosts": random.choice((1, 1, 1, 2)),
        "max_runs": random.choice((None, None, None, daily)),
        "limits": {"bank": Limit(each_tenant=Limit(per_minute=random.choice((1, 100, 100))))},
        "keep_runs_s": random.choice((10, DAY_S, 100 * DAY_S)),
        "keep_failed_runs_s": random.choice((None, None, HOUR_S, 3 * DAY_S)),
        "keep_idle_actors_s": random.choice((None, None, DAY_S)),
    }
    return {name: value for name, value in options.items() if value is not None}


def _failed(runs: Runs) -> Runs:
    return {job: run for job, run in runs.items() if run.state == "failed"}


def check(seed: int) -> None:
    """Raises `AssertionError`, with a note that describes the trial. That of a negative seed ends
    with erasures."""
    random = Random(seed)
    name = f"drawn_family_{seed}"
    island = testing.island(reload=random.random() < 0.1, replay=False)
    with (
        small_pages(page_bytes_for(seed)),
        island,
        warnings.catch_warnings(),
        pytest.MonkeyPatch.context() as patch,
    ):
        # Otherwise, polling whether the hosts are idle takes nearly half of the time.
        patch.setattr(hosts, "_SETTLE_INTERVAL_S", 0.002)
        patch.setattr(replica, "deepcopy", lambda answer: pickle.loads(pickle.dumps(answer)))
        warnings.simplefilter("ignore", testing.UnheardError)
        trial = Trial(name, random, island)
        ledgers[name] = trial.ledger
        try:
            trial.perform(erases=seed < 0)
        except Exception as error:
            error.add_note("\n".join((*map(repr, trial.ledger.jobs.values()), *trial.log)))
            raise
        finally:
            sys.modules.pop(name, None)
            del ledgers[name]


if __name__ == "__main__":
    check_seeds(check)
