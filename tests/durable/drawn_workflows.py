"""Draws workflows, and runs each on a test island under kills, cancellations, retries, outages,
deployments and days of waiting. A ledger of the real effects must agree with `steps()`, each signal
must be accounted for, and the run must end. Every third seed pins its runs. Its releases then
migrate, go back, and do not fit each other's journals, and the runs are also moved. Live queries
race with all of that: see `drawn_progress`. In every fifth seed, hosts also die with commits that
these queries could have seen.

python -m tests.durable.drawn_workflows FIRST_SEED COUNT

A seed fixes the workflow and the choices of the test, but not the order of the hosts' threads. A
single seed that fails also prints its workflow, and what was done to it.
"""

import logging
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from random import Random
from types import ModuleType
from typing import Any

import paxos_ray
from paxos_ray import testing
from paxos_ray.durable.workflows.reports import RunHistory
from paxos_ray.retry import Deadline
from tests.durable.drawn_methods import DAY_S, SIGNALS, DrawnMethod
from tests.durable.drawn_progress import Progress, lose_commits
from tests.durable.effect_ledger import Ledger, ledgers
from tests.durable.small_pages import page_bytes_for, small_pages

ACTIONS = 16
AGREEMENT_TIMEOUT_S = 20.0
"""How long a late outcome or signal may take to reach the journal: `advance` does not wait."""

_OUTAGE_S = 0.03
_FINAL_ROUNDS = 60
_FINAL_RETRIES = 3
_OPEN = ("queued", "running", "waiting", "paused")


