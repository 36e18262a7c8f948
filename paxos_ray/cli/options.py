"""Options and arguments that several commands share."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Literal, override

import typer
from typer.core import TyperCommand

import paxos_ray

TIMEOUT_S = 30.0
"""The default `--timeout` for commands that are not known to be slow."""

# `1,000` is rejected because it means 1 in some locales.
_INTEGER = re.compile(r"[-+]?\d+(_\d+)*")
_NEGATIVE = re.compile(r"-\.?\d")
_VALUES = ("value", "arguments", "actor")  # the arguments that can be negative numbers
_ADDRESS_HELP = (
    "The Ray cluster (HOST:PORT, ray://HOST:PORT or auto), a gateway (paxos-ray://HOST:PORT), or "
    "an embedded island's directory. Defaults to RAY_ADDRESS, then to the cluster running on this "
    "machine."
)
_CLUSTER_HELP = (
    "The Ray cluster: HOST:PORT, ray://HOST:PORT or auto. Defaults to RAY_ADDRESS, then to the "
    "cluster running on this machine."
)


def path(kind: Literal["file", "directory", "any"], exists: bool = False) -> Callable[[Any], Path]:
    """Return a parser that interprets a path the same way as the API.

    An existing path must be of the given `kind`. If `exists` is set, the path must exist and be
    readable.
    """

    def parse(text: str | Path) -> Path:
        from paxos_ray.storage.paths import local_path  # not needed for `--help`

        try:
            resolved = local_path(text, "it")
        except paxos_ray.InvalidArgument as error:
            raise typer.BadParameter(f"{error}.") from None
        if exists and not os.access(resolved, os.R_OK):
            problem = "is not readable" if os.path.exists(resolved) else "does not exist"
        elif kind == "file" and os.path.isdir(resolved):
            problem = "is a directory"
        elif kind == "directory" and os.path.isfile(resolved):
            problem = "is a file"
        else:
            return resolved
        raise typer.BadParameter(f"{str(resolved)!r} {problem}.")

    parse.__name__ = "path"  # shown in help pages
    return parse


def number(name: str, help: str, least: int = 1, most: int | None = None) -> Any:
    """Define an integer option that ranges from `least` to `most`."""
    return typer.Option(name, min=least, max=most, metavar="NUMBER", help=help)


def time_limit(help: str) -> Any:
    """Define a `--timeout` option with custom help text."""
    return typer.Option("--timeout", min=0.1, metavar="SECONDS", help=help)


def json_lines(each: str) -> Any:
    """Define a `--json` option for line-based output. `each` completes the help text."""
    return typer.Option("--json", help=f"Print one line of JSON {each}.")


def yes_flag(help: str) -> Any:
    """Define a `--yes` option for a command that asks for confirmation."""
    return typer.Option("--yes", "-y", help=help)


def port(help: str = "Use 0 for any free port.") -> Any:
    """Define a `--port` option for a command that runs a server."""
    return typer.Option("--port", min=0, max=65535, metavar="PORT", help=help)


def storage_directory(help: str) -> Any:
    """Define a `--storage` option with custom help text."""
    return typer.Option("--storage", metavar="DIR", help=help)


Address = Annotated[str | None, typer.Option("--address", metavar="ADDRESS", help=_ADDRESS_HELP)]
ClusterAddress = Annotated[
    str | None, typer.Option("--address", metavar="ADDRESS", help=_CLUSTER_HELP)
]
Record = Annotated[
    Path | None,
    typer.Option(
        "--record",
        metavar="DIR",
        parser=path("directory"),
        help="Record each citizen's input and output under this directory on its node.",
    ),
]
SecretFile = Annotated[
    Path | None,
    typer.Option(
        "--secret-file",
        metavar="FILE",
        parser=path("file", exists=True),
        help="A file containing the island's secret (at least 16 bytes). A trailing newline and "
        "a byte-order mark are ignored. Defaults to the PAXOS_RAY_SECRET environment variable, "
        "if set.",
    ),
]
Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
JsonLines = Annotated[bool, json_lines("per result")]
Timeout = Annotated[float, time_limit("The maximum time to wait.")]
Yes = Annotated[bool, yes_flag("Do not ask for confirmation.")]
IslandName = Annotated[str, typer.Argument(metavar="ISLAND", help="The name of the island.")]


class TakesNumbers(TyperCommand):
    """A command that accepts values like `-5`. Any other leading dash marks an option."""

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.ignore_unknown_options = True
        typed = args[: args.index("--")] if "--" in args else list(args)
        rest: list[str] = super().parse_args(ctx, args)
        for parameter in self.params:
            if parameter.param_type_name == "argument":
                value = ctx.params.get(parameter.name)
                for word in value if isinstance(value, list | tuple) else (value,):
                    if _is_option(parameter.name, word) and word in typed:
                        hint = "Put names and values that begin with a dash after `--`."
                        ctx.fail(f"No such option: {word}. {hint}")
        return rest


def _is_option(argument: str, value: object) -> bool:
    """Return whether the `value` parsed for an argument must be a mistyped option."""
    if not isinstance(value, str) or not value.startswith("-"):
        return False
    return argument not in _VALUES or _NEGATIVE.match(value) is None


def integer(least: int | None = None) -> Callable[[str | int], int]:
    """Return an integer parser with a minimum of `least`.

    The parser accepts a leading sign and underscores between digits.
    """

    def parse(text: str | int) -> int:
        if isinstance(text, str) and text.startswith("--"):
            raise typer.BadParameter(f"{text!r} is neither an integer nor an option.")
        if isinstance(text, str) and not _INTEGER.fullmatch(text):
            raise typer.BadParameter(
                f"{text!r} is not an integer: use digits only, for example 1000."
            )
        try:
            number = int(text)
        except ValueError:
            raise typer.BadParameter("the integer has too many digits.") from None
        if least is not None and number < least:
            raise typer.BadParameter(f"{number} is too small: it must be at least {least}.")
        return number

    parse.__name__ = "integer"  # shown in help pages
    return parse
