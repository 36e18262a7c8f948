"""A workflow with a labelled step for each file. The file's name says how that step ends."""

import asyncio

from paxos_ray import context, step, workflow

HOSTILE = "<img src=x onerror=alert(1)>[red]\x1b[2J\n\t\u202e\ud800"


def score(file):
    from tests.durable import outside

    if file.startswith("slow"):
        outside.hold(file)
    if file.startswith(("bad", "busy")) or (file.startswith("flaky") and context().attempt == 1):
        raise ValueError(f"cannot read {file}")
    return len(file)


class Batch:
    @workflow
    async def score_all(self, files, output):
        def scored(file):
            pause_s = 3_600 if file.startswith("busy") else 0
            attempts = 1 if file.startswith("bad") else 2
            return step.options(label=file, attempts=attempts, pause_s=pause_s)(score, file)

        context().emit(output)
        await asyncio.gather(*map(scored, files), return_exceptions=True)

    @workflow
    async def score_in_turn(self, files):
        limited = step.options(limit="model")
        await asyncio.gather(*(limited.options(label=file)(score, file) for file in files))


def start(batches, files, output="begun"):
    return batches["a"].score_all.options(run_id="r").start(files, output)
