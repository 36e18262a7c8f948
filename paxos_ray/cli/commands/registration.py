"""Turns functions into commands, all with the same form of help and the same handling of signals
and errors."""

from __future__ import annotations

import inspect
from collections.abc import Callable

import typer
from typer.core import TyperCommand, TyperGroup

from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.signals import clean_exit


def new_app(name: str, help: str, epilog: str, cls: type[TyperGroup] | None = None) -> typer.Typer:
    """A program or a group of commands. Its help pages are plain text, which fits any terminal."""
    return typer.Typer(
        name=name,
        cls=cls,
        help=help,
        epilog=epilog,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,  # its tables break in narrow terminals
        context_settings={"help_option_names": ["-h", "--help"]},
    )


def add(
    app: typer.Typer,
    command: Callable[..., None],
    name: str | None = None,
    cls: type[TyperCommand] | None = None,
    on_ray: bool = True,
    **exits: str,
) -> None:
    """Add `command` to the program. Its docstring is its help. `on_ray` and `exits` are for
    `exit_codes`."""
    first, _, _ = inspect.cleandoc(command.__doc__ or "").partition("\n\n")
    summary = " ".join(first.split())  # given explicitly, since typer would shorten it
    epilog = exit_codes(on_ray=on_ray, **exits)
    app.command(name, epilog=epilog, short_help=summary, cls=cls)(clean_exit()(command))
