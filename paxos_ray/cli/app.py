"""The program `paxos-ray`: collects the commands, and turns errors into messages and exit codes."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Sequence
from typing import Annotated, NoReturn

import typer

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import (
    actors,
    backup,
    chaos,
    counters,
    data,
    deploy,
    events,
    explore,
    http,
    islands,
    lock,
    log,
    messages,
    quota,
    recovery,
    registration,
    replay,
    run_check,
    run_logs,
    run_versions,
    runs,
    storage,
    swarm,
    top,
    ui,
)
from paxos_ray.cli.demo import command as demo
from paxos_ray.cli.exit_codes import CommandError, Exit, exit_codes
from paxos_ray.cli.options import TakesNumbers
from paxos_ray.cli.output.render import say
from paxos_ray.cli.signals import clean_exit
from paxos_ray.machines.values.reprs import escaped

TRACEBACK = "PAXOS_RAY_TRACEBACK"
"""The environment variable that adds a traceback to unexpected errors and those of methods."""

app = registration.new_app(
    "paxos-ray",
    "Replicated state for Ray. An island is a group of replicas (citizens) that share one log.",
    exit_codes(wrong="a check failed; see the help of the command"),
)


def _print_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"paxos-ray {paxos_ray.__version__}")
        raise typer.Exit


@app.callback()
def _global_options(
    secret_file: secret.SecretFile = None,
    version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_print_version, is_eager=True, help="Print the version and exit."
        ),
    ] = False,
) -> None:
    secret.load(secret_file)


registration.add(app, demo.demo, wrong="a count or a citizen's state is wrong")
registration.add(app, islands.launch)
registration.add(app, islands.scale, cls=TakesNumbers)
registration.add(app, islands.autoscale, cls=TakesNumbers)
registration.add(app, quota.quota)
registration.add(app, islands.renew)
registration.add(app, islands.status)
registration.add(app, events.events)
registration.add(app, top.top)
registration.add(app, ui.ui)
registration.add(app, islands.shutdown)
registration.add(app, log.log, timeout="no entry was committed within --timeout")
registration.add(app, recovery.recover)
registration.add(app, backup.backup)
registration.add(app, backup.restore)
registration.add(app, backup.release)
registration.add(app, backup.archive, on_ray=False, refused="the archive cannot be read")
registration.add(
    app,
    replay.replay_records,
    "replay",
    on_ray=False,
    wrong="the replay differs from the recording",
    refused="a record is cut off, damaged or of another version",
)
registration.add(
    app,
    swarm.swarm,
    on_ray=False,
    wrong="a schedule failed",
    refused="the directory of --record already has records",
)
registration.add(
    app,
    explore.explore,
    on_ray=False,
    wrong="an invariant is violated",
    timeout="the search stopped at --limit",
)
registration.add(app, chaos.chaos, wrong="a check failed, or a fault never took place")
registration.add(
    app,
    deploy.deploy,
    cls=TakesNumbers,
    wrong="the check failed; nothing was deployed",
    refused="refused, or the code is outdated",
)
registration.add(app, http.http)
registration.add(app, data.objects)
registration.add(app, data.call, cls=TakesNumbers)
registration.add(
    app,
    lock.lock,
    refused="refused, or the lock was lost; the message says why",
    timeout="the lock was not granted within --timeout",
)
registration.add(
    runs.app,
    run_check.check,
    cls=TakesNumbers,
    wrong="a run could not go on, or could not be checked",
    timeout="a replay took longer than --timeout, or the island did not answer",
)
registration.add(runs.app, run_logs.logs, cls=TakesNumbers)
registration.add(runs.app, run_versions.move, cls=TakesNumbers, wrong="a run was left")
registration.add(runs.app, run_versions.pin, cls=TakesNumbers)
app.add_typer(counters.app)
app.add_typer(data.maps)
app.add_typer(data.queues)
app.add_typer(actors.app)
app.add_typer(runs.app)
app.add_typer(messages.app)
app.add_typer(storage.app)


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the program with `arguments`, by default those of the process, and exit."""
    output = sys.stdout
    try:
        with clean_exit():  # for the help pages; each command has its own
            code = app(args=arguments)
    except SystemExit:
        if sys.stdout is not output:  # typer found the pipe closed while it printed a help page
            raise SystemExit(Exit.UNREAD) from None
        raise
    except CommandError as error:
        _print_traceback(error.__cause__)
        code = _report_error(error.code, *error.lines)
    except Exception as error:  # noqa: BLE001 - users get a message, not a traceback
        if isinstance(error, paxos_ray.NoCluster):  # its line breaks are not from users' data
            code = _report_error(Exit.NO_CLUSTER, *_with_address(str(error)).split("\n"))
        elif isinstance(error, paxos_ray.InvalidClass):  # it can have the traceback of an import
            code = _report_error(Exit.REFUSED, *_with_address(str(error)).split("\n"))
        elif isinstance(error, paxos_ray.PaxosError):
            code = _report_error(_exit_code(error), _with_address(str(error)))
        else:
            code = _unexpected(error)
    raise SystemExit(code)


def _exit_code(error: Exception) -> Exit:
    if isinstance(error, paxos_ray.TimedOut):
        return Exit.TIMEOUT
    if isinstance(error, paxos_ray.RayNotInitialised):
        return Exit.NO_CLUSTER
    return Exit.REFUSED


def _with_address(message: str) -> str:
    """The message, with the address of the Ray cluster."""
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