class Trial:
    """One drawn workflow on its island. `log` says what was done to it."""

    def __init__(
        self, name: str, random: Random, island: testing.LocalIsland, is_pinned: bool
    ) -> None:
        self.log: list[str] = []
        self.method = DrawnMethod(random)
        self.ledger = Ledger(self.method.sites, island._hosts.now_ms)
        self._name = name
        self._random = random
        self._island = island
        self._is_pinned = is_pinned
        self._version = 0
        self._signals: list[int] = []  # those that were accepted
        self._is_forced = False

    def perform(self, loses_commits: bool) -> None:
        self._others = self._deploy("others")
        # The test needs the history of the parent, however many days have passed.
        self._jobs = self._deploy("jobs")
        self._run = self._jobs["job"].run.start(self.method.first)
        self._progress = Progress(self._jobs, "job", self._run)
        actions = {
            self._release: 8,
            self._signal: 5,
            self._wait: 5,
            self._kill: 1.5,
            self._kill_at_steps: 0.5,
            self._redeploy: 1,
            self._outage: 1,
            self._restart: 0.5,
            self._retry_child: 1,
            self._cancel: 1.5,
        }
        if self._is_pinned:
            actions |= {self._redeploy: 4, self._roll_back: 1.5, self._move: 2}
        if loses_commits:
            actions[self._kill_before_commit] = 4
        for _ in range(ACTIONS):
            self._progress.ask()
            if self._random.random() < 0.7:  # or the action races with the one before
                self._settle()
            state = self._run.status().state
            if state in ("completed", "cancelled"):
                break
            if state == "failed" and self._random.random() < 0.7:
                self._retry()
            else:
                self._random.choices(list(actions), list(actions.values()))[0]()
        self._finish()
        _eventually(self._check_end)

    def _finish(self) -> None:
        """Give the runs all that they wait for."""
        self.log.append("release all")
        for label in self.ledger.hanging():
            self.ledger.release(label)
        retries = 0
        for _ in range(_FINAL_ROUNDS):
            self._settle()
            status = self._run.status()
            if status.state == "failed" and retries < _FINAL_RETRIES:
                retries += 1
                self._retry()
            elif status.has_ended and not self._others.runs(_OPEN):
                return
            else:
                for name in SIGNALS:
                    if repr(name) in (status.waits_for or ""):
                        self._signal(name)
                self._advance(2 * DAY_S)
        raise AssertionError(f"a run does not end: {[status, *self._others.runs(_OPEN)]}")

    # -- actions --------------------------------------------------------------------------------

    def _release(self) -> None:
        hanging = self.ledger.hanging()
        reached = [label for label in hanging if label in {e.label for e in self.ledger.unended()}]
        if not reached:
            self._wait()
            return
        label = self._random.choice(reached)
        self.log.append(f"release {label}")
        self.ledger.release(label)

    def _signal(self, name: str = "") -> None:
        for _ in range(1 if name else self._random.randint(1, 3)):
            chosen = name or self._random.choice(SIGNALS)
            with suppress(paxos_ray.WrongRunState):
                self._run.signal(chosen, len(self._signals))
                self.log.append(f"signal {chosen} {len(self._signals)}")
                self._signals.append(len(self._signals))

    def _wait(self) -> None:
        self._advance(self._random.choice((1, 5, 20, 60, 2 * DAY_S)))

    def _kill(self) -> None:
        self.log.append("kill")
        self._island.kill_hosts()
        self.ledger.note_lost_hosts()

    def _kill_before_commit(self) -> None:
        self._settle()
        self.log.append("lose the next commit")
        unended = {effect.label for effect in self.ledger.unended()}
        lose_commits(self._island._hosts, "jobs")
        for label in [each for each in self.ledger.hanging() if each in unended][:1]:
            self.log.append(f"release {label}")
            self.ledger.release(label)
            for _ in range(2):  # no outcome depends on these times
                time.sleep(_OUTAGE_S)
                self._progress.ask()
        self._kill()

    def _kill_at_steps(self) -> None:
        self.log.append("kill at each step")
        with without_final_wait(self._island.kill_at()):
            self._release()
            self._advance(0)
        self.ledger.note_lost_hosts()

    def _redeploy(self) -> None:
        group = self._random.choice(("jobs", "jobs", "others"))
        self.log.append(f"deploy {group}")
        self._version += 1
        self._deploy(group)
        self.ledger.note_lost_hosts()

    def _roll_back(self) -> None:
        version = self._random.randint(0, self._version)
        self.log.append(f"go back to {version}")
        self._deploy("jobs", version)
        self.ledger.note_lost_hosts()

    def _move(self) -> None:
        for group in (self._jobs, self._others):
            for version in group.status().versions:
                self.log.append(f"move {group.name} of {version}: {group.move_runs(version).moved}")

    def _outage(self) -> None:
        self.log.append("outage")
        unended = {effect.label for effect in self.ledger.unended()}
        with self._island.without_quorum():
            for label in self.ledger.hanging():
                if label in unended:
                    self.log.append(f"release {label}")
                    self.ledger.release(label)
            time.sleep(_OUTAGE_S)  # no outcome depends on it

    def _restart(self) -> None:
        for effect in self.ledger.unended()[:1]:
            self.log.append(f"restart {effect.label}")
            self.ledger.restarted.add(effect.label)
            self._run.restart_step(effect.label)

    def _cancel(self) -> None:
        force = self._random.random() < 0.2
        self.log.append(f"cancel, force={force}")
        self._is_forced |= force
        with suppress(paxos_ray.WrongRunState):
            self._run.cancel(force=force)

    def _retry(self) -> None:
        self._progress.begin_attempt()
        steps = self._run.steps()
        from_step = new_keys = None
        if steps and self._random.random() < 0.3:
            from_step = self._random.choice(steps).id
            new_keys = self._random.choice((None, False, True))
            self.ledger.rewinds += 1
        self.log.append(f"retry, from_step={from_step}, new_keys={new_keys}")
        self.ledger.taken_at_end = None
        try:
            self._run.retry(from_step=from_step, new_keys=new_keys)
        except (paxos_ray.WrongRunState, paxos_ray.InvalidArgument) as error:
            if "was not retried, because" not in str(error):
                raise
            self.log.append("refused, so new_keys=False")
            self._run.retry(from_step=from_step, new_keys=False)

    def _retry_child(self) -> None:
        for child in self._others.runs("failed")[:1]:
            self.log.append(f"retry {child.key}")
            with suppress(paxos_ray.WrongRunState):  # its parent has retried it meanwhile
                self._others.run(child.key, child.id).retry()

    def _advance(self, seconds: int) -> None:
        if seconds:
            self.log.append(f"advance {seconds} s")
        self._island.advance(1000 * seconds, hanging=self.ledger.hanging())

    def _deploy(self, group: str, earlier: int | None = None) -> Any:
        version = self._version if earlier is None else earlier
        module = ModuleType(self._name)
        sys.modules[self._name] = module
        exec(self.method.source(self._name, version, self._is_pinned), vars(module))
        options = {"keep_runs_s": 1000 * DAY_S} if group == "jobs" else {}
        if self._is_pinned:
            migration = {f"to {version}": lambda job: job.migrations.append(version)}
            options |= {"migrate": migration, "downgrade": earlier is not None}
        return self._island.actors(group, module.Job, hosts=1, drain_s=0.02, **options)

    # -- checks ---------------------------------------------------------------------------------

    def _settle(self) -> None:
        self._advance(0)
        self._progress.check()
        self.ledger.check_effects()
        _eventually(lambda: self.ledger.compare(self._histories()))

    def _histories(self) -> Iterator[RunHistory]:
        children = [self._others.run(each.key, each.id) for each in self._others.runs()]
        for run in (self._run, *children):
            history = run.history()
            error = history.status.error
            is_expected = "PermissionError" in str(error) or "was cancelled after" in str(error)
            assert history.status.state != "paused", f"a run is paused: {error}"
            assert error is None or is_expected, f"a run has failed: {error}"
            assert "NotDeterministic" not in str(error), error
            yield history

    def _check_end(self) -> None:
        assert not self.ledger.unended(), f"steps still run: {self.ledger.unended()}"
        self.ledger.compare(self._histories())
        self.ledger.check_effects()
        history = self._run.history()
        self.ledger.check_payments(self._others["bank"].paid(), history.steps)
        self._check_signals(history)
        for group in (self._jobs, self._others):
            for key in group:
                had = group.inspect(key).attributes["migrations"]
                assert len(had) == len(set(had)), f"{key} has had the migrations {had}"

    def _check_signals(self, history: RunHistory) -> None:
        unread = [event.value for event in history.events if event.kind == "unread signal"]
        count = history.status.unread_signals
        taken = self.ledger.taken_at_end
        found = f"of {len(self._signals)} signals, {taken} are taken and {count} unread: {unread}"
        if history.status.state == "failed":  # it keeps them for a retry
            assert len(taken) + count == len(self._signals), found
            return
        assert count == len(unread), found
        if taken is None or self._is_forced:  # the method has not come to its end
            assert {*self.ledger.ever_taken, *unread} == set(self._signals), found
        else:
            assert sorted(taken + unread) == self._signals, found


