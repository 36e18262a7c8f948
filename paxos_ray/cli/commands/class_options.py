"""The class argument and related options shared by `deploy` and `runs check`."""

import atexit
import gc
import os
import sys
from collections.abc import Callable
from pathlib import Path
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

import paxos_ray
from paxos_ray.cli.commands.values import parse_argument
from paxos_ray.cli.exit_codes import CommandError, Exit

if TYPE_CHECKING:
    from paxos_ray import Source

Class = Annotated[
    str, typer.Argument(metavar="MODULE:CLASS", help="The new class, such as shop.orders:Order.")
]
Arguments = Annotated[
    list[str] | None,
    typer.Argument(metavar="ARGUMENTS…", help="Constructor arguments; strings without --exact."),
]
Keywords = Annotated[
    list[str] | None,
    typer.Option("--kwarg", metavar="NAME=VALUE", help="A constructor keyword argument."),
]
NoAutoCreate = Annotated[
    bool, typer.Option("--no-auto-create", help="Create actors only through the group's `create`.")
]


class SourceOptions(NamedTuple):
    """Options that select an application's source files. See `registration.expanded`."""

    include: Annotated[
        list[str] | None,
        typer.Option("--include", metavar="PATTERN", help="An extra module, file or directory."),
    ] = None
    exclude: Annotated[
        list[str] | None,
        typer.Option("--exclude", metavar="PATTERN", help="A file or directory to exclude."),
    ] = None
    shared: Annotated[
        list[str] | None,
        typer.Option(
            "--shared", metavar="MODULE", help="A module that cannot run twice in a process."
        ),
    ] = None

    def applied_to(self, stored: Source) -> Source:
        """Override the `stored` lists with any that were given. `""` clears a list."""
        return paxos_ray.Source(
            include=filter(None, self.include or stored.include),
            exclude=filter(None, self.exclude or stored.exclude),
            shared=filter(None, self.shared or stored.shared),
        )


class MigrationOptions(NamedTuple):
    """Options for migrating from the old class to the new one. See `registration.expanded`."""

    migrate: Annotated[
        str | None,
        typer.Option(
            "--migrate", metavar="MODULE:NAME", help="A migration, or a list or dict of migrations."
        ),
    ] = None
    correction: Annotated[
        bool, typer.Option("--correction", help="Replace the migration that has the same name.")
    ] = False
    downgrade: Annotated[
        bool, typer.Option("--downgrade", help="Roll back to a previously deployed class.")
    ] = False

    def arguments(self, redact: Callable[[str], str] = str) -> dict[str, Any]:
        """Return the keyword arguments for a deployment or its check.

        Raises `CommandError` if the migration cannot be imported.
        """
        return {
            "migrate": None if self.migrate is None else imported(self.migrate, redact),
            "correction": self.correction,
            "downgrade": self.downgrade,
        }


def parse_keywords(keywords: list[str] | None, exact: bool) -> dict[str, Any]:
    """Parse the constructor's keyword arguments. Raises `BadParameter`."""
    kwargs = {}
    for keyword in keywords or ():
        name, separator, value = keyword.partition("=")
        if not separator or not name.isidentifier() or name in kwargs:
            raise typer.BadParameter("write NAME=VALUE, once for each name.", param_hint="--kwarg")
        kwargs[name] = parse_argument(value, exact)
    return kwargs


def imported(name: str, redact: Callable[[str], str] = str) -> Any:
    """Import `module:name` and return its value.

    Raises `CommandError` with the import error's message, filtered through `redact`.
    """
    module, _, member = name.partition(":")
    if not (module and member) or module.endswith(".py"):
        raise CommandError(
            f"{name!r} is not a module and a name: for Order in shop/orders.py, write "
            "shop.orders:Order",
            Exit.USAGE,
        )
    # These paths take priority because an installed copy of the application may be from an earlier
    # commit.
    package = Path("src", module.partition(".")[0])
    if package.is_dir() or package.with_suffix(".py").is_file():
        sys.path.insert(0, os.path.abspath("src"))
    sys.path.insert(0, os.getcwd())
    atexit.unregister(gc.freeze)  # the application's files may be closed only by a collection
    try:
        return resolve_name(name)
    except (Exception, SystemExit) as error:  # exit code 0 must not be mistaken for success
        first, *more = f"{type(error).__name__}: {redact(str(error))}".splitlines()
        raise CommandError(f"{name} cannot be imported: {first}", Exit.USAGE, *more) from error
