"""`paxos-ray actors limit`: changes, stops and resumes a limit."""

from dataclasses import replace
from functools import partial
from typing import Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import secret
from paxos_ray.cli.commands.targets import GroupTarget
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import number
from paxos_ray.cli.output.render import print_json, print_table
from paxos_ray.cli.output.status_table import actors_json, actors_table, limit_notes


def _flag(name: str, help: str) -> Any:
    return typer.Option(name, help=help)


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
    create: Annotated[bool, _flag("--create", "Create the limit if it does not exist.")] = False,
    lift: Annotated[bool, _flag("--lift", "Remove any bounds you do not specify.")] = False,
    each_tenant: Annotated[
        bool, _flag("--each-tenant", "Change the per-tenant bounds instead of the overall ones.")
    ] = False,
    stop: Annotated[bool, _flag("--stop", "Stop admitting new work under this limit.")] = False,
    resume: Annotated[bool, _flag("--resume", "Undo --stop.")] = False,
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
        status = target.call(actors.status)
    if target.as_json:
        print_json({"island": target.name, **actors_json(status)})
    else:
        print_table(f"{target.name}: durable actors", actors_table([status]), limit_notes(status))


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
