"""`paxos-ray actors`: lists, calls, inspects and scales durable actors, and sets their limits."""

import math
import sys
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import folders, secret
from paxos_ray.cli.commands.actor_output import inspection_json, inspection_lines, show_activity
from paxos_ray.cli.commands.targets import (
    ActorKey,
    ActorTarget,
    GroupTarget,
    IslandTarget,
    KeyType,
    OfType,
    key_json,
    parse_key,
    type_of,
)
from paxos_ray.cli.commands.values import (
    Arguments,
    Exact,
    IdempotencyKey,
    MethodName,
    parse_argument,
    result_of,
    value_json,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    JsonLines,
    Timeout,
    integer,
    number,
)
from paxos_ray.cli.output.advice import if_unfinished, quoted_command
from paxos_ray.cli.output.render import (
    print_json,
    print_row,
    print_table,
    say,
    to_json,
)
from paxos_ray.cli.output.status_table import (
    activity_json,
    actors_json,
    actors_table,
    current_group,
    group_notes,
    limit_notes,
)
from paxos_ray.cli.signals import until_pipe_closes
from paxos_ray.cli.ui.texts import key_text

if TYPE_CHECKING:
    from paxos_ray import Actors

_PAGE_ITEMS = 200


def ls(target: IslandTarget) -> None:
    """List the groups of durable actors, with their hosts and messages."""
    with target.attached() as island:
        folders.announce_stop(target.name)
        stored, is_stopped = island.status(timeout_s=target.timeout).actors, target.is_stopped
    groups = [current_group(group, is_stopped) for group in stored]
    if target.as_json:
        target.print_json(actors=[actors_json(group) for group in groups])
    elif groups:
        notes = [note for group in groups for note in group_notes(group, is_stopped)]
        print_table(f"{target.name}: durable actors", actors_table(groups), notes)
    else:
        say(f"Island {target.name!r} has no durable actors.")


def keys(
    target: GroupTarget,
    prefix: Annotated[
        str | None, typer.Argument(metavar="PREFIX", help="Only string keys with this prefix.")
    ] = None,
    after: Annotated[
        str | None,
        typer.Option(
            "--after",
            metavar="KEY",
            help="Start after this key; a string unless --key-type is set.",
        ),
    ] = None,
    key_type: OfType = KeyType.TEXT,
    count: Annotated[int | None, number("--count", "Print at most this many keys.")] = None,
    as_json: JsonLines = False,
) -> None:
    """List the keys of existing actors.

    Integers come first, then strings, then UUIDs. Non-string keys are followed by their type.
    """

    def scan(actors: Actors[Any], last: ActorKey | None) -> Iterator[ActorKey]:
        while page := target.call(actors.keys, prefix or None, after=last):
            yield from page
            last = page[-1]

    start = None if after is None else parse_key(after, key_type)
    with until_pipe_closes(), target.actors() as actors:
        for key in islice(scan(actors, start), count and min(count, sys.maxsize)):
            row = [key] if isinstance(key, str) else [key, type_of(key)]
            print_row(*([to_json(key_json(key))] if as_json else row))


def inspect(target: ActorTarget) -> None:
    """Show an actor's attributes, running turn, run, timers and waiting messages.

    This does not create the actor, run any of its code, or require a host.
    """
    key = target.key
    with target.actors(key) as actors:
        found = target.call(actors.inspect, key)
        if found and target.is_stopped:
            found = replace(found, host=None)
    if found is None:
        raise CommandError(f"{target.group!r} has no actor with the key {key!r}", Exit.REFUSED)
    if target.as_json:
        target.print_json(**inspection_json(found))
    else:
        for line in inspection_lines(target.group, found):
            print_row(line)


def items(
    target: ActorTarget,
    collection: Annotated[
        str, typer.Argument(metavar="COLLECTION", help="An attribute, or a path like rooms.lobby.")
    ],
    after: Annotated[
        str | None, typer.Option("--after", metavar="KEY", help="Start after this index or key.")
    ] = None,
    after_type: Annotated[
        KeyType | None,
        typer.Option(
            "--after-type",
            metavar="TYPE",
            help="The type of --after. Defaults to the first key's type.",
        ),
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="List in reverse order.")] = False,
    count: Annotated[int | None, number("--count", "Print at most this many items.")] = None,
    as_json: JsonLines = False,
) -> None:
    """List the items of an actor's DurableList or DurableDict, each with its index or key."""
    key, left = target.key, count or sys.maxsize
    with until_pipe_closes(), target.actors(key) as actors:

        def read(last: ActorKey | None, most: int) -> dict[Any, Any]:
            page = partial(actors.inspect_items, after=last, limit=most, reverse=reverse)
            return target.call(page, key, collection)

        last = None
        if after is not None:
            last = parse_key(after, after_type or type_of(next(iter(read(None, 1)), "")))
        while left and (page := read(last, min(left, _PAGE_ITEMS))):
            left -= len(page)
            for last, value in page.items():
                fields = {**key_json(last), **value_json(value)}
                print_row(*([to_json(fields)] if as_json else [key_text(last), repr(value)]))


