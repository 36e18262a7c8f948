"""Sheets for durable actors and for messages to objects."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING
from uuid import UUID

from paxos_ray.cli.commands.targets import type_of
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.objects import Request
from paxos_ray.cli.ui.runs import runs_table
from paxos_ray.cli.ui.sheets import (
    PAGE_ROWS,
    Cell,
    Offer,
    Sheet,
    Table,
    actor_link,
    code,
    error,
    first_rows,
    key_parameter,
    link,
    parse_key,
    run_link,
)
from paxos_ray.island.viewer import StoredMessage, Viewer, methods_in, turns_in

if TYPE_CHECKING:
    from paxos_ray import (
        ActorInspection,
        ActorsStatus,
        HostActivity,
        HostStatus,
        RunningTurn,
        WaitingMessage,
    )

_SKIPPED_COLUMNS = ["Method", "Name", "Time"]
_TURN_COLUMNS = ["Method", "Duration", "Waiting behind it", "Now at"]


def group_sheet(request: Request, dead_after: int, runs_before: int) -> Sheet:
    """Build a group's sheet.

    Dead messages start after the ID `dead_after`. If `runs_before` is nonzero, only runs with lower
    numbers are shown.
    """
    viewer, group = request.viewer, request.name
    status = viewer.status(group)
    if request.is_stopped:  # the store still lists the hosts of the last program
        status = replace(status, hosts=())
    activity = viewer.activity(status)
    facts = {
        "Class": texts.plain(status.class_name + (", from source" if status.source else "")),
        "Actors": f"{status.actors:,}",
        "Hosts": f"{status.running_hosts} of {status.wanted_hosts}",
        "Running turns": f"{sum(host.running for host in activity.values()):,}",
        "Waiting messages": f"{status.waiting:,}",
        "Dead messages": f"{status.dead:,}",
        "Timers": f"{status.timers:,}",
    }
    if status.runs:
        facts["Steps in progress"] = f"{sum(host.steps for host in activity.values()):,}"
    facts |= {subject.capitalize(): text for subject, text in texts.retention_texts(status)}
    waiting = [
        [actor_link(group, message.target), _call(message), str(message.attempts)]
        for message in (viewer.waiting(group, PAGE_ROWS + 1) if status.waiting else ())
    ]
    unlisted = "delayed messages or messages to runs" if status.runs else "delayed messages"
    no_waiting = f"Only {unlisted} are waiting." if status.waiting else "No waiting messages."
    return request.sheet(
        facts,
        *tables_of_runs(request, status, runs_before),
        _hosts(status, activity),
        _turns(group, activity.values()),
        _methods(activity.values()),
        _dead_messages(viewer, group, dead_after),
        first_rows("Waiting messages", ["Actor", "Call", "Failed attempts"], waiting, no_waiting),
        _keys(request),
    )


def tables_of_runs(request: Request, status: ActorsStatus, before: int) -> list[Table]:
    """Build a group's tables of runs (see `runs_table`), versions and limits, if any."""
    return [
        *([runs_table(request, status.runs, before)] if status.runs else []),
        *([_versions(status)] if status.versions else []),
        *([_limits(status)] if status.limits else []),
    ]


def actor_sheet(request: Request, parameter: str) -> Sheet:
    """Build an actor's sheet from its URL-encoded key."""
    found = request.viewer.inspect(request.name, parse_key(parameter))
    is_known = found.attributes is not None or found.timers or found.messages or found.running
    status = request.viewer.status(request.name)
    # Dead messages and runs link here, even if their actor does not exist.
    if not is_known and not (status.dead or status.runs):
        raise LookupError(f"there is no actor with the key {texts.literal(found.key, 200)}")
    facts = {
        "Class": texts.plain(found.class_name),
        "Host": found.host if found.host and not request.is_stopped else "none",
        "Stored state": texts.count(found.state_bytes, "byte"),
    }
    attributes: list[list[Cell]] = [
        [texts.plain(name) if type(name) is str else code(name), code(value)]
        for name, value in (found.attributes or {}).items()
    ]
    timers: list[list[Cell]] = [
        [
            {"code": texts.plain(timer.method)},
            texts.plain(timer.name or ""),
            "" if timer.due is None else f"{timer.due:%Y-%m-%d %H:%M:%S} UTC",
            texts.plain(f"{timer.cron} ({timer.zone})") if timer.cron else str(timer.every or ""),
        ]
        for timer in found.timers
    ]
    skipped: list[list[Cell]] = [
        [
            {"code": texts.plain(timer.method)},
            texts.plain(timer.name or ""),
            f"{time:%Y-%m-%d %H:%M} UTC",
        ]
        for timer in found.timers
        for time in reversed(timer.skipped)
    ]
    running = [_turn(found.running)] if found.running else []
    stateless = "No attributes." if found.attributes == {} else "Not created yet."
    tables = [
        *_dead_messages_of(request, found, status.dead),
        first_rows("State", ["Attribute", "Value"], attributes, stateless),
        *([_collections(request.name, found)] if found.collections else []),
        Table("Running turn", _TURN_COLUMNS, running, "Its host reports none."),
        _waiting_messages(found.messages),
        first_rows("Timers", ["Method", "Name", "Due", "Repeats"], timers, "No timers."),
        *([first_rows("Skipped times", _SKIPPED_COLUMNS, skipped, "")] if skipped else []),
    ]
    if found.run_id is not None:
        run = run_link(request.name, found.key, found.run_id)
        note = "Calls and messages wait until it ends. The state shown is from before it started."
        tables.insert(0, Table("Occupied by a run", ["Run"], [[run]], "", note))
    return Sheet(texts.key_label(found.key), "durable actor", facts, tables)


