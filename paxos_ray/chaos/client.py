"""A client process that calls objects on the island and reports its calls to a ledger.

A killed client's last writes may still be applied much later, so a client writes only after the
ledger has acknowledged its report. While the ledger is unreachable, the client only reads.
"""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count, islice
from random import Random
from typing import Any

from paxos_ray.chaos import accounts
from paxos_ray.chaos.checks import CallHistory, CallReport
from paxos_ray.chaos.random_calls import (
    BURST,
    CALL_TIMEOUT_S,
    HOME,
    Load,
    PlannedCall,
    RandomCalls,
    Transfer,
    private_counter,
)
from paxos_ray.chaos.ray_support import ClockReading, Ledger, nodes, read_clock
from paxos_ray.island.island import Island
from paxos_ray.island.ray_cluster import Task, TaskFailed, start
from paxos_ray.retry import Deadline
from paxos_ray.simulation.histories.history import Operation
from paxos_ray.transport.registry import connect
from paxos_ray.wire.errors import IslandShutDown, OutcomeUnknown, Overloaded, TimedOut
from paxos_ray.wire.signing import Credentials

DRIFT = 200e-6
"""The maximum clock drift between two machines, in seconds per second."""

_COMPARISONS = 5
_CONNECT_TIMEOUT_S = 60.0
_REPORT_TIMEOUT_S = 1.0
_REPORT_INTERVAL_S = 0.5
_FINISH_TIMEOUT_S = 20.0
_MAX_ERRORS = 5

_POLL_INTERVAL_S = 0.5
_POOL_FINISH_TIMEOUT_S = CALL_TIMEOUT_S + 30.0


def run(island: str, credentials: Credentials, name: str, load: Load, ledger: Ledger) -> None:
    """Run one client to completion. This function runs as a Ray task."""
    ChaosClient(_attach(island, credentials), name, load, ledger).run()


def _attach(island: str, credentials: Credentials) -> Island:
    """Attach to the island.

    Retries for a minute, because faults may hit the services that attaching depends on.
    """
    deadline = Deadline(_CONNECT_TIMEOUT_S)
    while True:
        try:
            return Island(island, connect(island, credentials))
        except Exception:
            if deadline.expired:
                raise
            time.sleep(0.2)


