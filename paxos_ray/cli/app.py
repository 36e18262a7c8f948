"""The `paxos-ray` entry point: global options, startup and exit handling.

Every invocation imports this module, even one that only prints help. Anything that is needed only
to run a command is therefore imported at the point of use.
"""

import sys
from collections.abc import Sequence
from typing import Annotated, Any, NoReturn

import typer

import paxos_ray
from paxos_ray.cli.commands.catalogue import SECTIONS
from paxos_ray.cli.commands.registration import HELP_SETTINGS, LazyGroup
from paxos_ray.cli.exit_codes import Exit, exit_codes
from paxos_ray.cli.options import SecretFile
from paxos_ray.cli.signals import clean_exit, exit_on_interrupt


class _Program(LazyGroup):
    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.offer(SECTIONS)


app = typer.Typer(
    name="paxos-ray",
    cls=_Program,
    help="Durable actors and workflows, in one process or on a Ray cluster.\n\n"
    "Their state lives on an island. On Ray, an island is a group of replicas (citizens) that "
    "share one log. Run `paxos-ray COMMAND --help` for help on a command.",
    epilog=exit_codes(wrong="a check failed; see the command's help"),
    add_completion=False,
    pretty_exceptions_enable=False,
    **HELP_SETTINGS,
)


def _print_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"paxos-ray {paxos_ray.__version__}")
        raise typer.Exit


@app.callback()
def _global_options(
    secret_file: SecretFile = None,
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    with exit_on_interrupt():
        from paxos_ray.cli import secret
    secret.load(secret_file)


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the CLI and exit. `arguments` defaults to the process's command line."""
    output = sys.stdout
    try:
        with clean_exit():  # for the help pages; each command has its own
            code = app(args=arguments)
    except SystemExit:
        if sys.stdout is not output:  # Typer hit a closed pipe while printing help
            raise SystemExit(Exit.UNREAD) from None
        raise
    except Exception as error:  # noqa: BLE001 - users get a message, not a traceback
        with exit_on_interrupt():
            from paxos_ray.cli import failures
        code = failures.report(error)
    raise SystemExit(code)
