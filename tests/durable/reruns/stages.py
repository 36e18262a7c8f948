"""Runs trials on a test island or on Ray, and reads what they left behind."""

import itertools
import os
import re
import signal
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from uuid import uuid4

import paxos_ray
from paxos_ray import testing
from paxos_ray.client.event_loop import shared_loop
from tests.durable.reruns.interpreter import (
    ACCOUNTS,
    ATTEMPTS,
    DETACHED,
    GROUPS,
    TARGETS,
    Account,
    Frame,
    Worker,
    handle_of,
)
from tests.durable.reruns.programs import Call, Offer, Send, Start, Statement, walk
from tests.durable.reruns.trials import Fault, Trial
from tests.support.soon import attempts, until

MAX_DEPTH = 2
"""How many actors can be below the program's own."""

_OPEN = "queued", "running", "waiting"
_ERROR_LINE = re.compile(r"^(?:\w+\.)*([A-Z]\w+)(?:: .*)?$", re.MULTILINE)


class Failure(NamedTuple):
    """An error that ended a call, a message or a run."""

    type: str
    text: str


class Outcome(NamedTuple):
    trial: Trial
    state: dict[tuple[str, str], Any]  # by target and scope, or by "worker" and path
    failures: list[Failure]


class Caller:
    """Starts a program, and retries it after transient errors as its user would."""

    def __init__(self, island: Any, program: Statement, trial: Trial) -> None:
        self.trial = trial
        self.failures: list[Failure] = []
        self._program = program
        self._response = self._run = None
        frame = Frame(trial)
        self._worker = worker = island.actors(frame.group)[frame.key]
        match program:
            case Call():
                self._call()
            case Send(body):
                worker.method.send(body, frame)
            case Start(body, is_manual):
                frame = Frame(trial, step_attempts=1) if is_manual else frame
                self._run = worker.flow.start(body, frame)

    def is_done(self) -> bool:
        if self._response is not None and self._response.done():
            response, self._response = self._response, None
            try:
                response.result()
            except ConnectionError:
                self._call()
            except Exception as error:  # noqa: BLE001 - the oracle judges it
                self.failures.append(Failure(type(error).__name__, str(error)))
        if self._run is not None and self._run.status().state not in _OPEN:
            self._retry_if_transient()
        return self._response is None and self._run is None

    def _call(self) -> None:
        method, is_keyed = self._worker.method, self._program.is_keyed
        if is_keyed:
            method = method.options(idempotency_key="request")
        self._response = method.remote(self._program.body, Frame(self.trial, is_retried=is_keyed))

    def _retry_if_transient(self) -> None:
        status = self._run.status()
        failure = _parse(status.error) if status.state == "failed" else None
        self.trial.note("end")
        if failure is None or len(self.trial.notes("end")) > ATTEMPTS:
            self._run = None
        elif failure.type == "ConnectionError":
            self._run.retry()
        elif failure.type == "LookupError":
            self._rewind(failure.text.rpartition(": ")[2])
        else:
            self._run = None

    def _rewind(self, step: str) -> None:
        try:
            self._run.retry(from_step=step)
        except paxos_ray.InvalidArgument:
            self._run.retry(from_step=step, new_keys=True)  # the method undid the step's call