class ChaosClient:
    """One client process.

    Each of its threads appears in the history as a separate client: `name/0`, `name/1`, …,
    `name/own`.
    """

    def __init__(self, island: Island, name: str, load: Load, ledger: Ledger) -> None:
        self._island = island
        self._name = name
        self._load = load
        self._clock = CheckerClock.compare(ledger.read_clock, read_clock)
        self._reporter = Reporter(ledger)
        self._numbers = count(1)
        self._teller = accounts.Teller(name, load.seed, self._clock.late)
        self._stop = threading.Event()

    def run(self) -> None:
        """Make calls until the ledger closes or time runs out, then flush the reports."""
        work = [
            (self._call_shared_counters, f"{self._name}/{number}")
            for number in range(self._load.callers)
        ]
        work.append((self._call_private_counter, f"{self._name}/own"))
        work.append((self._make_transfers, f"{self._name}/transfers"))
        threads = [
            threading.Thread(target=self._run_caller, args=(function, name), name=name, daemon=True)
            for function, name in work
        ]
        for thread in threads:
            thread.start()
        while not self._reporter.closed and self._elapsed_s() < self._load.seconds:
            time.sleep(_REPORT_INTERVAL_S)
            self._reporter.send()
        self._stop.set()
        for thread in threads:
            thread.join(CALL_TIMEOUT_S + _FINISH_TIMEOUT_S)
        self._reporter.finish()

    def _run_caller(self, work: Callable[[str], None], caller: str) -> None:
        errors = 0
        while not self._stop.is_set():
            try:
                work(caller)
            except Exception as error:  # noqa: BLE001 - the checks at the end report it
                self._reporter.add(f"{type(error).__name__}: {error}")
                errors += 1
                if errors >= _MAX_ERRORS or isinstance(error, IslandShutDown):
                    return

    def _elapsed_s(self) -> float:
        return (self._clock.early() - self._load.began_ns) / 1e9

    # -- calls ----------------------------------------------------------------------------

    def _call_shared_counters(self, caller: str) -> None:
        """Make sequential calls to the objects that all clients share."""
        generator = RandomCalls(self._load.run, caller, self._load.seed)
        while not self._stop.wait(generator.pause_s(self._load.rate)):
            call = generator.next(self._elapsed_s())
            report = self._report_of(caller, next(self._numbers), call)
            if call.writes and not self._reporter.announce([report]):
                call = generator.read(self._elapsed_s())
                report = self._report_of(caller, next(self._numbers), call)
            for result in self._make_calls([report], call.timeout_s):
                generator.remember(call, result)

    def _call_private_counter(self, caller: str) -> None:
        """Increment this client's private counter in bursts of `BURST` calls.

        Each call uses a different amount.
        """
        object = private_counter(self._load.run, self._name)
        generator = RandomCalls(self._load.run, caller, self._load.seed)
        while not self._stop.wait(generator.pause_s(self._load.rate / BURST)):
            calls = [
                self._report_of(caller, n, PlannedCall(object, "increment", (n,), CALL_TIMEOUT_S))
                for n in islice(self._numbers, BURST)
            ]
            while not self._reporter.announce(calls):
                if self._stop.is_set():
                    return
            self._make_calls(calls, CALL_TIMEOUT_S)

    def _make_transfers(self, caller: str) -> None:
        """Make transfers between the accounts.

        Transfers are not reported in advance, because the accounts store everything that the checks
        need if the client is killed.
        """
        generator = RandomCalls(self._load.run, caller, self._load.seed)
        with suppress(TimedOut, Overloaded):  # this node is cut off; the caller retries
            group = self._island.actors(accounts.accounts_name(self._load.run))
            while not self._stop.wait(generator.pause_s(self._load.rate / accounts.BURST)):
                for transfer in self._teller.transfer(group):
                    self._reporter.add(transfer)

    def _report_of(self, caller: str, number: int, call: PlannedCall) -> CallReport:
        began = self._clock.early()
        return CallReport(
            number, Operation(caller, call.object, call.method, call.arguments, began, None)
        )

    def _make_calls(self, calls: Sequence[CallReport], timeout_s: float) -> list[Any]:
        """Make the calls concurrently and report their outcomes.

        Waits up to `timeout_s` seconds for each call, and returns the results that arrived in time.
        """
        results, sent = [], []
        for number, call, _ in calls:
            call = call._replace(invoked=self._clock.early())
            method = getattr(self._island.counter(call.object), call.method)
            sent.append((number, call, method.remote(*call.arguments)))
        for number, call, response in sent:
            try:
                result = response.result(timeout_s)
            except OutcomeUnknown, TimedOut, Overloaded:
                self._reporter.add(CallReport(number, call, self._clock.late()))
            else:
                ended = self._clock.late()
                self._reporter.add(
                    CallReport(number, call._replace(returned=ended, result=result), ended)
                )
                results.append(result)
        return results


