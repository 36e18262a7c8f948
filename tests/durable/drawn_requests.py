"""A fuzz test of requests and joins, on a test island.

Threads and steps start or join a run, and send it random commands: see `request_program`. Meanwhile
hosts die, commits are lost, new code is deployed, and runs fail, are retried or cancelled, and
continue as new. Every third seed pins its runs. The runs' committed output must then show that:

- each request was read at most once and in order, and none was skipped;
- each caller got the first committed answer, or an error that is true of its run;
- concurrent joins got one run, and a repeated join gets the same one.

python -m tests.durable.drawn_requests FIRST_SEED COUNT

A seed fixes the test's choices, but not the order of the threads.
"""

import inspect
import sys
import warnings
from collections import defaultdict
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from types import ModuleType
from typing import Any

from paxos_ray import TimedOut, WrongRunState, testing
from tests.durable import request_program, request_world
from tests.durable.drawn_progress import lose_commits
from tests.durable.drawn_workflows import check_seeds, without_final_wait
from tests.durable.small_pages import page_bytes_for, small_pages
from tests.support.soon import SOON_S, until

ACTIONS = 20

_COMMANDS = {
    "quote": 4,
    "continue": 3,
    "hold": 2,
    "break": 2,
    "sleep": 1,
    "reject": 1,
    "release": 1,
    "finish": 1,
}
_OPEN = ("queued", "running", "waiting", "paused")
_MAX_THREADS = 8 * ACTIONS  # every caller may be waiting
_FINAL_ROUNDS = 4 * ACTIONS
_KEY_TTL_MS = 86_400_000

Outcome = tuple[Any, ...] | str
"""An answer, or the message of `WrongRunState`."""


@dataclass
class Request:
    run: Any
    number: int
    command: str
    has_key: bool = True

    def ask(self, timeout_s: float | None = None) -> Outcome:
        key = {"idempotency_key": str(self.number), "idempotency_ttl_ms": _KEY_TTL_MS}
        options = key if self.has_key else {}
        try:
            return self.run.ask("do", (self.number, self.command), timeout_s=timeout_s, **options)
        except WrongRunState as error:
            return str(error)
        except LookupError as error:
            if self.command != "reject":
                raise
            return error.args


class RunOutput:
    """What a run that has ended committed. A retry from an earlier step emits values again."""

    def __init__(self, run: Any) -> None:
        self.state = run.status().state
        self.read: tuple[int, ...] = ()
        self.answers: dict[int, Outcome] = {}
        for kind, number, content in (output.value for output in run.follow()):
            if kind == "read":
                assert len(set(content)) == len(content), f"delivered twice: {content}"
                self.read = max(self.read, content, key=len)
            else:
                self.answers.setdefault(number, content if kind == "answer" else "continued as new")

    def check(self, number: int, outcome: Outcome) -> None:
        expected = self.answers.get(number, self.state)
        found = f"request {number} got {outcome!r} instead of {expected!r}"
        if isinstance(outcome, tuple):
            assert outcome == expected, f"an uncommitted reply: {found}"
        else:
            assert isinstance(expected, str) and expected in outcome, f"a wrong error: {found}"