def collection_sheet(request: Request, parameter: str, name: str) -> Sheet:
    """Build the sheet for one of an actor's collections. Lists are shown in reverse."""
    viewer, group, key = request.viewer, request.name, parse_key(parameter)
    if (found := viewer.inspect(group, key).collections.get(name)) is None:
        raise LookupError(f"this actor has no collection {texts.literal(name, 200)}")
    is_list, after = found.kind == "list", parse_key(request.start) if request.start else None
    items = viewer.items(group, key, name, after, PAGE_ROWS + 1, reverse=is_list)
    shown = list(items)[:PAGE_ROWS]
    table = Table(
        "Items, in reverse order" if is_list else "Items",
        ["Index" if is_list else "Key", "Value"],
        [[code(each), code(items[each])] for each in shown],
        "There are no items.",
        cursor="from",
        next=texts.to_parameter(key_parameter(shown[-1])) if len(items) > PAGE_ROWS else None,
    )
    facts = {"Items": f"{found.length:,}", "Size": texts.count(found.size_bytes, "byte")}
    title = f"{texts.key_label(key)}: {texts.plain(name)}"
    return Sheet(title, f"durable {found.kind}", facts, [table])


def messages_sheet(viewer: Viewer, dead_after: int) -> Sheet:
    """Build the sheet for messages to objects."""
    backlog = viewer.read("", "messages.backlog")
    facts = {"Waiting": f"{backlog['waiting']:,}", "Dead": f"{backlog['dead']:,}"}
    return Sheet("Messages to objects", "", facts, [_dead_messages(viewer, None, dead_after)])


def _dead_messages_of(request: Request, actor: ActorInspection, total: int) -> list[Table]:
    """Link to an actor's dead messages, if it may have any. They are not indexed by actor."""
    dead = request.viewer.dead(request.name, 0, PAGE_ROWS) if total else []
    own = sum(message.target == actor.key for message in dead)
    if total > len(dead):
        text = f"This actor {'has' if own else 'may have'} some of the group's {total:,}"
    elif own:
        text = texts.count(own, "dead message")
    else:
        return []
    return [Table("Dead messages", [], [[link(text, object=request.name)]], "")]


def _collections(group: str, actor: ActorInspection) -> Table:
    rows: list[list[Cell]] = [
        [
            link(name, object=group, key=key_parameter(actor.key), collection=name),
            each.kind,
            f"{each.length:,}",
            f"{each.size_bytes:,}",
        ]
        for name, each in actor.collections.items()
    ]
    return first_rows("Collections", ["Name", "Kind", "Items", "Bytes"], rows, "")


def _turns(group: str, hosts: Collection[HostActivity]) -> Table:
    rows = [[actor_link(group, turn.key), *_turn(turn)] for turn in turns_in(hosts)]
    return first_rows("Running turns", ["Actor", *_TURN_COLUMNS], rows, "The hosts report none.")


def _turn(turn: RunningTurn) -> list[Cell]:
    method, line = texts.plain(turn.method), texts.plain(turn.line)
    return [{"code": method}, f"{turn.age_s:,.1f} s", f"{turn.waiting:,}", line]


def _methods(hosts: Collection[HostActivity]) -> Table:
    rows: list[list[Cell]] = [
        [
            {"code": texts.plain(name)},
            f"{turns:,}",
            f"{errors:,}",
            f"{1000 * time_s / turns:,.1f} ms",
        ]
        for name, (turns, errors, time_s) in methods_in(hosts).items()
    ]
    columns = ["Method", "Turns", "Errors", "Mean time"]
    return first_rows("Methods", columns, rows, "No turns have finished since the hosts started.")


