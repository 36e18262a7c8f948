"""`paxos-ray runs`: lists, starts, inspects and controls workflow runs."""

import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from paxos_ray.cli import folders, secret
from paxos_ray.cli.commands.interventions import (
    MAY_MOVE,
    may_move,
    parse_signal_value,
    retry_run,
    send_signal,
    state_text,
)
from paxos_ray.cli.commands.run_filters import (
    Action,
    Filters,
    OneId,
    OneKey,
    RunSelection,
    State,
    change_all,
)
from paxos_ray.cli.commands.run_output import (
    family_json,
    family_lines,
    family_of,
    history_json,
    history_lines,
    pending_text,
    remark,
    status_json,
    status_row,
)
from paxos_ray.cli.commands.targets import (
    ActorTarget,
    GroupTarget,
    KeyType,
    OfType,
    RunTarget,
    find_actors,
    parse_key,
)
from paxos_ray.cli.commands.values import (
    Arguments,
    Exact,
    IdempotencyKey,
    MethodName,
    parse_argument,
    reporting_errors_of,
    result_of,
    value_json,
    value_text,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    TIMEOUT_S,
    JsonLines,
    number,
    time_limit,
)
from paxos_ray.cli.output.advice import on_timeout
from paxos_ray.cli.output.render import (
    fields_json,
    print_row,
    say,
    to_json,
)
from paxos_ray.cli.signals import until_pipe_closes
from paxos_ray.cli.ui import texts
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import HostStatus
    from paxos_ray.island.bulk import Bulk, Listed

Value = Annotated[
    str | None, typer.Argument(metavar="VALUE", help="The value; a string without --exact.")
]

_NOT_CANCELLED = "Calls and messages waiting for busy actors are not runs yet and will proceed."


def ls(
    target: GroupTarget,
    filters: Filters,
    key_type: OfType = KeyType.TEXT,
    after: Annotated[int | None, number("--after", "Start after the run with this number.")] = None,
    count: Annotated[int | None, number("--count", "Print at most this many runs.")] = None,
    as_json: JsonLines = False,
) -> None:
    """List a group's runs that match all filters, newest first.

    Each line shows the run's number, key, ID, method, state and creation time; its error or what it
    is waiting for; its latest output; and its code version. A final field shows the tenant,
    priority and tags, if any. To get the next page, pass the last number as --after.
    """
    from paxos_ray.island.bulk import list_runs  # slow to import

    wanted = filters.checked(key_type)
    with until_pipe_closes(), target.actors(filters.actor(key_type)) as actors:
        runs = list_runs(actors, wanted, after or sys.maxsize, count or sys.maxsize, target.timeout)
        for run in runs:
            print_row(
                *([to_json(status_json(run))] if as_json else status_row(run, target.is_stopped))
            )


def start(
    target: ActorTarget,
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
    exact: Exact = False,
) -> None:
    """Start a workflow run and print its ID.

    --exact applies to the arguments, not the key.
    """
    if join and join_queued:
        raise CommandError("use either --join or --join-queued", Exit.USAGE)
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    if_open = "join" if join else "join_queued" if join_queued else "queue"
    with target.method(method) as bound:
        bound = bound.options(run_id=id, if_open=if_open)
        if wait:
            folders.require_program(target.name, "--wait")
        run = target.call(bound.start, *values)
        if not wait:
            target.print_result(run.id, id=run.id)
            return
        with on_timeout(lambda: "The run continues. Use `paxos-ray runs follow` to wait for it."):
            got_text = bool(values) and not exact
            value = result_of(run, f"the run {run.id!r}", target.timeout, got_text)
    target.print_value(value, id=run.id)