class Trial:
    """One seed on its island. `log` lists what was done."""

    def __init__(
        self,
        name: str,
        random: Random,
        island: testing.LocalIsland,
        pool: ThreadPoolExecutor,
        is_pinned: bool,
    ) -> None:
        self.log: list[str] = []
        self._name = name
        self._random = random
        self._island = island
        self._pool = pool
        self._is_pinned = is_pinned
        self._release = 0
        self._last_number = 0
        self._callers: list[tuple[Request, Future[Outcome]]] = []
        self._forwarders: dict[int, Any] = {}  # by request number
        self._accepted: dict[str, list[int]] = defaultdict(list)  # by run id, in order
        self._joined: list[tuple[Any, Any]] = []  # repeatable starts, and their runs
        self._retried: set[str] = set()
        self._desks = self._deploy("desks")
        self._clerks = self._deploy("clerks")

    def perform(self) -> None:
        actions = {
            self._ask: 8,
            self._ask_without_key: 1,
            self._ask_from_step: 2,
            self._join_concurrently: 2,
            self._retry: 4,
            self._wait: 2,
            self._island.kill_hosts: 2,
            self._kill_before_commit: 2,
            self._redeploy: 1.5,
            self._cancel: 0.5,
        }
        for action in self._random.choices(list(actions), list(actions.values()), k=ACTIONS):
            if self._random.random() < 0.5:  # or the action races with the previous one
                self._island.advance(0)
            self.log.append(action.__name__.strip("_"))
            action()
        self._finish()
        self._check_end()

    def _finish(self) -> None:
        self.log.append("finish")
        for _ in range(_FINAL_ROUNDS):
            self._wait()
            if not self._desks.runs((*_OPEN, "failed")):
                return
            self._retry()
            for run in self._runs(_OPEN):
                self._send(run, "finish")
        raise AssertionError(f"a run does not end: {self._desks.runs(_OPEN)}")

    # -- actions --------------------------------------------------------------------------------

    def _ask(self) -> None:
        run = self._joining().start()
        count = self._random.randint(1, 3)
        for command in self._random.choices(list(_COMMANDS), list(_COMMANDS.values()), k=count):
            self._send(run, command)

    def _ask_without_key(self) -> None:
        request = Request(self._joining().start(), self._new_number("quote"), "quote", False)
        self._callers.append((request, self._pool.submit(request.ask)))

    def _ask_from_step(self) -> None:
        """The host dies after the step got its reply, if that comes without waiting."""
        command = self._random.choice(("quote", "continue", "finish", "sleep"))
        number = self._new_number(command)
        with without_final_wait(self._island.kill_at()):
            forward = self._clerks[number].forward
            self._forwarders[number] = forward.start(self._desks["desk"], number, command)
            self._island.advance(0)

    def _join_concurrently(self) -> None:
        self._island.advance(0)  # so that no run ends in the meantime
        before = self._runs(_OPEN)
        name = f"join {len(self._joined)}"
        repeatable = [
            self._joining(run_id=name),
            self._joining(idempotency_key=name, idempotency_ttl_ms=_KEY_TTL_MS),
        ]
        methods = self._random.sample([*repeatable, self._joining(), self._joining()], 4)
        starts = [self._pool.submit(method.start) for method in methods]
        if self._random.random() < 0.3:
            self._island.kill_hosts()
        run, *others = [start.result(SOON_S) for start in starts]
        after = self._runs(_OPEN)
        is_one = all(other == run for other in others) and run in after
        assert is_one and after == (before or [run]), f"joins gave several runs: {before}, {after}"
        self._joined += [(method, run) for method in repeatable]

    def _retry(self) -> None:
        for run in self._runs("failed"):
            request_world.broken.clear()
            from_step = self._random.choice([None, *(step.id for step in run.steps())])
            self.log.append(f"  {run.id} from {from_step}")
            self._retried.add(run.id)
            run.retry(from_step=from_step, new_keys=False)

    def _wait(self) -> None:
        self._island.advance(1000 * self._random.choice((20, 30, 100)))

    def _kill_before_commit(self) -> None:
        """Lose the commit with a step's result and the reply that shows it."""
        run = self._joining().start()
        self._island.advance(0)
        if "the request" not in (run.status().waits_for or ""):
            return
        number = self._last_number + 1
        lose_commits(self._island._hosts, "desks", after=lambda: number in request_world.quoted)
        self._send(run, "quote")
        until(lambda: number in request_world.answered)
        self._island.kill_hosts()

    def _redeploy(self) -> None:
        self._release += 1
        self._deploy(self._random.choice(("desks", "desks", "clerks")))

    def _cancel(self) -> None:
        for run in self._runs(_OPEN)[:1]:
            with suppress(WrongRunState):
                run.cancel(force=self._random.random() < 0.5)

    def _send(self, run: Any, command: str) -> None:
        """Send a request now, and leave a thread to repeat it and wait for the answer."""
        request = Request(run, self._new_number(command), command)
        with suppress(TimedOut):
            if "was not sent" in request.ask(timeout_s=0):
                return
        self._accepted[run.id].append(request.number)
        self._callers.append((request, self._pool.submit(request.ask)))

    def _new_number(self, command: str) -> int:
        self._last_number += 1
        self.log.append(f"  {self._last_number}: {command}")
        if command == "break":
            request_world.broken.add(self._last_number)
        return self._last_number

    def _joining(self, **options: Any) -> Any:
        return self._desks["desk"].serve.options(if_open="join", **options)

    def _runs(self, states: Any = None) -> list[Any]:
        return [self._desks.run(run.key, run.id) for run in self._desks.runs(states)]

    def _deploy(self, group: str) -> Any:
        module = ModuleType(self._name)
        sys.modules[self._name] = module
        source = inspect.getsource(request_program)
        source = source.replace("RELEASE = 0", f"RELEASE = {self._release}")
        exec(source.replace("IS_PINNED = False", f"IS_PINNED = {self._is_pinned}"), vars(module))
        return self._island.actors(group, module.Desk, hosts=1, drain_s=0.02)

    # -- checks ---------------------------------------------------------------------------------

    def _check_end(self) -> None:
        outputs = {run.id: RunOutput(run) for run in self._runs()}
        read = [number for output in outputs.values() for number in output.read]
        assert len(set(read)) == len(read), f"delivered twice, to different runs: {read}"
        for id, accepted in self._accepted.items():
            taken = [number for number in outputs[id].read if number in accepted]
            assert taken == accepted[: len(taken)], f"skipped or reordered: {taken} of {accepted}"
        for request, caller in self._callers:
            self._check_caller(outputs, request.number, request.run.id, caller.result(SOON_S))
            if request.has_key:
                outputs[request.run.id].check(request.number, request.ask(SOON_S))
        for number, forwarder in self._forwarders.items():
            self._check_caller(outputs, number, *forwarder.result(SOON_S))
        for method, run in self._joined:
            assert method.start() == run, f"a repeated join did not get {run}"

    def _check_caller(
        self, outputs: dict[str, RunOutput], number: int, run_id: str, outcome: Outcome
    ) -> None:
        saw_failure = run_id in self._retried and "failed" in outcome
        if not saw_failure:
            outputs[run_id].check(number, outcome)


def check(seed: int) -> None:
    """Raises `AssertionError`, with a note that describes the trial."""
    random = Random(seed)
    name = f"drawn_requests_{seed}"
    request_world.reset()
    island = testing.island(reload=random.random() < 0.2, replay=random.random() < 0.3)
    pool = ThreadPoolExecutor(_MAX_THREADS)
    with pool, small_pages(page_bytes_for(seed)), island, warnings.catch_warnings():
        warnings.simplefilter("ignore", testing.UnheardError)
        trial = Trial(name, random, island, pool, is_pinned=seed % 3 == 2)
        try:
            trial.perform()
        except Exception as error:
            error.add_note("\n".join(trial.log))
            raise
        finally:
            sys.modules.pop(name, None)


if __name__ == "__main__":
    check_seeds(check)
