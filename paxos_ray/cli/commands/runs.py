"""`paxos-ray runs`: lists, starts, inspects and controls workflow runs."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from paxos_ray.cli import cluster, folders
from paxos_ray.cli.commands.actor_lookup import (
    Group,
    Key,
    KeyType,
    OfType,
    actor_json,
    find_actors,
    find_method,
    parse_key,
    within,
)
from paxos_ray.cli.commands.interventions import (
    MAY_MOVE,
    may_move,
    parse_signal_value,
    retry_run,
    send_signal,
    state_text,
)
from paxos_ray.cli.commands.run_family import family_json, family_lines, family_of
from paxos_ray.cli.commands.run_filters import (
    Action,
    Filters,
    OneId,
    OneKey,
    RunId,
    State,
    Target,
    Yes,
    change_all,
)
from paxos_ray.cli.commands.run_output import (
    history_json,
    history_lines,
    remark,
    status_json,
    status_row,
)
from paxos_ray.cli.commands.values import (
    Arguments,
    Exact,
    IdempotencyKey,
    MethodName,
    parse_argument,
    print_result,
    reporting_errors_of,
    result_of,
    value_json,
    value_text,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    TIMEOUT_S,
    Address,
    IslandName,
    Json,
    JsonLines,
    Timeout,
    number,
    time_limit,
)
from paxos_ray.cli.output.advice import on_timeout
from paxos_ray.cli.output.render import (
    fields_json,
    print_json,
    print_row,
    print_value,
    say,
    to_json,
)
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import HostStatus, Run
    from paxos_ray.island.bulk import Bulk, Listed

_ANSWER_TIMEOUT_S = 30.0
_NOT_CANCELLED = "Calls and messages waiting for busy actors are not runs yet and will proceed."


def ls(
    name: IslandName,
    group: Group,
    filters: Filters,
    key_type: OfType = KeyType.TEXT,
    after: Annotated[int | None, number("--after", "Start after the run with this number.")] = None,
    count: Annotated[int | None, number("--count", "Print at most this many runs.")] = None,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: JsonLines = False,
) -> None:
    """List a group's runs that match all filters, newest first.

    Each line shows the run's number, key, ID, method, state and creation time; its error or what it
    is waiting for; its latest output; and its code version. A final field shows the tenant,
    priority and tags, if any. To get the next page, pass the last number as --after.
    """
    from paxos_ray.island.bulk import list_runs  # slow to import

    wanted = filters.checked(key_type)
    with until_pipe_closes(), cluster.running(address):
        actors = find_actors(name, group, timeout, filters.actor(key_type))
        for run in list_runs(actors, wanted, after or sys.maxsize, count or sys.maxsize, timeout):
            print_row(*([to_json(status_json(run))] if as_json else status_row(run)))


def start(
    name: IslandName,
    group: Group,
    actor: Key,
    method: MethodName,
    arguments: Arguments = None,
    id: Annotated[
        str | None,
        typer.Option("--id", metavar="ID", help="The run ID. If it exists, no new run is started."),
    ] = None,
    join: Annotated[
        bool, typer.Option("--join", help="Use the actor's open run of this workflow, if any.")
    ] = False,
    join_queued: Annotated[
        bool, typer.Option("--join-queued", help="Like --join, but only if it has not started.")
    ] = False,
    wait: Annotated[
        bool,
        typer.Option("--wait", help="Wait for the run to finish and print its result instead."),
    ] = False,
    key_type: OfType = KeyType.TEXT,
    exact: Exact = False,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
) -> None:
    """Start a workflow run and print its ID.

    --exact applies to the arguments, not the key.
    """
    if join and join_queued:
        raise CommandError("use either --join or --join-queued", Exit.USAGE)
    key = parse_key(actor, key_type)
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    with cluster.running(address):
        bound = find_method(name, group, key, method, timeout)
        bound = bound.options(run_id=id, if_open="join" if join else "queue")
        if join_queued:
            bound = bound.options(if_open="join_queued")
        if wait:
            folders.require_program(name, "--wait")
        run = within(timeout, partial(bound.start, *values))
        if not wait:
            print_result(as_json, run.id, **_run_json(name, run))
            return
        with on_timeout(lambda: "The run continues. Use `paxos-ray runs follow` to wait for it."):
            value = result_of(run, f"the run {run.id!r}", timeout, bool(values) and not exact)
    if as_json:
        print_json({**_run_json(name, run), **value_json(value)})
    elif value is not None:
        print_value(value_text(value))


def show(
    name: IslandName,
    group: Group,
    actor: Key,
    id: RunId,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    is_whole: Annotated[
        bool, typer.Option("--all", help="List every attempt, wait and event, as --json does.")
    ] = False,
) -> None:
    """Show a run's progress, problems and outcome.

    Prints a summary of the steps by name, followed by up to 20 problems and the 10 oldest steps in
    progress. This does not execute any workflow code or require a host.

    The output shows where each attempt ran and what a detached step is waiting for. With --json,
    see each attempt's `node_id`, `address`, `pid`, `phase` and `resources` fields.
    """
    with _found(name, group, actor, id, key_type, address, timeout) as run:
        history = within(timeout, run.history)
        is_running = history.status.state == "running"
        host = within(timeout, partial(_host_of, name, run, timeout)) if is_running else None
        family = within(timeout, partial(family_of, run, is_whole=is_whole or as_json))
    if as_json:
        process = host and fields_json(host, "id", "node_id", "pid")
        fields = {**history_json(history), **family_json(family), "host": process}
        print_json({**_run_json(name, run), **fields})
        return
    for line in history_lines(group, history, is_whole):
        print_row(line)
    for line in family_lines(family):
        print_row(line)
    if host is not None:
        print_row(f"runs in host {host.id}: process {host.pid} on node {host.node_id}")


def follow(
    name: IslandName,
    group: Group,
    actor: Key,
    id: RunId,
    after: Annotated[int, number("--after", "Start after this offset.", least=0)] = 0,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Annotated[float | None, time_limit("Give up after this long without output.")] = None,
    as_json: JsonLines = False,
) -> None:
    """Stream a run's output until the run ends.

    Each line shows an offset and a value. If a step runs again, its earlier output is no longer
    valid. This is reported on standard error or, with --json, by `is_reset` (or by `keep` if the
    step resumes from a checkpoint). If an endless run has dropped its oldest output, the gap before
    a line is also reported on standard error, and by `dropped`.
    """
    limit_s = timeout or _ANSWER_TIMEOUT_S
    with until_pipe_closes(), _found(name, group, actor, id, key_type, address, limit_s) as run:
        if folders.lacks_program(name) and not run.status(timeout_s=limit_s).has_ended:
            say("No program is running the island. The run will resume when one starts.")
        for each in run.follow(after, timeout_s=timeout):
            if as_json:
                fields = {"offset": each.offset, "step": each.step, "is_reset": each.is_reset}
                fields |= {"dropped": each.dropped, "keep": each.keep}
                print_row(to_json({**fields, **value_json(each.value)}))
            elif each.is_reset:
                say(f"The step {each.step} restarted, so its earlier output is no longer valid.")
            else:
                if each.keep is not None:
                    say(f"The step {each.step} resumed after {each.keep:,} of its outputs.")
                print_row(each.offset, value_text(each.value))
        if (status := run.status(timeout_s=limit_s)).state != "completed":
            how = "was cancelled" if status.state == "cancelled" else "has failed"
            message = f"the run {id!r} {how}: {remark(status)}".removesuffix(": ")
            raise CommandError(message, Exit.REFUSED)


def signal(
    name: IslandName,
    group: Group,
    actor: Key,
    id: RunId,
    signal: Annotated[str, typer.Argument(metavar="SIGNAL", help="The name of the signal.")],
    value: Annotated[
        str | None, typer.Argument(metavar="VALUE", help="The value; a string without --exact.")
    ] = None,
    key_type: OfType = KeyType.TEXT,
    exact: Exact = False,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a signal to a run.

    Without a value, the run receives None. For True or False, write `true` or `false` with --exact.
    """
    parsed = parse_signal_value(value, exact)
    with _found(name, group, actor, id, key_type, address, timeout) as run:
        sent = within(timeout, partial(send_signal, run, signal, parsed, idempotency_key, timeout))
    if as_json:
        print_json({**_run_json(name, run), "signal": signal})
    else:
        say(sent)


