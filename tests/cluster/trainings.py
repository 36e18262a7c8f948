"""A program that runs and checks detached steps alongside `paxos-ray chaos`.

It kills their processes and hosts, deploys new code and cancels some runs, while the chaos command
injects node faults. When its standard input closes, it lets all runs finish.
"""

import os
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import ray

import paxos_ray
from paxos_ray import context, step, workflow
from paxos_ray.chaos import kill
from paxos_ray.chaos.errors import FaultSkipped
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.system import command_line
from paxos_ray.transport.ray_calls import names

AT_ONCE = 3
EPOCHS = 30
WEIGHTS_BYTES = 5_000_000
LIMIT_S = 300


def training_class(release: int) -> type:
    def train(trace: Path, seed: int) -> bytes:
        """Train, recording each start and each acknowledged checkpoint in the trace."""

        def note(*words):
            with trace.open("a") as file:
                print(*words, file=file)

        note("process", os.getpid())
        saved = [int(line.split()[1]) for line in trace.read_text().splitlines() if "saved" in line]
        first = context().last_checkpoint or 0
        if first < max(saved, default=0):
            note("back", first)
        for epoch in range(first + 1, EPOCHS + 1):
            time.sleep(0.5)
            context().emit(epoch)
            context().checkpoint(epoch)
            note("saved", epoch)
        return Random(seed).randbytes(WEIGHTS_BYTES)

    def is_intact(weights: bytes, seed: int) -> bool:
        return weights == Random(seed).randbytes(WEIGHTS_BYTES)

    class Training:
        code = release

        @workflow
        async def fit(self, trace: Path, seed: int) -> bool:
            # Only these processes reserve memory, so any that stays reserved reveals a leak.
            options = {"memory": 1 << 20, "scheduling_strategy": "SPREAD"}
            detached = step.options(detached=True, by_reference=True, ray_options=options)
            return await step(is_intact, await detached(train, trace, seed), seed)

    return Training


class Trainings:
    """The runs, whose traces are in `folder`."""

    def __init__(self, island: paxos_ray.Island, folder: Path) -> None:
        self.island, self.folder = island, folder
        self.group = island.actors("trainings", training_class(0), timeout_s=LIMIT_S)
        self.runs, self.open, self.cancelled = {}, set(), set()
        self.luck, self.releases, self.done = Random(0), count(1), Counter()

    def traced(self, word: str, pattern: object = "*") -> list[int]:
        texts = (trace.read_text() for trace in self.folder.glob(str(pattern)))
        lines = [line.split() for text in texts for line in text.splitlines()]
        return [int(line[1]) for line in lines if line[0] == word]

    def living(self, pattern: object = "*") -> list[int]:
        pids = self.traced("process", pattern)
        return [pid for pid in pids if command_line(pid).startswith("ray::DetachedStep")]

    def fill_up(self) -> None:
        self.open = {seed for seed in self.open if not self.runs[seed].status().has_ended}
        while len(self.open) < AT_ONCE:
            seed = len(self.runs)
            fit = self.group[seed].fit.options(run_id="only")
            self.runs[seed] = fit.start(self.folder / str(seed), seed)
            self.open.add(seed)

    def disturb(self) -> None:
        seed = self.luck.choice(sorted(self.open))
        (kind,) = self.luck.choices(["process", "host", "deployment", "cancellation"], [8, 2, 1, 1])
        if kind == "process":
            if not (pids := self.living(seed)):
                return
            kill(pids[-1])
        elif kind == "host":
            if not (pids := [host.pid for host in self.group.status().hosts if host.pid]):
                return
            kill(self.luck.choice(pids))
        elif kind == "deployment":
            with suppress(paxos_ray.TimedOut):  # the deployment continues on its own
                self.island.actors("trainings", training_class(next(self.releases)), timeout_s=1)
        else:
            self.cancelled.add(seed)
            self.runs[seed].cancel()
        self.done[kind] += 1

    def wrong_runs(self) -> list[str]:
        wrong = [f"a checkpoint went back to {epoch}" for epoch in self.traced("back")]
        for seed, run in self.runs.items():
            try:
                if not run.result(LIMIT_S):
                    wrong.append(f"the weights of run {seed} are damaged")
                if {item.value for item in run.follow()} < set(range(1, EPOCHS + 1)):
                    wrong.append(f"the output of run {seed} lacks epochs")
            except Exception as error:  # noqa: BLE001 - it is reported
                if not (seed in self.cancelled and isinstance(error, paxos_ray.RunCancelled)):
                    wrong.append(f"run {seed}: {error!r}")
                    continue
            self.done["lost attempt"] += sum(
                attempt.state == "lost" for each in run.steps()[:1] for attempt in each.attempts
            )
            run.delete()
        return wrong

    def leftovers(self) -> list[str]:
        left = [f"process {pid}" for pid in self.living()]
        left += [name for name in names(self.island.name) if name.startswith("step/")]
        if ray.available_resources()["memory"] < ray.cluster_resources()["memory"]:
            left.append("reserved memory")
        client = self.island._client
        left += [f"large value {keys}" for keys in referenced_values(client).values()]
        attempts = client.read(("trainings", "actors.attempts", ([],))).result()
        return left + [f"record {name}" for name, _ in attempts]


def main(island_name: str) -> int:
    ray.init("auto", log_to_driver=False, logging_level="ERROR")
    has_ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), has_ended.set()), daemon=True).start()
    with tempfile.TemporaryDirectory() as folder:
        trainings = Trainings(paxos_ray.attach(island_name), Path(folder))
        print("ready", flush=True)  # noqa: T201
        while not has_ended.wait(trainings.luck.uniform(2, 8)):
            with suppress(paxos_ray.IslandError, FaultSkipped):
                trainings.fill_up()
                trainings.disturb()
        wrong = trainings.wrong_runs()
        deadline = time.monotonic() + LIMIT_S
        while (left := trainings.leftovers()) and time.monotonic() < deadline:
            time.sleep(1)
        saved = len(trainings.traced("saved"))
    wrong += [f"left over: {each}" for each in left]
    done = ", ".join(f"{number} × {kind}" for kind, number in sorted(trainings.done.items()))
    verdict = "\n".join(wrong) or "all have finished, and nothing is left over"
    sys.stderr.write(f"{len(trainings.runs)} trainings, {saved} checkpoints; {done}: {verdict}\n")
    return bool(wrong)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
