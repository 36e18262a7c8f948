"""`paxos-ray runs move` and `runs pin`: control which code version runs use."""

from typing import Annotated

import typer

from paxos_ray.cli import cluster, folders
from paxos_ray.cli.commands.actor_lookup import (
    Group,
    KeyType,
    OfType,
    find_actors,
    parse_key,
)
from paxos_ray.cli.commands.run_filters import OneId, OneKey
from paxos_ray.cli.commands.run_output import status_json
from paxos_ray.cli.commands.targets import RunTarget
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.options import Address, IslandName, Json, number, time_limit
from paxos_ray.cli.output.render import print_json, print_row, say
from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

_ANSWER_TIMEOUT_S = 30.0


def move(
    name: IslandName,
    group: Group,
    actor: OneKey = None,
    id: OneId = None,
    version: Annotated[
        int | None, number("--version", "Move all runs of this version instead.")
    ] = None,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Annotated[float | None, time_limit("By default, waits for all runs.")] = None,
    as_json: Json = False,
) -> None:
    """Move a run, or all runs of a version, to the current code.

    Each run first finishes its running steps. A run that is incompatible with the current code is
    left unchanged and listed with its key, ID, method and the reason.
    """
    if (id is None) == (version is None) or (id is None) != (actor is None):
        raise typer.BadParameter("pass either a KEY and an ID, or --version.")
    key = parse_key(actor or "", key_type) if version is None else ""
    with cluster.running(address):
        actors = find_actors(name, group, _ANSWER_TIMEOUT_S)
        folders.require_program(name, "moving runs")
        result = actors.move_runs(version or actors.run(key, id or ""), timeout_s=timeout)
    if as_json:
        left = list(map(status_json, result.left))
        print_json({"island": name, "group": group, "moved": result.moved, "left": left})
    else:
        for run in result.left:
            print_row(texts.key_text(run.key), run.id, run.method, last_exception(run.misfit or ""))
        say(f"Moved {texts.count(result.moved, 'run')}, and left {len(result.left):,}.")
    if result.left:
        raise typer.Exit(Exit.WRONG)


def pin(target: RunTarget) -> None:
    """Pin a run to the code it last ran with. If the run is paused, it resumes."""
    with target.run() as run:
        version = target.call(run.pin)
    target.report(f"The run is pinned to version {version}.", version=version)
