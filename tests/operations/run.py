"""Draws a sequence of steps from a seed, and runs it."""

import time
from collections.abc import Callable
from pathlib import Path
from random import Random

from tests.operations.deployment import Deployment
from tests.operations.steps import possible_steps

STEP_COUNT = 3


class SeedFailed(AssertionError):
    """A seed has failed. The text has the steps, and the cause is the original error."""


def run(seed: int, root: Path, trace: Callable[[str], None] = lambda line: None) -> None:
    """Run the steps of this seed on the connected Ray, with files in the empty folder `root`.
    `trace` receives a line for each thing that is done. Raises `SeedFailed`.

    A seed fixes the steps and their choices, but not the timing of processes."""
    lines, began = [], time.monotonic()

    def note(line: str, indent: str = "    ") -> None:
        lines.append(f"{time.monotonic() - began:5.1f} s  {indent}{line}")
        trace(lines[-1])

    random = Random(seed)
    site = Deployment(root, random, note)
    try:
        site.start()
        site.resume()
        site.write_some(random)
        for _ in range(STEP_COUNT):
            steps = possible_steps(site)
            (step,) = random.choices(list(steps), list(steps.values()))
            note(step.__name__.replace("_", " "), "")
            step(site, Random(random.random()))
            site.verify()
    except Exception as error:
        done = "\n".join(lines)
        raise SeedFailed(f"seed {seed}: {type(error).__name__}: {error}\n{done}") from error
    finally:
        site.close()
        site.library.remove()
