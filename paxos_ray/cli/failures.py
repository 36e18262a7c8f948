"""Converts a command's exception into an error message and an exit code."""

import os
import sys
import traceback

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.output.render import say
from paxos_ray.machines.values.reprs import escaped

TRACEBACK = "PAXOS_RAY_TRACEBACK"
"""The environment variable that enables tracebacks for unexpected and method errors."""


def report(error: Exception) -> Exit:
    """Print the message for an error and return its exit code."""
    if isinstance(error, CommandError):
        _print_traceback(error.__cause__)
        return _report_error(error.code, *error.lines)
    if isinstance(error, paxos_ray.NoCluster):  # its line breaks do not come from user data
        return _report_error(Exit.NO_CLUSTER, *_with_address(str(error)).split("\n"))
    if isinstance(error, paxos_ray.InvalidClass):  # may include an import traceback
        return _report_error(Exit.REFUSED, *_with_address(str(error)).split("\n"))
    if isinstance(error, paxos_ray.WrongSecret):
        return _report_error(Exit.REFUSED, _with_address(str(error)), *_secret_hints())
    if isinstance(error, paxos_ray.PaxosError):
        return _report_error(_exit_code(error), _with_address(str(error)))
    return _unexpected(error)


def _secret_hints() -> list[str]:
    source = "The secret file"
    value = secret.current()
    if value is None:
        source = "PAXOS_RAY_SECRET"
        value = os.fsencode(os.environ.get(source, ""))
    if value == value.strip():
        return []
    return [f"{source} starts or ends with whitespace. Remove it, unless it is part of the secret."]


def _exit_code(error: Exception) -> Exit:
    if isinstance(error, paxos_ray.TimedOut):
        return Exit.TIMEOUT
    if isinstance(error, paxos_ray.RayNotInitialised):
        return Exit.NO_CLUSTER
    return Exit.REFUSED


def _with_address(message: str) -> str:
    """Append the Ray cluster's address to a message."""
    address = cluster.last_used
    return message if address is None else f"{message} (Ray cluster at {address})"


def _print_traceback(error: BaseException | None) -> None:
    if error is not None and os.environ.get(TRACEBACK):
        sys.stderr.write(escaped("".join(traceback.format_exception(error)), keep="\n"))


def _unexpected(error: Exception) -> Exit:
    _print_traceback(error)
    summary = str(error).strip().partition("\n")[0]
    return _report_error(
        Exit.BROKEN,
        f"unexpected {type(error).__name__}: {summary or 'no message'}. Set {TRACEBACK}=1 to see "
        "the traceback.",
    )


def _report_error(code: Exit, message: str, *more: str) -> Exit:
    for line in (f"paxos-ray: {message}", *more):
        say(line, style="red")
    return code