def check(seed: int) -> None:
    """Raises `AssertionError`, with a note that describes the trial."""
    random = Random(seed)
    name = f"drawn_workflow_{seed}"
    island = testing.island(reload=random.random() < 0.2, replay=random.random() < 0.3)
    with small_pages(page_bytes_for(seed)), island, warnings.catch_warnings():
        warnings.simplefilter("ignore", testing.UnheardError)
        trial = Trial(name, random, island, is_pinned=seed % 3 == 2)
        ledgers[name] = trial.ledger
        try:
            trial.perform(loses_commits=seed % 5 == 1)
        except Exception as error:
            error.add_note("\n".join((*trial.method.parts, *trial.log)))
            raise
        finally:
            for label in trial.ledger.hanging():
                trial.ledger.release(label)
            sys.modules.pop(name, None)


def _eventually(assertion: Callable[[], None]) -> None:
    deadline = Deadline(AGREEMENT_TIMEOUT_S)
    while not deadline.expired:
        with suppress(AssertionError):
            return assertion()
        time.sleep(0.005)
    return assertion()


@contextmanager
def without_final_wait(kills: Any) -> Iterator[None]:
    """At its end, `kill_at` would wait for hanging steps, unless its block raises."""
    with suppress(InterruptedError), kills:
        yield
        raise InterruptedError


def check_seeds(check_seed: Callable[[int], None]) -> None:
    """Check the seeds that the command line names, and print those that fail."""
    first, count = map(int, sys.argv[1:])
    logging.disable(logging.ERROR)  # steps fail on purpose
    failed = 0
    for seed in range(first, first + count):
        try:
            check_seed(seed)
        except Exception as error:  # noqa: BLE001 - the other seeds are still of interest
            failed += 1
            notes = getattr(error, "__notes__", ()) if count == 1 else ()
            print(f"seed {seed}: {type(error).__name__}: {error}", *notes, sep="\n", flush=True)  # noqa: T201
    print(f"{failed} of {count} seeds failed")  # noqa: T201
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    check_seeds(check)
