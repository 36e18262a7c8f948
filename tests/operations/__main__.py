"""`python -m tests.operations --seeds 1..300 --jobs 3`: runs seeds of an operator's steps."""

import shutil
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Annotated

import typer

from tests.operations.run import SeedFailed, run
from tests.simulator.commands.swarm import parse_seeds
from tests.support.lean_ray import lean_ray


def main(
    seeds: Annotated[range, typer.Option(parser=parse_seeds, metavar="A..B")] = "1..20",
    jobs: Annotated[int, typer.Option(min=1, help="How many seeds run at a time.")] = 1,
    trace: Annotated[bool, typer.Option(help="Print each step, and tracebacks.")] = False,
) -> None:
    """Run these seeds, and list those that fail. Their files are kept."""

    def attempt(seed: int) -> str | None:
        root = Path(tempfile.mkdtemp(prefix=f"operations-{seed}-"))
        try:
            run(seed, root, lambda line: trace and typer.echo(f"{seed}: {line}"))
        except SeedFailed as error:
            if trace:
                traceback.print_exception(error.__cause__)
            typer.echo(f"FAILED {error}\nThe files are in {root}\n")
            return str(error).splitlines()[0]
        shutil.rmtree(root)
        typer.echo(f"seed {seed} passed")
        return None

    began = time.monotonic()
    with lean_ray(), ThreadPoolExecutor(jobs) as pool:
        failures = list(filter(None, pool.map(attempt, seeds)))
    for failure in failures:
        typer.echo(failure[:300])
    took_s = time.monotonic() - began
    typer.echo(f"{len(failures)} of {len(seeds)} seeds failed, in {took_s:.0f} s")
    raise typer.Exit(1 if failures else 0)


if __name__ == "__main__":
    typer.run(main)