def show(
    target: RunTarget,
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
    from paxos_ray.island.viewer import Viewer  # not needed for `--help`

    with target.run() as run:
        history, is_stopped = target.call(run.history), target.is_stopped
        is_running = history.status.state == "running" and not is_stopped
        host = target.call(_host_of, target) if is_running else None
        ask = partial(pending_text, Viewer(secret.attach(target.name)), target.group)
        pending = "" if target.as_json else target.call(ask, history.status)
        family = target.call(family_of, run, is_whole=is_whole or target.as_json)
    if target.as_json:
        process = host and fields_json(host, "id", "node_id", "pid")
        target.print_json(**history_json(history), **family_json(family), host=process)
        return
    for line in history_lines(target.group, history, is_whole, is_stopped):
        print_row(line)
    if pending:
        print_row(f"pending: {pending}")
    for line in family_lines(family, is_stopped):
        print_row(line)
    if host is not None:
        print_row(f"runs in host {host.id}: process {host.pid} on node {host.node_id}")


def follow(
    target: RunTarget,
    after: Annotated[int, number("--after", "Start after this offset.", least=0)] = 0,
    timeout: Annotated[float | None, time_limit("Give up after this long without output.")] = None,
    as_json: JsonLines = False,
) -> None:
    """Stream a run's output until the run ends.

    Each line shows an offset and a value. If a step runs again, its earlier output is no longer
    valid. This is reported on standard error or, with --json, by `is_reset` (or by `keep` if the
    step resumes from a checkpoint). If an endless run has dropped its oldest output, the gap before
    a line is also reported on standard error, and by `dropped`.
    """
    with until_pipe_closes(), target.run() as run:
        for each in run.follow(after, timeout_s=timeout):
            if as_json:
                fields = fields_json(each, "offset", "step", "is_reset", "dropped", "keep")
                print_row(to_json({**fields, **value_json(each.value)}))
            elif each.is_reset:
                say(f"The step {each.step} restarted, so its earlier output is no longer valid.")
            else:
                if each.keep is not None:
                    say(f"The step {each.step} resumed after {each.keep:,} of its outputs.")
                print_row(each.offset, value_text(each.value))
        if (status := run.status(timeout_s=target.timeout)).state != "completed":
            how = "was cancelled" if status.state == "cancelled" else "has failed"
            message = f"the run {target.id!r} {how}: {remark(status)}".removesuffix(": ")
            raise CommandError(message, Exit.REFUSED)


def signal(
    target: RunTarget,
    signal: Annotated[str, typer.Argument(metavar="SIGNAL", help="The name of the signal.")],
    value: Value = None,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a signal to a run.

    Without a value, the run receives None. For True or False, write `true` or `false` with --exact.
    """
    parsed = parse_signal_value(value, exact)
    with target.run() as run:
        sent = target.call(send_signal, run, signal, parsed, idempotency_key, target.timeout)
    target.report(sent, signal=signal)


def ask(
    target: RunTarget,
    request: Annotated[str, typer.Argument(metavar="REQUEST", help="The name of the request.")],
    value: Value = None,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a request to a run and print its reply.

    A timeout does not withdraw the request, so pass --idempotency-key if you might retry. The value
    is not converted to your classes: a workflow that expects a model receives a string or a dict,
    which can fail the run.
    """
    parsed, timeout = parse_signal_value(value, exact), target.timeout
    with target.run() as run:
        folders.require_program(target.name, "runs ask")
        with reporting_errors_of(f"the request {request!r}", value is not None and not exact):
            reply = run.ask(request, parsed, timeout_s=timeout, idempotency_key=idempotency_key)
    target.print_value(reply, request=request)


def cancel(
    target: RunSelection,
    filters: Filters,
    force: Annotated[
        bool,
        typer.Option("--force", help="End the run without running its method, even if paused."),
    ] = False,
    children: Annotated[
        bool, typer.Option("--children", help="Also cancel the run's children, recursively.")
    ] = False,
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
    if (one := target.one_run(filters)) is None:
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
        change_all(action, target, filters)
        return
    with one.run() as run:
        cancelled = int(one.call(run.cancel, force=force, children=children))
    one.print_result(cancelled, cancelled=cancelled)


def retry(
    target: RunSelection,
    filters: Filters,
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
) -> None:
    """Resume a failed or paused run with the current code.

    Completed steps do not run again unless --from-step rewinds past them. A pinned run keeps its
    own code if you pass --keep-version or if the current code is incompatible.

    With filters instead of KEY and ID, the command counts the matching failed and paused runs, asks
    for confirmation, and retries them, oldest first. It skips any child whose parent has already
    received its error.
    """
    if (one := target.one_run(filters)) is None:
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
        change_all(action, target, filters)
        return
    with one.run() as run:
        if one.call(may_move, run) and not keep_version:
            say(MAY_MOVE.format("The run"))
        version, message = one.call(retry_run, run, from_step, new_keys, keep_version)
    one.report(f"{message} Use `paxos-ray runs follow` to wait for it.", version=version)


def restart_step(
    target: RunTarget,
    step: Annotated[str, typer.Argument(metavar="STEP", help="The step's name or ID.")],
) -> None:
    """Start a new attempt of a hung step.

    A step running in a thread cannot be interrupted, so the old attempt may still finish its work.
    The new attempt starts immediately unless it is a Ray task or a detached step. In that case, it
    waits until the old attempt exits or is killed after the step's grace_s (default: 30 s).
    Deployments, run retries, and cleanup steps after a cancellation also wait that long for the old
    attempt.

    If several running steps have the same name, pass the ID that `runs show` prints.
    """
    with target.run() as run:
        folders.require_program(target.name, "restarting a step")
        if not run.restart_step(step, timeout_s=target.timeout):
            state = state_text(run.status(timeout_s=target.timeout))
            raise CommandError(f"no step {step!r} is running: the run is {state}", Exit.REFUSED)
    target.report(f"Restarted the step {step!r}.", step=step)


def delete(
    target: RunSelection,
    filters: Filters,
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
    if (one := target.one_run(filters)) is None:
        if force:
            raise typer.BadParameter("--force needs the KEY and the ID of one run.")
        possible = State.COMPLETED, State.FAILED, State.CANCELLED
        action = Action("delete", "deleted", possible, lambda bulk, runs, _: bulk.delete(runs))
        change_all(action, target, filters)
        return
    with one.run() as run:
        one.call(run.delete, force=force)
    one.report()


def _host_of(target: RunTarget) -> HostStatus | None:
    actors = find_actors(target.name, target.group, target.timeout)
    found = actors.inspect(target.key)
    return next((host for host in actors.status().hosts if found and host.id == found.host), None)


def move(
    target: GroupTarget,
    actor: OneKey = None,
    id: OneId = None,
    version: Annotated[
        int | None, number("--version", "Move all runs of this version instead.")
    ] = None,
    key_type: OfType = KeyType.TEXT,
    timeout: Annotated[float | None, time_limit("By default, waits for all runs.")] = None,
) -> None:
    """Move a run, or all runs of a version, to the current code.

    Each run first finishes its running steps. A run that is incompatible with the current code is
    left unchanged and listed with its key, ID, method and the reason.
    """
    if (id is None) == (version is None) or (id is None) != (actor is None):
        raise typer.BadParameter("pass either a KEY and an ID, or --version.")
    key = parse_key(actor or "", key_type) if version is None else ""
    with replace(target, timeout=TIMEOUT_S).actors() as actors:
        folders.require_program(target.name, "moving runs")
        result = actors.move_runs(version or actors.run(key, id or ""), timeout_s=timeout)
    if target.as_json:
        target.print_json(moved=result.moved, left=list(map(status_json, result.left)))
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
