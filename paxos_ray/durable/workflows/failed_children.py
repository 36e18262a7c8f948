"""Tracks the failures that an attempt received from other runs.

This is the attempt's side of the rules "retried children" and "refused requests". Under both, a
later attempt tries the work again only if this attempt failed with the error and did nothing else
in response.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import in_thread
from paxos_ray.client.response import Response
from paxos_ray.durable.calling.call_keys import ids_in_chain
from paxos_ray.durable.calling.large_values import RunName
from paxos_ray.durable.calling.port import ask_island
from paxos_ray.durable.workflows.journal import Entry
from paxos_ray.durable.workflows.replay.history import History
from paxos_ray.durable.workflows.reports import read_entries, read_record
from paxos_ray.machines.actors.calls import AsyncStoreReader, Change, Store, change_of, query_of
from paxos_ray.machines.actors.schema.family_rows import Parent
from paxos_ray.machines.actors.schema.retention_rows import tag_of
from paxos_ray.machines.actors.schema.rows import plain_row
from paxos_ray.machines.actors.schema.step_rows import Callee
from paxos_ray.wire.errors import PaxosError


class _Failure(NamedTuple):
    """A failed run, the response holding its error, and the attempt's prior call count."""

    run: RunName
    response: Response[Any]
    calls: int


class _Refusal(NamedTuple):
    """A refused request's idempotency key, its error, and the attempt's prior call count."""

    key: str
    error: Exception
    calls: int


class FailedChildren:
    """The failed runs and refused requests of one step attempt in the run `parent`.

    `count_calls` returns how many of the attempt's calls received an idempotency key or started a
    run. Only the store knows which runs are children.
    """

    def __init__(self, parent: Parent, count_calls: Callable[[], int]) -> None:
        self.parent = plain_row(parent)
        self._count_calls = count_calls
        self._failures: list[_Failure] = []
        self._refusals: list[_Refusal] = []
        self._is_child: dict[RunName, bool] = {}
        self.refusals: tuple[str, ...] = ()
        """The attempt's `Entry.refusals`, once it has ended."""
        self._calls_at_end: int | None = None  # None if the attempt handled all errors
        self.error: BaseException | None = None
        """The error that ended the attempt."""

    def note_kinship(self, run: RunName, is_child: bool) -> None:
        """Record whether another attempt could retry a failed run. Thread-safe."""
        self._is_child[run] = is_child

    def note_refusal(self, idempotency_key: str, error: Exception) -> None:
        """Record that the attempt received the refusal of a request. Thread-safe."""
        self._refusals.append(_Refusal(idempotency_key, error, self._count_calls()))

    def note(self, run: RunName, response: Response[Any]) -> None:
        """Record that the attempt received a run's error. Thread-safe."""
        self._failures.append(_Failure(run, response, self._count_calls()))

    def note_end(self, error: BaseException, is_stopped: bool) -> None:
        """Record that the attempt ended with an error.

        If the attempt handled a run's error or continued after it, later attempts must receive the
        same error, because this one may have undone work or done something else in response.
        """
        self.error = error
        chain = ids_in_chain(error)
        raised = [each for each in self._failures if id(each.response.error) in chain]
        if raised or is_stopped:
            self.note_interruption()
        refused = [each for each in self._refusals if id(each.error) in chain]
        calls = self._count_calls()
        self.refusals = tuple(tag_of(each.key) for each in refused if each.calls == calls)
        for note in self._advice(raised, was_refused=bool(refused)):
            with suppress(Exception):  # the exception may be frozen
                error.add_note(note)

    def _advice(self, raised: list[_Failure], was_refused: bool) -> Iterator[str]:
        """Explain why a retry would fail with the same error, if it would."""
        others = [each.run for each in raised if self._is_child.get(each.run) is False]
        if others:
            yield (
                f"Retrying this step does not retry {Callee(*others[0])}, because a run retries "
                "only the children that it started and still needs. To continue, retry that run "
                "first"
            )
        elif raised and not self._unhandled():
            yield (
                f"The step made further calls after the run {raised[0].run.id!r} had failed, so "
                "retrying the step does not retry that run. To continue, retry that run first"
            )
        if was_refused and not self.refusals:
            yield (
                "The step made further calls after its request was refused, so another attempt "
                "receives the same refusal. To ask again, retry from this step with new_keys=True"
            )

    def note_interruption(self) -> None:
        """Record that the attempt ended without handling the errors since its last call."""
        self._calls_at_end = self._count_calls()

    async def settle(self, client: Client, has_next_attempt: bool) -> bool:
        """Tell the store which runs to retry, and when.

        Returns whether the attempt failed because of children whose retry would not run any step.
        """
        with suppress(PaxosError):  # their actors were retired, or the host has stopped
            return await self._settle(client, has_next_attempt)
        return False

    async def _settle(self, client: Client, has_next_attempt: bool) -> bool:
        failed = dict.fromkeys(each.run for each in self._failures.copy())
        unhandled = self._unhandled()
        for run in failed:
            if run not in unhandled:
                await ask_island(client, self._planning(run, is_wanted=False))
        if not has_next_attempt:
            return False
        futile = 0
        for run in unhandled:
            if await _would_run_a_step(client, run):
                await ask_island(client, self._planning(run, is_wanted=True))
            else:
                query = query_of(run.group, Store.is_failed_child, self.parent, run.key, run.id)
                futile += await ask_island(client, query)
        return 0 < futile == len(unhandled)

    def _unhandled(self) -> list[RunName]:
        return [each.run for each in self._failures if each.calls == self._calls_at_end]

    def _planning(self, run: RunName, is_wanted: bool) -> Change[None]:
        return change_of(run.group, Store.plan_retry, self.parent, run.key, run.id, is_wanted)


async def _would_run_a_step(client: Client, run: RunName) -> bool:
    """Return whether retrying a failed run would do more than replay it."""
    ask = AsyncStoreReader(run.group, partial(ask_island, client))
    entries: list[Entry] = []
    record = await read_record(ask, run.key, run.id)
    await read_entries(ask, record, entries.append)
    return not entries or await in_thread(lambda: History(map(Entry.pack, entries)).ends_with_error)