class Stage:
    """An island that all trials share. Trials that run together also share one kill."""

    def __init__(self, island: Any, folder: str) -> None:
        self._island = island
        self._folder = folder
        self._numbers = itertools.count()
        island.actors(ACCOUNTS, Account, hosts=1)
        self._groups = [island.actors(name, Worker, hosts=1, attempts=ATTEMPTS) for name in GROUPS]

    def play(
        self, program: Statement, plans: Sequence[tuple[Fault, ...]], victim: str | None = None
    ) -> list[Outcome]:
        """Run one trial per plan. Once all faults have struck, kill the host of group `victim`."""
        trials = [Trial(self._folder, f"t{next(self._numbers)}", faults) for faults in plans]
        for trial in trials:
            self._fill_trays(program, trial)
        callers = [Caller(self._island, program, trial) for trial in trials]
        try:
            if victim is not None:
                until(
                    lambda: all(trial.notes("victim") for trial in trials),
                    lambda: f"not reached: {[trial.pending_faults() for trial in trials]}",
                )
                self._kill(victim, {pid for each in trials for (pid,) in each.notes("victim")})
        finally:
            for trial in trials:
                trial.release()
        for _ in attempts(lambda: [group.runs(_OPEN) for group in self._groups]):
            self._pass_time()
            if all(caller.is_done() for caller in callers) and self._is_idle():
                break
        self._collect_failures({caller.trial.name: caller for caller in callers})
        return [Outcome(each.trial, self._state(each.trial), each.failures) for each in callers]

    def _kill(self, victim: str, pids: set[int]) -> None:
        for pid in pids:
            os.kill(pid, signal.SIGKILL)

    def _pass_time(self) -> None:
        pass

    def _fill_trays(self, program: Statement, trial: Trial) -> None:
        statements = dict(walk(program))
        for scope in statements:
            inside = (each for path, each in statements.items() if path.startswith(scope))
            if any(isinstance(each, Offer) for each in inside):
                tray = handle_of(self._island, trial, "tray", scope)
                tray.resize(1)
                tray.offer("first")

    def _is_idle(self) -> bool:
        # Work only creates deeper work, so none is missed if the groups are read in that order.
        groups = itertools.islice(itertools.cycle(self._groups), MAX_DEPTH + 1)
        return not any(group.waiting() or group.runs(_OPEN) for group in groups)

    def _collect_failures(self, callers: dict[str, Caller]) -> None:
        for group in self._groups:
            ended = [(run.key, run.error) for run in group.runs(("failed", "paused"))]
            for message in group.dead():
                ended.append((message.target, message.error))
                group.drop(message.id)
            for key, error in ended:
                callers[key.split()[0]].failures.append(_parse(error))
                group.delete(key, force=True)
            for run in group.runs(("failed", "paused")):
                group.run(run.key, run.id).delete()

    def _state(self, trial: Trial) -> dict[tuple[str, str], Any]:
        state = {}
        for target, scope in sorted(set(trial.notes("target"))):
            handle = handle_of(self._island, trial, target, scope)
            state[target, scope] = _contents(TARGETS[target], handle)
        for group, path in sorted(set(trial.notes("worker"))):
            state["worker", path] = self._island.actors(group)[f"{trial.name} {path}"].read()
        return state


class LocalStage(Stage):
    def _kill(self, victim: str, pids: set[int]) -> None:
        if victim == DETACHED:
            self._island.kill_detached_steps()
            return
        # `kill_hosts` would also kill the victim's callers and callees.
        (host,) = (each for each in self._island._hosts._services.values() if each.name == victim)
        shared_loop().call_soon_threadsafe(host.kill)
        until(lambda: host.client.closed)

    def _pass_time(self) -> None:
        """Unlike `advance`, do not poll the hosts, which would take most of the test's time."""
        self._island._server.advance(200, lambda: None)


@contextmanager
def local_stage() -> Iterator[Stage]:
    with TemporaryDirectory() as folder, testing.island(replay=False) as island:
        # Frequent polls and the search for mocks would take much of the test's time.
        island._hosts.poll_interval_s = 1.0
        island._hosts.plan.patches.apply = lambda: None
        yield LocalStage(island, folder)


@contextmanager
def ray_stage() -> Iterator[Stage]:
    """Launch an island on the Ray instance that this process is connected to."""
    with warnings.catch_warnings(action="ignore", category=paxos_ray.FewCitizens):
        island = paxos_ray.launch(f"reruns-{uuid4().hex[:8]}", citizens=1)
    with TemporaryDirectory() as folder:
        try:
            yield Stage(island, folder)
        finally:
            island.shutdown()


def _parse(traceback: str) -> Failure:
    *_, last = _ERROR_LINE.finditer(traceback)
    return Failure(last[1], last[0])


def _contents(kind: str, handle: Any) -> Any:
    match kind:
        case "account":
            return handle.read()
        case "counter":
            return handle.value()
        case "list":
            return list(handle.items())
        case "map":
            return {key: value for key, value, *_ in handle.range()[0]}
        case "queue":
            return [value for _, value, *_ in handle.peek(1_000)]
    raise ValueError(kind)