def _waiting_messages(messages: Collection[WaitingMessage]) -> Table:
    rows: list[list[Cell]] = [
        [
            {"code": texts.call(each.method, each.args, each.kwargs)},
            str(each.attempts),
            error(each.error) if each.error else "",
            f"{each.next_attempt:%H:%M:%S} UTC" if each.next_attempt else "",
            each.id,
        ]
        for each in messages
    ]
    columns = ["Call", "Failed attempts", "Last error", "Next attempt", "ID"]
    return first_rows("Waiting messages", columns, rows, "No waiting messages.")


def _versions(status: ActorsStatus) -> Table:
    rows: list[list[Cell]] = [
        [
            f"{version} (current)" if version == status.version else str(version),
            f"{use['open']:,}",
            f"{use['failed']:,}",
        ]
        for version, use in reversed(status.versions.items())
    ]
    return first_rows("Code versions", ["Version", "Open runs", "Failed, pinned"], rows, "")


def _limits(status: ActorsStatus) -> Table:
    rows: list[list[Cell]] = [
        [texts.plain(name), *texts.limit_texts(limit), f"{limit.waiting:,}"]
        for name, limit in status.limits.items()
    ]
    has_periods = any(limit.rate for limit in status.limits.values())
    columns = [
        "Limit",
        "Running",
        f"In the last {'period' if has_periods else 'minute'}",
        "Waiting",
    ]
    remarks = ["; ".join(texts.limit_remarks(limit)) for limit in status.limits.values()]
    if any(remarks):
        columns.append("Notes")
        rows = [[*row, remark] for row, remark in zip(rows, remarks, strict=True)]
    return Table("Limits", columns, rows, "")


def _hosts(status: ActorsStatus, answering: Collection[str]) -> Table:
    def state(host: HostStatus) -> str:
        if host.id not in answering:
            return "starting" if host.pid is None else "not reporting"
        return "to be replaced" if host.outdated else "serving"

    rows: list[list[Cell]] = [
        [host.id, state(host), f"{host.slots}", (host.node_id or "")[:8], str(host.pid or "")]
        for host in status.hosts
    ]
    note = "" if status.error is None else f"A host cannot start: {texts.plain(status.error)}"
    columns = ["Host", "State", "Slots", "Node", "Process"]
    return Table("Hosts", columns, rows, "No hosts.", note)


def _keys(request: Request) -> Table:
    viewer, group, search = request.viewer, request.name, request.search
    start = parse_key(request.start) if request.start else None
    keys = viewer.keys(group, search, start, PAGE_ROWS + 1)
    following = texts.to_parameter(key_parameter(keys.pop())) if len(keys) > PAGE_ROWS else None
    for key_type in (UUID, int) if start is None else ():  # no prefix search for these types
        with suppress(ValueError):
            if viewer.exists(group, key_type(search)):
                keys.insert(0, key_type(search))
    return Table(
        "Actors",
        ["Key", "Key type"],
        [[actor_link(group, key), type_of(key).value] for key in keys],
        "No keys with this prefix." if search else "No actors yet.",
        search="Search by key prefix",
        cursor="from",
        next=following,
    )


def _dead_messages(viewer: Viewer, group: str | None, after: int) -> Table:
    dead = viewer.dead(group, after, PAGE_ROWS + 1)
    times = viewer.death_times(group, after, PAGE_ROWS) if dead else {}
    rows: list[list[Cell]] = []
    for message in dead[:PAGE_ROWS]:
        name = str(message.target)
        target = link(name, object=name) if group is None else actor_link(group, message.target)
        why = error(message.error)
        retry = {"offer": Offer("revive", "Retry", str(message.id))}
        died = f"{times[message.id]:%F %T} UTC" if message.id in times else ""
        attempts = str(message.attempts)
        rows.append([str(message.id), target, _call(message), attempts, died, why, retry])
    receiver = "Object" if group is None else "Actor"
    return Table(
        "Dead messages",
        ["ID", receiver, "Call", "Attempts", "Died", "Error", "Action"],
        rows,
        "No dead messages.",
        "Their last attempt failed. `paxos-ray messages drop` deletes them." if rows else "",
        offers=[Offer("revive", "Retry all")] if rows else [],
        cursor="dead",
        next=str(dead[PAGE_ROWS - 1].id) if len(dead) > PAGE_ROWS else None,
    )


def _call(message: StoredMessage) -> Cell:
    return {"code": texts.call(message.method, message.args, message.kwargs)}
