"""Finds the run for a start that may join an open one (since `Feature.JOINED_STARTS`).

An ordinary start is idempotent because its run has the start's ID. A start that joins creates no
run, so something else must remember its outcome. Steps and HTTP requests use an idempotency key. If
the caller chose a run ID, the store saves a *receipt* that maps this ID to the joined run. Receipts
are stored as the actor's idempotency keys, so they expire and are erased like any other key.
"""

from collections.abc import Iterator
from sys import maxsize
from typing import Final

from paxos_ray.machines.actors.runs.base import RunsBase
from paxos_ray.machines.actors.schema.dependency_rows import CANCELLATION_RECEIVED
from paxos_ray.machines.actors.schema.erasure_rows import RESULT_ERASED
from paxos_ray.machines.actors.schema.holders import tag_of
from paxos_ray.machines.actors.schema.keys import slot_of
from paxos_ray.machines.actors.schema.retention_rows import KEEP_RUNS
from paxos_ray.machines.actors.schema.run_rows import BLOCKED, QUEUED, RunKey, RunRecord
from paxos_ray.machines.actors.schema.search_rows import RunFilter
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import IdempotencyConflict, TooManyKeys, actor_erased
from paxos_ray.machines.operations import MAX_TTL_MS, is_same_call
from paxos_ray.machines.standard.base import check_quota
from paxos_ray.machines.standard.table import span

MIN_RECEIPT_MS: Final = 86_400_000
"""A receipt lasts for the group's `keep_runs_s`, clamped between this and `MAX_TTL_MS`."""


class RunJoins(RunsBase):
    """`ActorRuns` mixin for joining open runs."""

    __slots__ = ()

    def join(
        self, context: Context, name: RunKey, digest: bytes, candidates: Iterator[RunRecord]
    ) -> RunRecord | None:
        """Return the run to use instead of the new run `name`, or None to create that run.

        Unless the start is a repeat, this is the first of the `candidates`. `digest` is empty
        unless the caller chose the ID. Changes nothing if it raises.
        """
        if digest and (earlier := self._joined_earlier(name, digest)) is not None:
            return earlier
        run = next(candidates, None)
        if digest and run is not None:
            self._save_receipt(context, name, digest, run)
        return run

    def open_runs(self, key: str, method: str) -> Iterator[RunRecord]:
        """Yield the method's run that occupies the actor, then its queued runs, newest first."""
        active = self.get(key, self.active(key))
        if active is not None and active.method == method:
            yield active
        if not any(self._tables.mail_by_actor.items(*span(key))):
            return  # every queued run has a message
        wanted = RunFilter(states=(QUEUED,), key=key, method=method)
        before = maxsize
        while before:
            found, before = self.search.find(wanted, before, most=1)
            yield from found

    def last_in_line(self, key: str, method: str) -> Iterator[RunRecord]:
        """Yield the method's run that has no message behind it, if there is one.

        Any such message could make a change that the run would miss. That covers a caller's
        unanswered calls, because their placeholder is stored before the caller's start.
        """
        newest_first = self._tables.mail_by_actor.items(*span(key), reverse=True)
        ids = (self._tables.mail[place].id for _, place in newest_first)
        run = self.get(key, next(ids, self.active(key)))  # a start message has its run's ID
        if run is not None and run.method == method:
            yield run

    def has_started(self, run: RunRecord) -> bool:
        """Return whether an open run has left the queue, even if a retry put it back."""
        was_retried = self.families.retries_of((run.key, run.id)).made > 0
        return was_retried or run.state not in (QUEUED, BLOCKED)

    def has_cancellation(self, run: RunRecord) -> bool:
        """Return whether a run is about to receive a cancellation, or is cleaning up after one."""
        name = run.key, run.id
        number = self.dependencies.facts_of(name).cancellation
        return (
            number == CANCELLATION_RECEIVED
            or self._mail.get(slot_of(run.key), number) is not None
            or self.families.order_of(name) is not None  # the order can be older than the record
        )

    def _joined_earlier(self, name: RunKey, digest: bytes) -> RunRecord | None:
        key, id = name
        receipt = self.island.stored_result(self.group, _receipt_key(name))
        if not isinstance(receipt, tuple):
            return None
        earlier_digest, number = receipt
        if earlier_digest == RESULT_ERASED:
            raise actor_erased()
        joined = self._tables.runs_by_actor.get((key, int(number)))
        if joined is None:
            return None
        if not is_same_call(earlier_digest, digest):
            raise IdempotencyConflict(
                f"the run id {id!r} was already used with another method or other arguments: "
                "choose another id"
            )
        return self._runs[joined]

    def _save_receipt(self, context: Context, name: RunKey, digest: bytes, run: RunRecord) -> None:
        check_quota(context)
        receipt_key = _receipt_key(name)
        if self.island.stored_result(self.group, receipt_key) is False:
            raise TooManyKeys(
                "the island has no space for another idempotency key, which a join with a run_id "
                "needs: omit the run_id, or try again later"
            )
        keep_ms = int(min(1000 * self._hosts.retention.keep_s(KEEP_RUNS), MAX_TTL_MS))
        until = context.stamp + max(keep_ms, MIN_RECEIPT_MS)
        self.island.store_result(self.group, receipt_key, until, digest, b"%d" % run.number)


def _receipt_key(name: RunKey) -> str:
    key, id = name
    return f"{len(key)}:{key}\0 joined {tag_of(id)}"
