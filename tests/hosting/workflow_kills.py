"""`python -m tests.hosting.workflow_kills N`: kills all processes of a stored island N times, while
the workflows of `paxos-ray chaos` run, and makes that command's checks."""

from typing import Annotated

import typer

from tests.island import outages
from tests.support.lean_node import lean_init


def main(
    kills: Annotated[int, typer.Argument(min=1)],
    seed: Annotated[int, typer.Option(help="Chooses the moments.")] = 0,
) -> None:
    """Check that each run finishes, repeats no recorded step, and sends each message once."""
    with lean_init():
        outages.main(kills, seed, most_s=3.0, transfers=True)


if __name__ == "__main__":
    typer.run(main)
