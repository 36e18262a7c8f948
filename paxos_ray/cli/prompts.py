"""Interactive confirmation prompts."""

import sys

import typer

from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.machines.values.reprs import escaped


def can_ask() -> bool:
    """Return whether the user can be prompted: both stdin and stderr are terminals."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))


def confirm(question: str) -> None:
    """Prompt for confirmation. Raises `CommandError` unless the answer is `y` or `yes`."""
    typer.echo(f"{escaped(question)} [y/N] ", nl=False, err=True)
    answer = sys.stdin.readline()
    if not answer.endswith("\n"):  # Ctrl-D does not end the line
        typer.echo(err=True)
    if answer.strip().lower() not in ("y", "yes"):
        raise CommandError("nothing was changed", Exit.REFUSED)
