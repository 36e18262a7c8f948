"""Turns functions into commands, and imports each of them only when it is used.

Together, the commands need most of the package, including the simulator, and importing that takes
about a second. So `catalogue` describes them without importing them, and a `LazyGroup` loads the
one that the user has typed. All get the same form of help, and the same handling of signals and
errors.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pkgutil import resolve_name
from typing import Any

import typer
from typer.core import TyperCommand, TyperGroup
from typing_extensions import override

from paxos_ray.cli import option_groups
from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.signals import clean_exit, exit_on_interrupt

HELP_SETTINGS: dict[str, Any] = {
    "no_args_is_help": True,
    "rich_markup_mode": None,  # plain text, since its tables break in narrow terminals
    "context_settings": {"help_option_names": ["-h", "--help"]},
}
"""The settings of the program and of each group of commands."""

_REMOVALS = ("delete", "erase", "drop")
_SYNONYMS = {"rm": _REMOVALS, "remove": _REMOVALS, "list": ("ls",)}
"""Words that other programs use, and the commands that they can mean here, the most likely first.
Typer suggests only commands that are spelled alike."""


@dataclass(frozen=True)
class Command:
    """A command that may not be imported yet.

    - `function`: where it is, as `module:name` below `paxos_ray.cli`. Its docstring is its help.
    - `summary`: the first paragraph of that docstring. Without it, a list of commands has to import
      the function.
    - `cls`: the class that parses its arguments, if they need a special one.
    - `exits`: its exit codes, as `exit_codes` lists them.
    """

    function: str
    summary: str | None = None
    cls: type[TyperCommand] | None = None
    exits: str = exit_codes()

    def load(self, name: str) -> Any:
        """Import the function, and make a command with this name of it."""
        with exit_on_interrupt():
            function: Callable[..., None] = resolve_name(f"paxos_ray.cli.{self.function}")
        first, _, _ = inspect.cleandoc(function.__doc__ or "").partition("\n\n")
        summary = " ".join(first.split())  # given explicitly, since typer would shorten it
        app = typer.Typer(
            add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None
        )
        register = app.command(name, epilog=self.exits, short_help=summary, cls=self.cls)
        register(option_groups.expanded(clean_exit()(function)))
        return typer.main.get_command(app)


@dataclass(frozen=True)
class Group:
    """A group of commands, such as `runs`. Its `default` command needs no name: see `LazyGroup`."""

    help: str
    commands: Mapping[str, Command]
    default: str | None = None

    def load(self, name: str) -> LazyGroup:
        """Make a group with this name. That imports none of its commands."""
        group = LazyGroup(name=name, help=self.help, epilog=exit_codes(), **HELP_SETTINGS)
        group.offer({"Commands": self.commands}, self.default)
        return group


Entries = Mapping[str, Command | Group]
"""Commands and groups by their names."""


class _LazyCommands(Mapping[str, Any]):
    """The commands of a group by their names. Each is loaded when it is first looked up."""

    def __init__(self, entries: Entries) -> None:
        self._entries = entries
        self._loaded: dict[str, Any] = {}

    @override
    def __getitem__(self, name: str) -> Any:
        if name not in self._loaded:
            self._loaded[name] = self._entries[name].load(name)
        return self._loaded[name]

    @override
    def get(self, name: str, default: Any = None) -> Any:
        # The inherited method would take a `KeyError` of an import for an unknown command.
        return self[name] if name in self._entries else default

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    @override
    def __len__(self) -> int:
        return len(self._entries)


class LazyGroup(TyperGroup):
    """The program, or a group of commands, which loads only the command that is used."""

    commands: Any  # typer only reads it, though its type allows changes

    def offer(self, sections: Mapping[str, Entries], default: str | None = None) -> None:
        """Set the commands, by the headings under which the help lists them.

        With the `default` command `ls`, `actors ISLAND` is read as `actors ls ISLAND`. If a second
        word follows, the first must be a command."""
        self._sections = sections
        self._entries = {name: each for part in sections.values() for name, each in part.items()}
        self._default = default
        self.commands = _LazyCommands(self._entries)

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        if self._default and args and args[0] not in (*self._entries, *ctx.help_option_names):
            if len(args) == 1 or args[0].startswith("-") or args[1].startswith("-"):
                args = [self._default, *args]
        rest: list[str] = super().parse_args(ctx, args)
        return rest

    @override
    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        typed = args[0]
        meant = [name for name in _SYNONYMS.get(typed, ()) if name in self._entries]
        if meant and typed not in self._entries:
            ctx.fail(f"No such command {typed!r}. Did you mean {meant[0]!r}?")
        return super().resolve_command(ctx, args)

    @override
    def list_commands(self, ctx: Any) -> list[str]:
        return list(self._entries)

    @override
    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, self._entries))  # the summaries of all sections are in one column
        for heading, names in self._sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self._summary(name)) for name in names])

    def _summary(self, name: str) -> str:
        """The summary of a command or a group, if possible without imports."""
        entry = self._entries[name]
        if isinstance(entry, Group):
            return entry.help
        return entry.summary or str(self.commands[name].short_help)
