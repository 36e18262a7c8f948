"""The host's side of a detached attempt: starts the process and awaits the outcome.

Everything the watch relies on is in the store, so any later host can take over. It waits only
through `Ask` and `StepProcess`, so the simulator can run it too.
"""

import pickle
from collections.abc import Awaitable, Callable
from typing import Final

from paxos_ray.durable.runtime.step_processes import StepJob, StepProcess, StepProcesses
from paxos_ray.durable.workflows.journal import CANCEL, FAILED_ATTEMPT, Entry
from paxos_ray.durable.workflows.processes import EMBEDDED_NODE
from paxos_ray.durable.workflows.steps import Attempt, error_entry
from paxos_ray.machines.actors.calls import Ask, Store, change_of, query_of
from paxos_ray.machines.actors.schema.rows import parser_of, plain_row
from paxos_ray.machines.actors.schema.step_rows import (
    ASKED,
    CLAIMED,
    DRAINED,
    FINISHED,
    AttemptName,
    AttemptRecord,
    AttemptView,
)
from paxos_ray.machines.errors import HostCrashed, InvalidArguments
from paxos_ray.wire.errors import InvalidArgument

MAX_LOST_PROCESSES: Final = 5
"""The number of consecutive process deaths at which each one starts to use up an attempt.

Normally, the death of a step's process does not count as an attempt. A changed checkpoint resets
the count.
"""

_MIN_DEATH_PAUSE_S: Final = 1.0

MAX_WAITS_PER_READ: Final = 30
"""The maximum number of waits for a process between two reads of its attempt's record.

Polling backs off while the attempt is waiting for resources.
"""

_NEVER_FOUND: Final = "Ray does not have its process any more"


def pack_outcome(attempt: Attempt, entry: Entry) -> bytes:
    """Serialize, in the step's process, what the host needs to know about a finished attempt."""
    outcome = entry.plain(), list(attempt.keys), attempt.step.is_new, attempt.has_noticed
    return pickle.dumps((*outcome, attempt.output_bytes), 5)


def name_of(attempt: Attempt) -> AttemptName:
    """Return the name that identifies an attempt in the store."""
    return AttemptName(attempt.actor.key, attempt.run_id, attempt.step.tag, attempt.number)


