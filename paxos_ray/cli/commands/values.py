"""Parses method arguments and formats results, consistently across all commands."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli.exact import decode, encode, is_json
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import to_json

if TYPE_CHECKING:
    from paxos_ray import Response

_CONSTANTS = ("true", "false", "null", "none", "nan", "inf", "infinity")

MethodName = Annotated[str, typer.Argument(metavar="METHOD", help="The method name.")]
Arguments = Annotated[
    list[str] | None,
    typer.Argument(metavar="ARGUMENTS…", help="Method arguments; strings without --exact."),
]
IdempotencyKey = Annotated[
    str | None,
    typer.Option(
        "--idempotency-key",
        metavar="TEXT",
        help="Make retries safe: within an hour, only one call with this key is applied.",
    ),
]
Exact = Annotated[
    bool,
    typer.Option(
        "--exact",
        help='Parse values as JSON: 5, true, [1, "a"]. Write non-JSON types the way --json '
        'prints them, such as {"tuple": [1, 2]}. Write a dict as {"map": {"a": 1}}.',
    ),
]


def parse_value(text: str, exact: bool) -> Any:
    """Parse a value that the user typed."""
    if not exact:
        return text
    try:
        return decode(json.loads(text))
    except ValueError as error:
        raise typer.BadParameter(
            f"{text!r} is not a value in the format of --exact: {error}"
        ) from None


def parse_argument(text: str, exact: bool) -> Any:
    """Parse one method argument.

    With `exact`, a string that starts with a letter does not need quotes unless it looks like a
    JSON or Python constant.
    """
    is_word = text[:1].isalpha() and text.strip().lower() not in _CONSTANTS
    return parse_value(text, exact and not is_word)


def value_text(value: Any) -> str:
    """Format a value for display: strings as is, anything else as JSON if possible."""
    if isinstance(value, str):
        return value
    return to_json(value) if is_json(value) else repr(value)


def value_json(value: Any) -> dict[str, Any]:
    """Return a value's machine-readable fields.

    If it contains a non-JSON type, `value` is a string and `exact` holds the form that --exact
    accepts.
    """
    if is_json(value):
        return {"value": value}
    return {"value": repr(value), "exact": encode(value)}


def result_of(
    response: Response[Any] | paxos_ray.Run[Any], method: str, timeout: float, got_text: bool
) -> Any:
    """Wait for a call's result. Raises `CommandError` if the method raised an exception."""
    with reporting_errors_of(method, got_text):
        return response.result(timeout_s=timeout)


@contextmanager
def reporting_errors_of(method: str, got_text: bool) -> Iterator[None]:
    """Turn an exception from the user's code into a `CommandError`."""
    try:
        yield
    except Exception as error:
        if not isinstance(error.__cause__, paxos_ray.RemoteTraceback):
            raise
        message = f"{method} raised {type(error).__name__}: {error}".removesuffix(": ")
        if isinstance(error, TypeError) and got_text:
            message += ". Its arguments were strings: pass --exact for numbers and other values"
        raise CommandError(message, Exit.REFUSED) from error
