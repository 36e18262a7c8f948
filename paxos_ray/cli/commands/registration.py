"""Turns functions into commands that are imported on first use.

Together, the commands depend on most of the package, which takes about a second to import.
`catalogue` therefore describes them without importing them, and a `LazyGroup` loads only the one
that the user typed. All commands share the same help format, signal handling and error handling.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, is_dataclass
from functools import wraps
from pkgutil import resolve_name
from typing import Any, get_origin, get_type_hints, override

import typer
from typer.core import TyperCommand, TyperGroup

from paxos_ray.cli.exit_codes import exit_codes
from paxos_ray.cli.signals import clean_exit, exit_on_interrupt

HELP_SETTINGS: dict[str, Any] = {
    "no_args_is_help": True,
    "rich_markup_mode": None,  # plain text, because Rich's tables break in narrow terminals
    "context_settings": {"help_option_names": ["-h", "--help"]},
}
"""Settings shared by the top-level program and every command group."""

_LISTED_LAST = ("key_type", "address", "timeout", "as_json")
"""The options that most commands share. The help lists them after a command's own."""

_REMOVALS = ("delete", "erase", "drop")
_SYNONYMS = {"rm": _REMOVALS, "remove": _REMOVALS, "list": ("ls",)}
"""Maps other tools' command names to their equivalents here, most likely first.

Typer only suggests commands with a similar spelling.
"""


@dataclass(frozen=True)
class Command:
    """A command that may not have been imported yet.

    Attributes:
        function: The function, as `module:name` in this package. Its docstring is the help text.
        summary: The first paragraph of the docstring. If omitted, listing the commands imports the
            function.
        cls: A custom class for parsing the arguments, if needed.
        exits: The exit codes, as formatted by `exit_codes`.
    """

    function: str
    summary: str | None = None
    cls: type[TyperCommand] | None = None
    exits: str = exit_codes()

    def load(self, name: str) -> Any:
        """Import the function and build a command with the given name."""
        with exit_on_interrupt():
            function: Callable[..., None] = resolve_name(f"{__package__}.{self.function}")
        first, _, _ = inspect.cleandoc(function.__doc__ or "").partition("\n\n")
        summary = " ".join(first.split())  # passed explicitly, or Typer would truncate it
        app = typer.Typer(
            add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None
        )
        register = app.command(name, epilog=self.exits, short_help=summary, cls=self.cls)
        register(expanded(clean_exit()(function)))
        return typer.main.get_command(app)


@dataclass(frozen=True)
class Group:
    """A command group, such as `runs`. The `default` command is implicit. See `LazyGroup`."""

    help: str
    commands: Mapping[str, Command]
    default: str | None = None

    def load(self, name: str) -> LazyGroup:
        """Build a group with the given name, without importing its commands."""
        group = LazyGroup(name=name, help=self.help, epilog=exit_codes(), **HELP_SETTINGS)
        group.offer({"Commands": self.commands}, self.default)
        return group


Entries = Mapping[str, Command | Group]
"""Commands and groups by name."""


class _LazyCommands(Mapping[str, Any]):
    """A group's commands by name, each loaded on first lookup."""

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
        # The inherited method would mistake a `KeyError` during import for an unknown command.
        return self[name] if name in self._entries else default

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(self._entries)

    @override
    def __len__(self) -> int:
        return len(self._entries)


class LazyGroup(TyperGroup):
    """A top-level or nested command group that loads only the command being used."""

    commands: Any  # Typer declares this as mutable but only reads it

    def offer(self, sections: Mapping[str, Entries], default: str | None = None) -> None:
        """Set the commands, grouped by their help headings.

        If `default` is `ls`, `actors ISLAND` is parsed as `actors ls ISLAND`. If a second word
        follows, the first must be a command.
        """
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
        width = max(map(len, self._entries))  # align the summaries across all sections
        for heading, names in self._sections.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self._summary(name)) for name in names])

    def _summary(self, name: str) -> str:
        """Return a command's or group's summary, avoiding imports if possible."""
        entry = self._entries[name]
        if isinstance(entry, Group):
            return entry.help
        return entry.summary or str(self.commands[name].short_help)


def expanded(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command in a function that has one parameter per option in its groups.

    Typer creates one option per function parameter, so commands that share ten options would each
    have to list all ten. Instead, a command takes a *group*: a single parameter annotated with a
    named tuple or a dataclass. Typer sees the group's fields, and the command receives one object.

    To change a field's default or help, a command declares a parameter of the same name. The group
    then receives that value too, unless it is None.
    """
    own = {parameter.name: parameter for parameter in _parameters_of(command)}
    groups = {name: each.annotation for name, each in own.items() if _is_group(each.annotation)}
    parameters: list[inspect.Parameter] = []
    for name, parameter in own.items():
        if name in groups:
            parameters += [field for field in _parameters_of(groups[name]) if field.name not in own]
        else:
            parameters.append(parameter)
    parameters.sort(key=lambda parameter: parameter.name in _LISTED_LAST)

    @wraps(command)
    def run(**values: Any) -> None:
        for name, group in groups.items():
            fields = [field.name for field in _parameters_of(group)]
            values[name] = group(**{n: values[n] for n in fields if values[n] is not None})
        command(**{name: values[name] for name in own})

    # Typer reads both of these.
    vars(run)["__signature__"] = inspect.Signature(parameters)
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run


def _parameters_of(function: Callable[..., Any]) -> list[inspect.Parameter]:
    """Return a command's or group's parameters with their annotations evaluated.

    The parameters are keyword-only so that a required one can follow one with a default.
    """
    types = get_type_hints(function, include_extras=True)
    declared = inspect.signature(function)  # noqa: TID251 - `signature_of` would slow down `--help`
    return [
        parameter.replace(kind=inspect.Parameter.KEYWORD_ONLY, annotation=types[name])
        for name, parameter in declared.parameters.items()
    ]


def _is_group(annotation: Any) -> bool:
    is_class = get_origin(annotation) is None and isinstance(annotation, type)
    return is_class and (issubclass(annotation, tuple) or is_dataclass(annotation))