class AttemptWatch:
    """Monitors one detached attempt in `group`.

    Args:
        job: Pickles the attempt's call, or raises `InvalidArguments`.
        observe: Called with each record that is read while the function is running.
        on_claim: Called with the first record that names a process.
    """

    def __init__(
        self,
        group: str,
        attempt: Attempt,
        ask: Ask,
        processes: StepProcesses,
        job: Callable[[], Awaitable[StepJob]],
        observe: Callable[[AttemptRecord], None],
        on_claim: Callable[[AttemptRecord], None] | None = None,
    ) -> None:
        self._group = group
        self._attempt = attempt
        self._name = name_of(attempt)
        self._ask = ask
        self._processes = processes
        self._process = processes.named(self._name.process)
        self._job = job
        self._observe = observe
        self._on_claim = on_claim
        self._awaits_stopped = attempt.step.options.undo
        self._has_started = False
        self._waits = 0
        self._end = ""  # how the process exited; only the first response includes the reason

    async def outcome(self) -> Entry | None:
        """Return the attempt's outcome once its process is gone.

        Returns None if this host is no longer monitoring the attempt.
        """
        attempt = self._attempt
        try:
            view = await self._follow()
        except (InvalidArgument, InvalidArguments) as error:  # there is no process
            # A failure to build the environment may be transient, as in a network outage.
            return error_entry(attempt.step, error, is_final=isinstance(error, InvalidArguments))
        if attempt.is_left:
            return None
        await self._process.kill()
        if view is None:
            attempt.has_noticed = True
            return self._lost(_NEVER_FOUND, losses=0) if not attempt.is_over else Entry(CANCEL)
        attempt.is_gone = True
        if attempt.is_over:
            await self._ask(change_of(self._group, Store.forget_attempt, plain_row(self._name)))
        if view.record.state != FINISHED:
            attempt.has_noticed = True
            is_drained = view.record.shortage == DRAINED
            if is_drained and view.record.node == EMBEDDED_NODE:
                return self._lost("its island was stopped", losses=0)
            return self._lost(view.record.outcome.decode(), 0 if is_drained else view.losses)
        fields, keys, is_new, attempt.has_noticed, *rest = pickle.loads(view.record.outcome)
        if rest and not attempt.is_adopted:  # the replay already counted existing output
            attempt.output_bytes = rest[0]
        if attempt.has_noticed and not attempt.is_over:  # its work may be incomplete
            return self._lost("another host has stopped it", losses=0)
        attempt.keys += keys
        attempt.step.is_new &= is_new
        return Entry(*fields[: len(Entry._fields)])

    async def await_processes(self) -> None:
        """Wait for the processes of the step's earlier attempts to exit.

        An undo also waits for the stopped attempts of other steps, which may predate this host.
        """
        query = query_of(self._group, Store.attempts, [self._name.key, self._name.id])
        for fields, _ in await self._ask(query):
            other = parser_of(AttemptName)(fields)
            if other.tag == self._name.tag and other.number < self._name.number:
                while not self._attempt.is_over and await self._read(other):
                    await self._wait_for_earlier(other)
            elif self._attempt.step.options.undo:
                await self._wait_if_stopped(other)

    async def _wait_if_stopped(self, name: AttemptName) -> None:
        """Wait for a stopped attempt's process to exit.

        Leaves the record in place, because another watch may still need the outcome.
        """
        process = self._processes.named(name.process)
        while not (self._attempt.is_over or self._attempt.is_left):
            view = await self._read(name)
            is_stopping = view is not None and view.record.state == CLAIMED and view.record.stop_ms
            if not is_stopping or await process.wait():
                return

    async def _follow(self) -> AttemptView | None:
        """Wait until the attempt finishes, is lost, or no longer has a record."""
        while not self._attempt.is_left:
            view = await self._read(self._name)
            if view is not None and view.record.claimant and self._on_claim is not None:
                self._on_claim(view.record)
                self._on_claim = None
            if view is None or view.record.state not in (ASKED, CLAIMED):
                return view
            record = view.record
            if record.state == CLAIMED:
                self._observe(record)
            elif view.earlier:
                await self._wait_for_earlier(self._name._replace(number=view.earlier[0]))
                continue
            elif self._awaits_stopped:
                await self.await_processes()
                self._awaits_stopped = False
                continue
            elif not self._has_started:
                await self._start()
            # A host that has lost its slot must not kill the process, so check the store too.
            if record.stop_ms and self._attempt.is_abandoned:
                await self._process.kill()
            # The record was read before the wait, so any claim in it is the missing process's.
            if how := await self._wait(record):
                self._end = self._end or how
                why = self._end.encode(errors="replace")
                await self._ask(
                    change_of(
                        self._group, Store.give_up_attempt, plain_row(self._name), record.state, why
                    )
                )
        return None

    async def _wait(self, record: AttemptRecord) -> str:
        """Wait briefly, or until the attempt's process is gone. See `StepProcess.wait`.

        Thousands of attempts may be waiting for one GPU, so the wait grows to as much as a tenth of
        the time that the attempt has already waited.
        """
        attempt = self._attempt
        waits = min(1 + self._waits // 10, MAX_WAITS_PER_READ) if record.state == ASKED else 1
        how = ""
        for _ in range(waits):
            self._waits += 1
            how = await self._process.wait()
            if how or attempt.is_over or attempt.is_left:
                break
        return how

    async def _start(self) -> None:
        self._has_started = True
        if not (self._attempt.is_adopted and await self._process.exists()):
            await self._process.start(
                self._attempt.step.options.ray_options or {}, await self._job()
            )

    async def _wait_for_earlier(self, name: AttemptName) -> None:
        """Wait for an earlier attempt's process, since a step's processes must not overlap.

        The supervisor kills a process that exceeds its grace period.
        """
        process: StepProcess = self._processes.named(name.process)
        if await process.wait():
            await self._ask(change_of(self._group, Store.forget_attempt, plain_row(name)))

    def _lost(self, how: str, losses: int) -> Entry:
        step = self._attempt.step
        if losses > 1:  # a single death does not suggest that the step is at fault
            pause_s = max(step.options.pause_s, _MIN_DEATH_PAUSE_S) * (1 << min(losses - 2, 40))
            self._attempt.pause_ms = int(1000 * min(pause_s, step.options.max_pause_s, 1e9))
        if losses < MAX_LOST_PROCESSES:
            return Entry(FAILED_ATTEMPT, step.key, error=how, is_restart=True, is_lost=True)
        error = HostCrashed(
            f"the step {step.target.name} keeps dying: {losses} of its processes in a row ended "
            f"without an outcome or a changed checkpoint. The last one: {how}"
        )
        return error_entry(step, error)

    async def _read(self, name: AttemptName) -> AttemptView | None:
        query = query_of(self._group, Store.attempt, plain_row(name))
        return AttemptView.parse(await self._ask(query))
