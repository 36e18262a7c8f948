"""What the jobs of `drawn_families` have really done, and the rules that this must obey.

1. No job does the same work twice. As at a bank, a call with a known `call_id` has no effect.
2. A child does no work after its parent has replaced it by a fallback, or has undone it. Nor does a
   descendant whose error it has passed on. A retry that names one of them is excepted.
3. A pinned job and its handler work with one release. Each retry by a person may change that once,
   unless it keeps the version.
4. A job gets no errors but those that were drawn, and the cancellations of its descendants.
5. A job does no work after its cancellation, until a person retries it.
6. A job that ships has charged, and each of its children has shipped or was replaced.

The ledger never asks the island. It knows only the calls of steps, and what the operator has done.
"""

import threading
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import paxos_ray
from paxos_ray import context
from tests.durable.family_jobs import Job

ledgers: dict[str, FamilyLedger] = {}
"""Actors are copied with their global variables, so they look their ledger up here."""


@dataclass
class Account:
    """The ledger's facts about one job."""

    done: dict[str, str] = field(default_factory=dict)  # the `call_id` of each kind of work
    calls: Counter[str] = field(default_factory=Counter)
    releases: list[int] = field(default_factory=list)  # without repetitions
    allowed_moves: int = 0
    replaced_with: Job | None = None  # the job itself, or an ancestor that has passed its error on
    is_given_up: bool = False  # its parent has stopped waiting, and undoes whatever it has done
    was_named: bool = False  # by a retry
    was_cancelled: bool = False
    is_stopped: bool = False  # a cancellation has reached it, and no person has retried it since


class FamilyLedger:
    """The ledger of these `roots` and their descendants. It adds each effect to the `log`."""

    def __init__(self, roots: Iterable[Job], log: list[str]) -> None:
        self.jobs = {job.name: job for root in roots for job in root.tree()}
        self.accounts = {job: Account() for job in self.jobs.values()}
        self.has_failures = True
        self._log = log
        self._mistakes: list[str] = []
        self._lock = threading.RLock()

    # -- for the program ------------------------------------------------------------------------

    def work(self, kind: str, name: str, release: int) -> None:
        """Raises `PermissionError` if this call was drawn to fail."""
        job = self.jobs[name]
        account = self.accounts[job]
        call_id = context().call_id
        with self._lock:
            if _has_host_ended() or account.done.get(kind) == call_id:
                return
            self._log.append(f"    {name}: {kind}, with release {release}")
            self._check_release(job, kind, release)
            if kind == "notify":
                return
            if kind != "clean up":
                self._check_wanted(job, kind)
            if self.take_failure(kind, name):
                raise PermissionError(name)
            self._expect(kind not in account.done, f"{name} has done {kind!r} twice")
            account.done[kind] = call_id
            if kind == "ship":
                self._check_paid(job)

    def take_failure(self, kind: str, name: str) -> bool:
        """Count a call, and return whether it fails."""
        job = self.jobs[name]
        with self._lock:
            calls = self.accounts[job].calls
            calls[kind] += 1
            fails = self.has_failures and calls[kind] <= job.failures.get(kind, 0)
            if fails:
                self._log.append(f"    {name}: {kind} fails")
            return fails

    def replace(self, name: str, cause: str) -> None:
        """A parent replaces or undoes a child, which has failed with the error of `cause`."""
        child = self.jobs[name]
        with self._lock:
            if _has_host_ended():
                return
            self._log.append(f"    {name}: replaced, after the error of {cause}")
            for job in _path(self.jobs[cause], child):
                account = self.accounts[job]
                account.replaced_with = account.replaced_with or child
                is_doubled = "ship" in account.done and self._is_replaced(job)
                mistake = f"{job.name} has shipped although it was replaced"
                self._expect(account.is_given_up or not is_doubled, mistake)

    def give_up(self, name: str) -> None:
        """A parent has waited too long for a child, and asks for an undo."""
        self.accounts[self.jobs[name]].is_given_up = True

    def check_error(self, name: str, error: Exception) -> None:
        """The method of a job ends with this error."""
        if isinstance(error, paxos_ray.RunCancelled):
            is_expected = any(self.accounts[job].was_cancelled for job in self.jobs[name].tree())
        else:
            is_expected = type(error) in (PermissionError, ConnectionError)
        self._expect(is_expected or _has_host_ended(), f"{name} has got the error {error!r}")

    # -- for the operator -----------------------------------------------------------------------

    def note_retry(self, job: Job, keeps_version: bool) -> None:
        """A person is about to retry a job, which may then retry its descendants."""
        for each in job.tree():
            self.accounts[each].is_stopped = False
            self.accounts[each].allowed_moves += not keeps_version

    def note_cancellation(self, jobs: Iterable[Job], children: bool) -> None:
        """A person is about to send a cancellation that may reach these jobs."""
        for job in jobs:
            for each in job.tree() if children else [job]:
                self.accounts[each].was_cancelled = True

    def has_given_up(self, job: Job) -> bool:
        """Whether a job may be waiting for an undo, which puts its cancellation off."""
        return any(self.accounts[child].is_given_up for child in job.children)

    def can_complete(self, root: Job) -> bool:
        """Whether retries must complete a job once nothing fails any more."""
        return not any(
            self.accounts[job].was_cancelled
            or self.accounts[job].is_given_up
            or (job.reaction == "undo" and self.accounts[job].replaced_with)
            for job in root.tree()
        )

    def check(self) -> None:
        """Assert that no rule was broken."""
        assert not self._mistakes, self._mistakes[0]

    # -- rules ----------------------------------------------------------------------------------

    def _check_release(self, job: Job, kind: str, release: int) -> None:
        account = self.accounts[job]
        if job.is_pinned and release not in account.releases:
            account.releases.append(release)
            self._expect(
                len(account.releases) <= 1 + account.allowed_moves,
                f"{job.name} is pinned, but has moved for {kind!r}: releases {account.releases}",
            )

    def _check_wanted(self, job: Job, kind: str) -> None:
        subject = f"{job.name} tries to {kind} although it was"
        self._expect(not self._is_replaced(job), f"{subject} replaced")
        self._expect(not self.accounts[job].is_stopped, f"{subject} cancelled")

    def _check_paid(self, job: Job) -> None:
        self._expect("charge" in self.accounts[job].done, f"{job.name} has shipped unpaid")
        for child in job.children:
            account = self.accounts[child]
            is_settled = "ship" in account.done or account.replaced_with is child
            self._expect(is_settled, f"{job.name} has shipped without {child.name}")

    def _is_replaced(self, job: Job) -> bool:
        top = self.accounts[job].replaced_with
        return top is not None and not any(self.accounts[j].was_named for j in _path(job, top))

    def _expect(self, condition: bool, mistake: str) -> None:
        if not condition:
            self._log.append(f"    WRONG: {mistake}")
            self._mistakes.append(mistake)


def _path(job: Job, ancestor: Job) -> list[Job]:
    lineage = job.lineage()
    return lineage[: lineage.index(ancestor) + 1]


def _has_host_ended() -> bool:
    """On a test island, the threads of a killed host go on. Those of a real one have no effects."""
    island: Any = context().island
    return island._client.closed
