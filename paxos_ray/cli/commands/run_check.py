"""`paxos-ray runs check`: tries a new class on the open runs of a group."""

from __future__ import annotations

import os
import sys
from collections import Counter
from dataclasses import asdict
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster
from paxos_ray.cli.commands.actor_lookup import Group, find_actors, key_json
from paxos_ray.cli.commands.data import Exact, parse_argument
from paxos_ray.cli.commands.run_output import status_json
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Address, IslandName, Json, number
from paxos_ray.cli.output.render import print_json, print_row, say
from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import RunCheck, RunStatus

_ANSWER_TIMEOUT_S = 30.0
_FATES = {"paused": "would pause", "failed": "would fail", "cancelled": "would be cancelled"}
_UNCHECKED = "not checked"


def check(
    name: IslandName,
    group: Group,
    cls: Annotated[
        str, typer.Argument(metavar="MODULE:CLASS", help="The new class, such as orders:Order.")
    ],
    arguments: Annotated[
        list[str] | None,
        typer.Argument(metavar="ARGUMENTS…", help="For its constructor: text, unless --exact."),
    ] = None,
    migrate: Annotated[
        str | None,
        typer.Option(metavar="MODULE:NAME", help="A migration, or a list or a dict of them."),
    ] = None,
    correction: Annotated[
        bool, typer.Option("--correction", help="The migration replaces the one of its name.")
    ] = False,
    downgrade: Annotated[
        bool, typer.Option("--downgrade", help="The class was deployed before, and comes back.")
    ] = False,
    state_bytes: Annotated[int | None, number("The new limit of an actor's state.")] = None,
    exact: Exact = False,
    address: Address = None,
    timeout: Annotated[
        float | None,
        typer.Option(
            min=0.1, metavar="SECONDS", help="The maximum time of one replay; by default a minute."
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """List the runs, timers and messages that a new class would stop, without deploying it.

    The module is imported from the working directory or from Python's path, and the runs are
    replayed in this process. No step runs, and the island is not changed.

    A line has the run's key, id and method, what would become of it, and why. In place of an
    id, a timer or a schedule has its name, and a message has the word `message`.
    """
    args = [parse_argument(argument, exact) for argument in arguments or ()]
    with cluster.running(address):  # first, since the module may import Ray, or print
        new_class = _imported(cls)
        migrations = None if migrate is None else _imported(migrate)
        result = paxos_ray.check_runs(
            find_actors(name, group, _ANSWER_TIMEOUT_S),
            new_class,
            args=args,
            migrate=migrations,
            correction=correction,
            downgrade=downgrade,
            state_bytes=state_bytes,
            timeout_s=timeout,
        )
    if as_json:
        print_json({"island": name, "group": group, **_result_json(result)})
    else:
        _print_result(result)
    if not result.has_passed:
        raise typer.Exit(Exit.WRONG)


def _imported(name: str) -> Any:
    """The value that `module:name` stands for. Raises `CommandError`."""
    module, _, member = name.partition(":")
    if not (module and member) or module.endswith(".py"):
        raise CommandError(
            f"{name!r} is not a module and a name: for Order in shop/orders.py, write "
            "shop.orders:Order",
            Exit.USAGE,
        )
    if os.getcwd() not in sys.path:  # as for `python -m`
        sys.path.insert(0, os.getcwd())
    try:
        return resolve_name(name)
    except (Exception, SystemExit) as error:  # an exit with 0 must not pass for a check
        why = f"{type(error).__name__}: {error}"
        raise CommandError(f"{name} cannot be imported: {why}", Exit.USAGE) from error


def _result_json(result: RunCheck) -> dict[str, Any]:
    return {
        "has_passed": result.has_passed,
        "checked": result.checked,
        "problems": list(map(status_json, result.problems)),
        "unchecked": list(map(status_json, result.unchecked)),
        "calls": [{**asdict(call), **key_json(call.key)} for call in result.calls],
    }


def _print_result(result: RunCheck) -> None:
    rows: list[tuple[RunStatus, str]] = [(run, _FATES[run.state]) for run in result.problems]
    rows += [(run, _UNCHECKED) for run in result.unchecked]
    for run, fate in rows:
        print_row(
            texts.key_text(run.key), run.id, run.method, fate, last_exception(run.error or "")
        )
    for call in result.calls:
        name = call.timer or ("message" if call.signal is None else "signal")
        print_row(texts.key_text(call.key), name, call.method, _FATES["failed"], call.error)
    counts = Counter(fate for _, fate in rows)
    found = ", ".join(f"{count:,} {fate}" for fate, count in counts.items())
    total = texts.count(result.checked + len(result.unchecked), "open run")
    say(f"{total}: {found or 'none would pause'}.")
    if any(run.version and not run.is_pinned for run in result.problems):
        say("`paxos-ray runs pin` lets a run finish on the code that it has.")
    if result.calls:
        say(f"{texts.count(len(result.calls), 'stored call')} would fail.")
