"""A chaos run: clients make calls while faults come and go, then all results are checked."""

import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from threading import Thread
from typing import Any, NamedTuple

from paxos_ray.chaos import accounts, faults, reviews
from paxos_ray.chaos import checks as verdict
from paxos_ray.chaos.checks import CallHistory, Check, ObservedLog
from paxos_ray.chaos.client import ClientPool
from paxos_ray.chaos.driver import Driver
from paxos_ray.chaos.errors import DriverFailed, FaultSkipped
from paxos_ray.chaos.faults import FAULTS
from paxos_ray.chaos.pauses import (
    Event,
    Pauses,
    Wait,
    by_kind,
    measure,
    transfer_waits,
    usual_ms,
    waits,
)
from paxos_ray.chaos.random_calls import Load
from paxos_ray.chaos.schedule import HOST_KINDS, KINDS, LASTING, Round, Strike, check_kinds, rounds
from paxos_ray.chaos.target import Target
from paxos_ray.core.errors import InvalidArgument
from paxos_ray.island.island import Island
from paxos_ray.machines.errors import UnknownObject
from paxos_ray.retry import Deadline
from paxos_ray.simulation.histories.history import Operation
from paxos_ray.wire.errors import IslandError, TimedOut

HEAL_S = 180.0
"""How long an island may take to recover from a round of faults, in seconds.

Restarting nodes can take minutes on a busy machine. If the island has not recovered by then, the
run ends.
"""

EXTRA_S = 120.0
"""The maximum number of seconds added to a run if a requested fault has not been injected."""

_CLEANUP_THREADS = 32
_CALLERS = 2
_POLL_INTERVAL_S = 0.1
_READ_TIMEOUT_S = 60.0
_LOG_END_TIMEOUT_S = 90.0
_END_MARKER_TIMEOUT_S = 30.0
_UNDO_ATTEMPTS = 3
_UNDONE_FIRST = ("partition", "oneway")  # undone first: undoing the others may need the network


class Plan(NamedTuple):
    """The parameters of a chaos run.

    Attributes:
        kinds: The faults to inject, chosen from `ALL_KINDS`.
        seconds: The duration of the run.
        seed: The random seed that determines the faults and the calls.
        clients: The number of client processes.
        rate: Counter calls per second across all clients. Transfers add another third.
        majority: Whether to also freeze and cut off majorities.
        driver: Injects network and node failures for the faults that need them.
        extra_s: How many seconds the run may be extended so that every kind of fault is injected.
    """

    kinds: Sequence[str] = KINDS
    seconds: float = 180.0
    seed: int = 0
    clients: int = 4
    rate: float = 200.0
    majority: bool = False
    driver: Driver | None = None
    extra_s: float = EXTRA_S


@dataclass(slots=True)
class Findings:
    """The results of a chaos run.

    Times are in seconds since the start of the run. `usual_ms` is the median call latency.
    """

    island: str
    plan: Plan
    seconds: float = 0.0
    events: list[Event] = field(default_factory=list)
    calls: Counter[str] = field(default_factory=Counter)
    answered: int = 0
    waits: list[Wait] = field(default_factory=list)
    usual_ms: float = 0.0
    governments: int = 0
    checks: list[Check] = field(default_factory=list)

    @property
    def good(self) -> bool:
        """Whether all checks passed."""
        return bool(self.checks) and all(check.good for check in self.checks)

    @property
    def pauses(self) -> dict[str, Pauses]:
        """The pauses that faults caused, by kind."""
        return by_kind([event for event in self.events if event.kind not in LASTING])

    def __str__(self) -> str:
        happened = sum(event.happened for event in self.events)
        calls = ", ".join(f"{count:,} {method}" for method, count in sorted(self.calls.items()))
        return (
            f"{happened} faults in {self.seconds:.0f} s, seed {self.plan.seed}; "
            f"{self.calls.total():,} calls ({calls}), {self.answered:,} answered; "
            f"{self.governments} governments since the last start of the coordinator."
        )


