"""The simulator's commands. They handle signals and errors like those of `paxos-ray`."""

from collections.abc import Sequence
from typing import NoReturn

import typer

from paxos_ray.cli import failures
from paxos_ray.cli.commands.registration import HELP_SETTINGS
from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.signals import clean_exit
from tests.simulator.commands import explore, swarm

_SWARM_EXITS = exit_codes(
    on_ray=False,
    wrong="a schedule failed",
    refused="the --record directory already contains records",
)
_EXPLORE_EXITS = exit_codes(
    on_ray=False, wrong="an invariant is violated", timeout="the search stopped at --limit"
)

_app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, **HELP_SETTINGS)
_app.command(epilog=_SWARM_EXITS)(clean_exit()(swarm.swarm))
_app.command(epilog=_EXPLORE_EXITS)(clean_exit()(explore.explore))


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run a command and exit. `arguments` defaults to the process's command line."""
    try:
        code = _app(args=arguments, prog_name="python -m tests.simulator")
    except Exception as error:  # noqa: BLE001 - the exit code tells it from a failed schedule
        code = failures.report(error)
    raise SystemExit(code)
