"""`paxos-ray runs check`: tests a new class against a group's open runs."""

from collections import Counter
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import class_options
from paxos_ray.cli.commands.class_options import imported, parse_keywords
from paxos_ray.cli.commands.run_output import status_json
from paxos_ray.cli.commands.targets import Group, find_actors, key_json
from paxos_ray.cli.commands.values import Exact, parse_argument
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.options import Address, IslandName, Json, number, time_limit
from paxos_ray.cli.output.render import print_json, print_row, reserve_output, say
from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import RunCheck, RunStatus

ANSWER_TIMEOUT_S = 30.0
_PREDICTIONS = {"paused": "would pause", "failed": "would fail", "cancelled": "would be cancelled"}
_UNCHECKED = "not checked"


def check(
    name: IslandName,
    group: Group,
    cls: class_options.Class,
    arguments: class_options.Arguments = None,
    keywords: class_options.Keywords = None,
    source: Annotated[
        bool, typer.Option("--source", help="The class will be deployed from source.")
    ] = False,
    *,
    source_options: class_options.SourceOptions,
    migration_options: class_options.MigrationOptions,
    no_auto_create: class_options.NoAutoCreate = False,
    state_bytes: Annotated[
        int | None, number("--state-bytes", "The new size limit for an actor's state.")
    ] = None,
    exact: Exact = False,
    address: Address = None,
    timeout: Annotated[
        float | None, time_limit("The timeout for each replay. Defaults to one minute.")
    ] = None,
    as_json: Json = False,
) -> None:
    """List the runs, timers and messages that a new class would break, without deploying it.

    The module is imported from the working directory, its `src` subdirectory, or the Python path,
    and the runs are replayed in this process. No steps run, and the island is not modified as long
    as the module does not deploy anything at import time.

    --include, --exclude and --shared work as in `deploy` and imply --source.

    Each line shows a run's key, ID and method, what would happen to it, and why. Instead of an ID,
    a timer or schedule shows its name, and a message shows the word `message`.
    """
    args = [parse_argument(argument, exact) for argument in arguments or ()]
    kwargs = parse_keywords(keywords, exact)
    reserve_output()
    with cluster.running(address):  # connect first: the module may import Ray or print
        new_class = imported(cls)
        migration = migration_options.arguments()
        actors = find_actors(name, group, ANSWER_TIMEOUT_S)
        options = None
        if source or any(source_options):
            from paxos_ray.durable.checking.release import Target

            stored = Target(secret.attach(name), group).source
            options = source_options.applied_to(stored)
        result = paxos_ray.check_runs(
            actors,
            new_class,
            source=options,
            args=args,
            kwargs=kwargs,
            auto_create=not no_auto_create,
            **migration,
            state_bytes=state_bytes,
            timeout_s=timeout,
        )
    if as_json:
        print_json({"island": name, "group": group, **result_json(result)})
    else:
        print_result(result)
    if not result.has_passed:
        raise typer.Exit(Exit.WRONG)


def result_json(result: RunCheck) -> dict[str, Any]:
    """Convert a check result to a JSON object."""
    return {
        "has_passed": result.has_passed,
        "checked": result.checked,
        "problems": list(map(status_json, result.problems)),
        "unchecked": list(map(status_json, result.unchecked)),
        "calls": [{**asdict(call), **key_json(call.key)} for call in result.calls],
    }


def print_result(result: RunCheck) -> None:
    """Print a line for each problem that a check found, followed by a summary."""
    rows: list[tuple[RunStatus, str]] = [(run, _PREDICTIONS[run.state]) for run in result.problems]
    rows += [(run, _UNCHECKED) for run in result.unchecked]
    for run, fate in rows:
        print_row(
            texts.key_text(run.key), run.id, run.method, fate, last_exception(run.error or "")
        )
    for call in result.calls:
        name = call.timer or ("message" if call.signal is None else "signal")
        print_row(texts.key_text(call.key), name, call.method, _PREDICTIONS["failed"], call.error)
    counts = Counter(fate for _, fate in rows)
    found = ", ".join(f"{count:,} {fate}" for fate, count in counts.items())
    total = texts.count(result.checked + len(result.unchecked), "open run")
    say(f"{total}: {found or 'none would pause'}.")
    if any(run.version and not run.is_pinned for run in result.problems):
        say("`paxos-ray runs pin` lets a run finish on its existing code.")
        say("Modules with Django or SQLModel tables must be shared first.")
    if result.calls:
        say(f"{texts.count(len(result.calls), 'stored call')} would fail.")