def activity(target: GroupTarget, timeout: Timeout = 10.0) -> None:
    """Show running turns, and the turn count, errors and time for each method.

    Also counts the runs in each state. Here and in `status`, signals and cancellations that have
    not reached their runs yet are counted as waiting messages but are not listed.
    """
    with target.actors() as actors:
        is_stopped = target.is_stopped
        status = current_group(actors.status(timeout_s=timeout), is_stopped)
        hosts = {} if is_stopped else actors.activity(timeout_s=timeout)
    silent = [host.id for host in status.hosts if host.pid and host.id not in hosts]
    if target.as_json:
        answers = {id: activity_json(host) for id, host in hosts.items()}
        target.print_json(hosts=answers, silent_hosts=silent, runs=status.runs)
    else:
        show_activity(status, hosts.values(), silent, is_stopped)


def call(
    target: ActorTarget,
    method: MethodName,
    arguments: Arguments = None,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Call an actor method and print the result.

    The first call creates the actor. --exact applies to the arguments, not the key.
    """
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    with target.method(method) as bound:
        folders.require_program(target.name, "calling an actor")
        response = bound.options(idempotency_key=idempotency_key).remote(*values)
        called = f"{target.group}[{target.key!r}].{method}"
        value = result_of(response, called, target.timeout, bool(values) and not exact)
    target.print_value(value, method=method)


def send(
    target: ActorTarget,
    method: MethodName,
    arguments: Arguments = None,
    delay: Annotated[
        float | None,
        typer.Option(
            "--delay", min=0.001, metavar="SECONDS", help="Deliver the message after this delay."
        ),
    ] = None,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Send a message to an actor.

    Exits as soon as the message is in the log, without waiting for the method to run. --exact
    applies to the arguments, not the key.
    """
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    if delay is not None and math.isinf(1000 * delay):
        raise typer.BadParameter(f"{delay} is too long.", param_hint="'--delay'")
    delay_ms = None if delay is None else round(1000 * delay)
    with target.method(method) as bound:
        bound = bound.options(idempotency_key=idempotency_key, delay_ms=delay_ms)
        bound.send.remote(*values).result(target.timeout)
    target.report(method=method)


def cancel(target: ActorTarget) -> None:
    """Cancel an actor's running method. Print 1 if there was one, otherwise 0.

    The turn's changes are discarded: a call fails, and a message becomes a dead message. To cancel
    a workflow, use `runs cancel`.
    """
    with target.actors(target.key) as actors:
        is_stopped = target.is_stopped
        cancelled = 0 if is_stopped else int(actors.cancel(target.key, timeout_s=target.timeout))
    target.print_result(cancelled, cancelled=cancelled)


def drop(
    target: ActorTarget,
    id: Annotated[str, typer.Argument(metavar="ID", help="The message ID shown by `inspect`.")],
) -> None:
    """Delete a message that is waiting for an actor."""
    with target.actors(target.key) as actors:
        folders.require_program(target.name, "dropping a waiting message")
        if not actors.drop_waiting(target.key, id, timeout_s=target.timeout):
            actor = f"{target.group}[{target.key!r}]"
            raise CommandError(f"no message {id!r} is waiting for {actor}", Exit.REFUSED)
    target.report(id=id)


def delete(
    target: ActorTarget,
    force: Annotated[
        bool, typer.Option("--force", help="Cancel the running turn and all waiting work.")
    ] = False,
) -> None:
    """Delete an actor and its timers. Print 1 if it existed, otherwise 0.

    Waits for the actor's turns to finish unless you pass --force. Deletion runs none of the actor's
    code. A later call or message creates a new actor. To also remove its runs, messages and stored
    results, use `actors erase`.
    """
    with target.actors(target.key) as actors:
        folders.require_program(target.name, "deleting an actor")
        deleted = int(target.call(lambda: target.key in actors))
        actors.delete(target.key, force=force, timeout_s=target.timeout)
    target.print_result(deleted, deleted=deleted)


def erase(target: ActorTarget, timeout: Timeout = 300.0) -> None:
    """Erase an actor and its runs, messages and stored results. Print 1 if any existed, otherwise
    0.

    Work in progress is cancelled. The actor's idempotency keys still prevent duplicates, but any
    new call creates a new actor. If the command is interrupted, run it again.
    """
    with target.actors(target.key) as actors:
        erased = int(actors.erase(target.key, timeout_s=timeout))
    target.print_result(erased, erased=erased)


def scale(
    target: GroupTarget,
    hosts: Annotated[
        int, typer.Argument(metavar="HOSTS", parser=integer(1), help="The number of hosts.")
    ],
    timeout: Timeout = 120.0,
) -> None:
    """Set the number of hosts and wait until they are serving.

    No calls are lost while scaling.
    """
    shows = quoted_command("actors", target.name, address=target.address)
    with target.actors() as actors:
        folders.require_program(target.name, "scaling")
        with if_unfinished(lambda: f"Scaling continues: {shows} shows its progress."):
            actors.scale(hosts, timeout_s=timeout)
        status = target.call(actors.status)
    _print_group(target, status)


def limit(
    target: GroupTarget,
    limit_name: Annotated[
        str, typer.Argument(metavar="LIMIT", help="The name of a step limit, or max_runs.")
    ],
    at_once: Annotated[
        int | None, number("--at-once", "The maximum number of concurrent attempts or runs.")
    ] = None,
    per_minute: Annotated[
        int | None, number("--per-minute", "The maximum number of starts per minute.")
    ] = None,
    rate: Annotated[int | None, number("--rate", "The maximum starts in any --period.")] = None,
    period: Annotated[
        float | None,
        typer.Option("--period", metavar="SECONDS", help="The time window for --rate."),
    ] = None,
    create: Annotated[
        bool, typer.Option("--create", help="Create the limit if it does not exist.")
    ] = False,
    lift: Annotated[
        bool, typer.Option("--lift", help="Remove any bounds you do not specify.")
    ] = False,
    each_tenant: Annotated[
        bool,
        typer.Option(
            "--each-tenant", help="Change the per-tenant bounds instead of the overall ones."
        ),
    ] = False,
    stop: Annotated[
        bool, typer.Option("--stop", help="Stop admitting new work under this limit.")
    ] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Undo --stop.")] = False,
) -> None:
    """Change, stop or resume a limit while runs continue.

    Bounds that you do not specify are unchanged unless you pass --lift.
    """
    try:
        given = paxos_ray.Limit(at_once=at_once, per_minute=per_minute, rate=rate, period_s=period)
    except paxos_ray.InvalidArgument:
        raise typer.BadParameter(
            "Pass either --per-minute, or --rate with a --period from 0.001 seconds to 366 days."
        ) from None
    changes_bounds = lift or given != paxos_ray.Limit()
    if (stop and resume) or ((stop or resume) and (changes_bounds or each_tenant or create)):
        raise typer.BadParameter("Pass --stop or --resume alone: each applies to the whole limit.")
    if not (changes_bounds or stop or resume):
        raise typer.BadParameter(
            "Pass --at-once, --per-minute, --rate, --lift, --stop or --resume."
        )
    with target.actors() as actors:
        limits = target.call(actors.status).limits
        if limit_name != "max_runs" and limit_name not in limits and not create:
            known = f"; available: {', '.join(map(repr, limits))}" if limits else ""
            advice = ". Pass --create to add it" if changes_bounds else ""
            raise CommandError(
                f"{target.group!r} has no limit {limit_name!r}{known}{advice}", Exit.REFUSED
            )
        if changes_bounds:
            new = _limit_of(limits.get(limit_name))
            if each_tenant:
                share = _changed(new.each_tenant or paxos_ray.Limit(), given, lift)
                new = replace(new, each_tenant=share)
            else:
                new = _changed(new, given, lift)
            option = (
                {"max_runs": new} if limit_name == "max_runs" else {"limits": {limit_name: new}}
            )
            target.call(partial(secret.attach(target.name).actors, target.group, **option))
        else:
            change = actors.stop_admission if stop else actors.resume_admission
            target.call(change, limit_name)
        is_stopped = target.is_stopped
        status = current_group(target.call(actors.status), is_stopped)
    _print_group(target, status, limit_notes(status, is_stopped))


def _print_group(
    target: GroupTarget, status: paxos_ray.ActorsStatus, notes: Iterable[str] = ()
) -> None:
    if target.as_json:
        print_json({"island": target.name, **actors_json(status)})
    else:
        print_table(f"{target.name}: durable actors", actors_table([status]), notes)


def _limit_of(status: paxos_ray.LimitStatus | None) -> paxos_ray.Limit:
    if status is None:
        return paxos_ray.Limit()
    return paxos_ray.Limit(
        at_once=status.at_once,
        per_minute=status.per_minute,
        rate=status.rate,
        period_s=status.period_s,
        each_tenant=status.each_tenant,
    )


def _changed(old: paxos_ray.Limit, given: paxos_ray.Limit, lift: bool) -> paxos_ray.Limit:
    if lift:
        return given
    new = replace(old, at_once=given.at_once or old.at_once)
    if given.per_minute or given.rate:
        new = replace(new, per_minute=given.per_minute, rate=given.rate, period_s=given.period_s)
    return new