def ask(
    name: IslandName,
    group: Group,
    actor: Key,
    id: RunId,
    request: Annotated[str, typer.Argument(metavar="REQUEST", help="The name of the request.")],
    value: Annotated[
        str | None, typer.Argument(metavar="VALUE", help="The value; a string without --exact.")
    ] = None,
    key_type: OfType = KeyType.TEXT,
    exact: Exact = False,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a request to a run and print its reply.

    A timeout does not withdraw the request, so pass --idempotency-key if you might retry. The value
    is not converted to your classes: a workflow that expects a model receives a string or a dict,
    which can fail the run.
    """
    parsed = parse_signal_value(value, exact)
    with _found(name, group, actor, id, key_type, address, timeout) as run:
        folders.require_program(name, "runs ask")
        with reporting_errors_of(f"the request {request!r}", value is not None and not exact):
            reply = run.ask(request, parsed, timeout_s=timeout, idempotency_key=idempotency_key)
    if as_json:
        print_json({**_run_json(name, run), "request": request, **value_json(reply)})
    elif reply is not None:
        print_value(value_text(reply))


def cancel(
    name: IslandName,
    group: Group,
    actor: OneKey = None,
    id: OneId = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="End the run without running its method, even if paused."),
    ] = False,
    children: Annotated[
        bool, typer.Option("--children", help="Also cancel the run's children, recursively.")
    ] = False,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    *,
    filters: Filters,
    yes: Yes = False,
) -> None:
    """Cancel a run. Print 1, or 0 if it had already ended.

    The workflow may still run cleanup steps, which the command does not wait for. A failed run
    stays failed, but its handler no longer retries it.

    With filters instead of KEY and ID, the command counts the matching open runs, asks for
    confirmation, and cancels them, parents first. Failed runs match if they are about to be
    retried, and then stay failed. Paused runs match only with --force. To cancel the children of
    runs that have ended, pass --children and the parents' --state.

    Matching children that were started after the count are also cancelled. Without --state, so are
    counted runs that have changed state in the meantime. Filters apply to one group, but --children
    also reaches children in other groups and children whose starts are still in flight.
    """
    if (one := filters.one_run(actor, id)) is None:
        possible = State.QUEUED, State.RUNNING, State.WAITING, *([State.PAUSED] if force else ())
        ended = (State.COMPLETED, State.FAILED, State.CANCELLED) if children else ()

        def change(bulk: Bulk, runs: list[Listed], find: Callable[[], list[Listed]]) -> None:
            bulk.cancel(runs, force, children, in_any_state=not filters.states, find_again=find)

        def caution(*_: object) -> str:
            others = "" if children else " Without --children, so will children that do not match."
            return _NOT_CANCELLED + others

        action = Action(
            "cancel",
            "cancelled",
            possible,
            change,
            stops=True,
            further_states=ended,
            caution=caution,
        )
        change_all(action, Target(name, group, address, timeout), filters, key_type, yes, as_json)
        return
    with _found(name, group, *one, key_type, address, timeout) as run:
        cancelled = int(within(timeout, partial(run.cancel, force=force, children=children)))
    print_result(as_json, cancelled, **_run_json(name, run), cancelled=cancelled)


def retry(
    name: IslandName,
    group: Group,
    actor: OneKey = None,
    id: OneId = None,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    from_step: Annotated[
        str | None,
        typer.Option(
            "--from-step", metavar="STEP", help="Retry from the step with this name or ID."
        ),
    ] = None,
    new_keys: Annotated[
        bool | None,
        typer.Option(
            "--new-keys/--same-keys",
            help="With --from-step: whether to repeat the calls made by failed steps, because "
            "the method has undone them. Required if there are such calls.",
        ),
    ] = None,
    keep_version: Annotated[
        bool, typer.Option("--keep-version", help="Keep pinned runs on their own code.")
    ] = False,
    *,
    filters: Filters,
    yes: Yes = False,
) -> None:
    """Resume a failed or paused run with the current code.

    Completed steps do not run again unless --from-step rewinds past them. A pinned run keeps its
    own code if you pass --keep-version or if the current code is incompatible.

    With filters instead of KEY and ID, the command counts the matching failed and paused runs, asks
    for confirmation, and retries them, oldest first. It skips any child whose parent has already
    received its error.
    """
    if (one := filters.one_run(actor, id)) is None:
        if new_keys and from_step is None:
            raise typer.BadParameter("--new-keys needs --from-step.")
        possible = State.FAILED, State.PAUSED

        def change(bulk: Bulk, runs: list[Listed], _find: object) -> None:
            bulk.retry(runs, from_step, new_keys, keep_version)

        def caution(bulk: Bulk, runs: list[Listed]) -> str:
            count = 0 if keep_version else bulk.count_movable(runs)
            subject = "1 run" if count == 1 else f"Each of {count:,} runs"
            return MAY_MOVE.format(subject) if count else ""

        action = Action("retry", "retried", possible, change, caution=caution)
        change_all(action, Target(name, group, address, timeout), filters, key_type, yes, as_json)
        return
    with _found(name, group, *one, key_type, address, timeout) as run:
        if within(timeout, partial(may_move, run)) and not keep_version:
            say(MAY_MOVE.format("The run"))
        retry = partial(retry_run, run, from_step, new_keys, keep_version)
        version, message = within(timeout, retry)
    if as_json:
        print_json({**_run_json(name, run), "version": version})
    else:
        say(f"{message} Use `paxos-ray runs follow` to wait for it.")


def restart_step(
    name: IslandName,
    group: Group,
    actor: Key,
    id: RunId,
    step: Annotated[str, typer.Argument(metavar="STEP", help="The step's name or ID.")],
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
) -> None:
    """Start a new attempt of a hung step.

    A step running in a thread cannot be interrupted, so the old attempt may still finish its work.
    The new attempt starts immediately unless it is a Ray task or a detached step. In that case, it
    waits until the old attempt exits or is killed after the step's grace_s (default: 30 s).
    Deployments, run retries, and cleanup steps after a cancellation also wait that long for the old
    attempt.

    If several running steps have the same name, pass the ID that `runs show` prints.
    """
    with _found(name, group, actor, id, key_type, address, timeout) as run:
        folders.require_program(name, "restarting a step")
        if not run.restart_step(step, timeout_s=timeout):
            state = state_text(run.status(timeout_s=timeout))
            raise CommandError(f"no step {step!r} is running: the run is {state}", Exit.REFUSED)
    if as_json:
        print_json({**_run_json(name, run), "step": step})
    else:
        say(f"Restarted the step {step!r}.")


def delete(
    name: IslandName,
    group: Group,
    actor: OneKey = None,
    id: OneId = None,
    key_type: OfType = KeyType.TEXT,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    as_json: Json = False,
    *,
    filters: Filters,
    yes: Yes = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="Delete a single run even if its parent may still need it."),
    ] = False,
) -> None:
    """Delete a finished run, including its journal and output.

    With filters instead of KEY and ID, the command counts the matching finished runs, asks for
    confirmation, and deletes them. It skips any run that its parent can still look up or whose
    handler has not finished.
    """
    if (one := filters.one_run(actor, id)) is None:
        if force:
            raise typer.BadParameter("--force needs the KEY and the ID of one run.")
        possible = State.COMPLETED, State.FAILED, State.CANCELLED
        action = Action("delete", "deleted", possible, lambda bulk, runs, _: bulk.delete(runs))
        change_all(action, Target(name, group, address, timeout), filters, key_type, yes, as_json)
        return
    with _found(name, group, *one, key_type, address, timeout) as run:
        within(timeout, partial(run.delete, force=force))
    if as_json:
        print_json(_run_json(name, run))


@contextmanager
def _found(
    name: str,
    group: str,
    actor: str,
    id: str,
    key_type: KeyType,
    address: str | None,
    timeout: float,
) -> Iterator[Run[Any]]:
    """Connect to the cluster and yield a handle to the run."""
    key = parse_key(actor, key_type)
    with cluster.running(address):
        yield find_actors(name, group, timeout, key).run(key, id)


def _host_of(name: str, run: Run[Any], timeout: float) -> HostStatus | None:
    actors = find_actors(name, run.group, timeout)
    found = actors.inspect(run.key)
    return next((host for host in actors.status().hosts if found and host.id == found.host), None)


def _run_json(name: str, run: Run[Any]) -> dict[str, Any]:
    return {**actor_json(name, run.group, run.key), "id": run.id}