class Reporter:
    """Sends a client's reports to the ledger.

    A write is reported immediately before it is made. Outcomes are reported periodically.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._lock = threading.Lock()
        self._pending: list[Any] = []
        self.closed = False

    def add(self, report: CallReport | Transfer | str) -> None:
        """Queue a report for the next `send`."""
        with self._lock:
            self._pending.append(report)

    def announce(self, calls: Sequence[CallReport]) -> bool:
        """Report calls in advance. Returns whether the ledger acknowledged the report."""
        try:
            self._ledger.append(calls, _REPORT_TIMEOUT_S)
        except TimedOut:
            return False
        return True

    def send(self) -> bool:
        """Send all queued reports. Returns whether the ledger acknowledged them."""
        with self._lock:
            reports = list(self._pending)
        try:
            self.closed = self._ledger.append(reports, _REPORT_TIMEOUT_S)
        except TimedOut:
            return False
        with self._lock:
            del self._pending[: len(reports)]
        return True

    def finish(self) -> None:
        """Retry `send` until it succeeds, for at most 20 seconds."""
        deadline = Deadline(_FINISH_TIMEOUT_S)
        while not self.send() and not deadline.expired:
            pass


class CheckerClock:
    """An estimate of the checker machine's monotonic clock, in ns.

    The true time is always between `early()` and `late()`. Converting a call's interval therefore
    never shrinks it, so the check reports no false violations.
    """

    def __init__(self, offset_ns: int, slack_ns: int, same: bool) -> None:
        self._offset_ns = offset_ns
        self._slack_ns = slack_ns
        self._same = same
        self._set_at = time.monotonic_ns()

    @classmethod
    def compare(
        cls, remote: Callable[[], ClockReading], local: Callable[[], ClockReading]
    ) -> CheckerClock:
        """Estimate the offset between the `remote` clock and this machine's `local` clock.

        Takes several samples and uses the fastest round trip, which gives the best estimate.
        """
        best: tuple[int, int] | None = None
        for _ in range(_COMPARISONS):
            before, reading, after = local(), remote(), local()
            if reading.boot and reading.boot == before.boot:
                return cls(0, 0, same=True)
            half = (after.ns - before.ns) // 2 + 1
            if best is None or half < best[0]:
                best = (half, reading.ns - before.ns - half)
        assert best is not None
        return cls(best[1], best[0], same=False)

    def early(self) -> int:
        """Return a lower bound on the current time, for the start of a call."""
        now = time.monotonic_ns()
        return now + self._offset_ns - self._slack(now)

    def late(self) -> int:
        """Return an upper bound on the current time, for the end of a call."""
        now = time.monotonic_ns()
        return now + self._offset_ns + self._slack(now)

    def _slack(self, now: int) -> int:
        return 0 if self._same else self._slack_ns + int(DRIFT * (now - self._set_at))


class ClientPool:
    """Starts a chaos run's clients across the cluster and replaces any that are lost.

    Every other client runs on `home`, this process's node, which faults never hit. The rest run on
    other nodes, if there are any, and can be killed or cut off.
    """

    def __init__(
        self, island: Island, load: Load, clients: int, home: str, history: CallHistory
    ) -> None:
        self._connection = (island.name, island.credentials)
        self._load = load
        self._home = home
        self._history = history
        self._ledger = Ledger.open()
        self._random = Random(f"crew {load.seed}")
        self._tasks: dict[int, Task[None]] = {}
        self._incarnations = dict.fromkeys(range(clients), 0)
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._supervise, name="crew", daemon=True)

    def begin(self) -> None:
        """Start all clients, and a thread that replaces lost ones."""
        for slot in self._incarnations:
            self._start(slot)
        self._thread.start()

    def end(self) -> None:
        """Tell all clients to exit, wait for them, and collect their final reports."""
        self._stop.set()
        if self._thread.is_alive():  # not running if a client failed to start
            self._thread.join()
        with suppress(TimedOut):  # if closing fails, clients exit on their own later
            self._ledger.close()
        deadline = Deadline(_POOL_FINISH_TIMEOUT_S)
        for task in self._tasks.values():
            self._await_client(task, deadline.left_s(at_least=0.1))
        self._collect_reports(10.0)

    def _supervise(self) -> None:
        while not self._stop.wait(_POLL_INTERVAL_S):
            self._collect_reports(_POLL_INTERVAL_S)
            for slot, task in list(self._tasks.items()):
                if task.ready():
                    with suppress(TimedOut):  # retried on the next poll
                        self._start(slot)
                        self._await_client(task, 0.1)

    def _start(self, slot: int) -> None:
        others = [node.id for node in nodes() if node.id != self._home]
        at_home = not others or slot % 2 == 0
        node = self._home if at_home else self._random.choice(others)
        name = f"{HOME if at_home else 'away'}-{slot}.{self._incarnations[slot]}"
        self._incarnations[slot] += 1
        arguments = (*self._connection, name, self._load, self._ledger)
        self._tasks[slot] = start(run, *arguments, node_id=node, num_cpus=0)

    def _collect_reports(self, timeout_s: float) -> None:
        with suppress(TimedOut):
            self._history.add(self._ledger.take(timeout_s))

    def _await_client(self, task: Task[None], timeout_s: float) -> None:
        try:
            task.result(timeout_s)
        except TaskFailed, TimedOut:
            return  # killed by a fault; its calls are in the history
        except Exception as error:  # noqa: BLE001 - the checks at the end report it
            self._history.add([f"{type(error).__name__}: {error}"])