class Chaos:
    """One chaos run against a running island.

    If the constructor raises one of the errors below, nothing has been changed.

    Args:
        island: The island to inject faults into.
        plan: The parameters of the run.
        says: A callback that receives progress messages.

    Raises:
        InvalidArgument: The plan is invalid.
        FaultRefused: A requested fault is not possible on this cluster.
        TimedOut: The island is incomplete before the run starts.
    """

    def __init__(self, island: Island, plan: Plan, says: Callable[[str], None]) -> None:
        _validate(plan)
        self._island = island
        self._plan = plan
        self._progress = says
        self._name = f"chaos-{secrets.token_hex(3)}"
        status = island.status()
        self._target = Target(island, status.population, plan.driver)
        self._target.autoscale = status.autoscale
        faults.check(plan.kinds, self._target)
        says("waiting until the island is complete")
        problem = self._target.await_recovery(HEAL_S)
        if problem is not None:
            raise TimedOut(
                f"island {island.name!r} is incomplete, so the run did not start: {problem}"
            )
        self._began_ns = 0
        self._history = CallHistory(self._name)
        self._log = ObservedLog(self._name)
        self._final_reads: list[Operation] = []
        self._unhealed: list[str] = []
        self.findings = Findings(island.name, plan)

    def run(self) -> Findings:
        """Inject the faults and return the findings.

        Even after an error or Ctrl-C, makes a best effort to undo the current fault, stop the
        clients and delete their objects.
        """
        try:
            with self._reading_log() as read_to_the_end:
                self._run_clients()
                self.findings.seconds = self._elapsed_s()
                self._progress("reading the final values")
                self._read_final_values()
                read_to_the_end()
            self._check_results()
        finally:
            self._delete_objects()
        return self.findings

    # -- fault injection ----------------------------------------------------------------------

    def _run_clients(self) -> None:
        """Run the clients while injecting faults."""
        self._deploy_accounts()
        self._began_ns = time.monotonic_ns()
        per_thread = self._plan.rate / self._plan.clients / (_CALLERS + 1)
        seed, most_s = self._plan.seed, self._plan.seconds + self._plan.extra_s + 3 * HEAL_S
        load = Load(self._name, seed, _CALLERS, per_thread, self._began_ns, most_s)
        pool = ClientPool(
            self._island, load, self._plan.clients, self._target.own_node_id, self._history
        )
        try:
            pool.begin()
            self._await_answers()
            self._inject_faults()
        finally:
            self._progress("waiting for the clients' final calls")
            pool.end()

    def _deploy_accounts(self) -> None:
        self._progress("starting the account hosts")
        name = accounts.accounts_name(self._name)
        self._target.accounts = self._island.actors(
            name, reviews.ReviewedAccount, hosts=accounts.HOSTS, timeout_s=HEAL_S, progress=False
        )

    def _await_answers(self) -> None:
        """Wait until a client receives a response, before injecting the first fault.

        Ray may be slow to start the clients. Raises `TimedOut`.
        """
        self._progress("waiting for the clients")
        deadline = Deadline(HEAL_S)
        while not (self._history.answered and self._history.transfers):
            if deadline.expired:
                raise TimedOut(
                    f"no client received a response within {HEAL_S:g} s; no fault was injected"
                )
            time.sleep(_POLL_INTERVAL_S)

    def _inject_faults(self) -> None:
        plan, from_s = self._plan, self._elapsed_s()
        for kind in plan.kinds:
            if kind in LASTING:
                description = f"Ray loses calls during the whole run, as set in {faults.RPC}"
                until_s = from_s + plan.seconds
                self.findings.events.append(Event(0, kind, description, from_s, until_s, until_s))
        for planned in rounds(plan.seed, plan.kinds, plan.majority):
            happened = {event.kind for event in self.findings.events if event.happened}
            extra_s = 0.0 if happened.issuperset(plan.kinds) else plan.extra_s
            ends_s = self._elapsed_s() + planned.calm_s + planned.lasts_s
            if ends_s > from_s + plan.seconds + extra_s:
                break
            time.sleep(planned.calm_s)
            self._run_round(planned)
            if self._unhealed:
                break
        time.sleep(max(0.0, from_s + plan.seconds - self._elapsed_s()))

    def _run_round(self, planned: Round) -> None:
        self._target.begin_round()
        # Faults are undone in reverse order: network faults first, and host faults last because
        # they need a working island.
        strikes = sorted(
            planned.strikes,
            key=lambda strike: (strike.kind in _UNDONE_FIRST, strike.kind not in HOST_KINDS),
        )
        with ExitStack() as stack:
            begun = [self._begin(strike, planned.number, stack) for strike in strikes]
            if any(event.happened for event in begun):
                time.sleep(planned.lasts_s)
        ended_s = self._elapsed_s()
        problem = self._target.await_recovery(HEAL_S)
        over_s = self._elapsed_s()
        if problem is not None:
            self._unhealed.append(f"{HEAL_S:g} s after round {planned.number}: {problem}")
        events = [event._replace(ended_s=ended_s, over_s=over_s) for event in begun]
        self.findings.events += events

    def _begin(self, strike: Strike, number: int, stack: ExitStack) -> Event:
        def undo(*undone: Any) -> None:
            stack.callback(self._undo, strike.kind, *undone)

        began_s = self._elapsed_s()
        why: str | None = None
        try:
            description = FAULTS[strike.kind](self._target, strike, undo)
        except FaultSkipped as error:
            description, why = str(strike), str(error)
        except (IslandError, DriverFailed) as error:
            description, why = str(strike), f"{type(error).__name__}: {error}"
        self._progress(
            f"{number}: {description}" if why is None else f"{number}: skipped {description}: {why}"
        )
        return Event(number, strike.kind, description, began_s, began_s, began_s, why)

    def _undo(self, kind: str, function: Callable[..., object], *arguments: Any) -> None:
        """Undo one part of a fault. `await_recovery` reports any failure that matters."""
        for _ in range(_UNDO_ATTEMPTS):
            try:
                function(*arguments)
                return
            except (IslandError, DriverFailed, FaultSkipped) as error:
                self._progress(f"{kind} could not be undone: {error}")

    # -- checking -----------------------------------------------------------------------------

    @contextmanager
    def _reading_log(self) -> Iterator[Callable[[], None]]:
        """Read the log in the background, missing no entry after the context is entered.

        Yields a function that reads up to the current end of the log and stops. The function marks
        the end by incrementing a counter. If that fails, the log check fails.
        """
        island, log, end_marker = self._island, self._log, f"{self._name}/end"

        def read() -> None:
            try:
                for entry in stream:
                    log.add(entry)
                    if any(operation.object == end_marker for operation in entry.operations):
                        break
            except IslandError as error:
                log.wrong.append(f"reading the log failed: {error}")

        def finish() -> None:
            try:
                island.counter(end_marker).increment(1, timeout_s=_END_MARKER_TIMEOUT_S)
            except IslandError as error:
                log.wrong.append(f"the last increment failed: {error}")
            reader.join(_LOG_END_TIMEOUT_S)
            if reader.is_alive():
                log.wrong.append(
                    f"the log could not be read to its end within {_LOG_END_TIMEOUT_S:g} s"
                )
            stream.close()

        with island.log(timeout_s=None) as stream:
            reader = Thread(target=read, name="log reader", daemon=True)
            reader.start()
            yield finish

    def _read_final_values(self) -> None:
        """Read each shared object's final value, as an extra client in the history."""
        objects = sorted({operation.object for operation in self._history.shared()})
        began = time.monotonic_ns()
        try:
            values = self._island.values(objects, _READ_TIMEOUT_S)
        except TimedOut as error:
            self._unhealed.append(f"the counters could not be read after the run: {error}")
            return
        ended = time.monotonic_ns()
        for object, value in values.items():
            self._final_reads.append(Operation("last", object, "value", (), began, ended, value))

    def _check_results(self) -> None:
        findings, history = self.findings, self._history
        calls = history.calls()
        findings.waits = waits(calls, self._began_ns)
        findings.usual_ms = usual_ms(findings.waits)
        of_transfers = transfer_waits(history.transfers.values(), self._began_ns)
        findings.events = measure(findings.events, findings.waits, of_transfers)
        findings.calls = Counter(report.operation.method for report in calls)
        findings.answered = history.answered
        of_accounts = self._check_accounts()
        self._progress("comparing the citizens' states")
        digests: dict[str, str | None] = {}
        divergences: Sequence[object] = ()
        try:
            settled = self._island.settled(timeout_s=HEAL_S)
        except IslandError as error:
            self._unhealed.append(str(error))
        else:
            digests = {citizen.id: citizen.digest for citizen in settled.citizens}
            divergences = settled.divergences
            findings.governments = len(settled.governments)
        self._progress("checking whether the calls are linearizable")
        happened = Counter(event.kind for event in findings.events if event.happened)
        findings.checks = [
            verdict.linearizable([*history.shared(), *self._final_reads]),
            verdict.exactly_once(history.owned(), self._log),
            *of_accounts,
            verdict.same_state(digests, divergences),
            verdict.healed(self._unhealed),
            verdict.tried(self._plan.kinds, happened),
            verdict.undisturbed(history.errors, history.answered),
        ]

    def _check_accounts(self) -> list[Check]:
        if self._target.accounts is None:
            return []
        self._progress("checking the accounts")
        try:
            return reviews.audit(self._target.accounts, self._history.transfers.values(), HEAL_S)
        except IslandError as error:
            self._unhealed.append(f"the accounts could not be read after the run: {error}")
            return []

    def _delete_objects(self) -> None:
        """Delete this run's objects, since the island may have other users."""
        self._progress("deleting this run's objects")

        def retire(name: str) -> None:
            with suppress(UnknownObject):
                self._island.retire(name)

        # Delete in parallel, because each call can take over a second while Ray is dropping calls.
        with suppress(IslandError), ThreadPoolExecutor(_CLEANUP_THREADS) as threads:
            names = [name for name in self._island.objects() if name.startswith(f"{self._name}/")]
            list(threads.map(retire, names))

    def _elapsed_s(self) -> float:
        return (time.monotonic_ns() - self._began_ns) / 1e9


def _validate(plan: Plan) -> None:
    check_kinds(plan.kinds)
    if len(set(plan.kinds)) < len(plan.kinds):
        raise InvalidArgument("a fault is listed twice")
    for name in ("seconds", "clients", "rate"):
        if not getattr(plan, name) > 0:
            raise InvalidArgument(f"{name} must be above 0, not {getattr(plan, name)!r}")
