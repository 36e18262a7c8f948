"""Formats actor state, messages and running turns as text and JSON."""

from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Any

from paxos_ray.cli.commands.targets import key_json
from paxos_ray.cli.commands.values import value_json
from paxos_ray.cli.output.render import cell, fields_json, print_table, table
from paxos_ray.cli.output.status_table import runs_text, turn_json
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import ActorInspection, ActorsStatus, DeadMessage, HostActivity, WaitingMessage


def inspection_lines(group: str, found: ActorInspection) -> Iterator[str]:
    """Yield a heading, then an indented line per attribute, timer and message."""
    size = "not created yet" if found.attributes is None else f"{found.state_bytes:,} bytes"
    size += f" and {found.buffer_bytes:,} in arrays" if found.buffer_bytes else ""
    host = "without a host" if found.host is None else f"on host {found.host}"
    yield f"{group}[{found.key!r}]: {found.class_name}, {size}, {host}"
    if turn := found.running:
        place = f" at {turn.line}," if turn.line else ""
        yield f"  running: {turn.method} for {turn.age_s:,.1f} s,{place} {turn.waiting:,} waiting"
    if found.run_id is not None:
        yield f"  occupied by the run {found.run_id!r}: calls and messages wait until it ends"
    for attribute, value in (found.attributes or {}).items():
        yield f"  {attribute} = {value!r}"
    for timer in found.timers:
        name = "" if timer.name is None else f" {timer.name!r}"
        due = "" if timer.due is None else f" at {timer.due:%Y-%m-%d %H:%M:%S} UTC"
        every = "" if timer.every is None else f", every {timer.every}"
        cron = "" if timer.cron is None else f", cron {timer.cron!r} in {timer.zone}"
        catch_up = "" if timer.catch_up is None else f", catch_up={timer.catch_up}"
        yield f"  timer{name}: {timer.method}{due}{every}{cron}{catch_up}"
        if timer.skipped:
            times = ", ".join(f"{time:%Y-%m-%d %H:%M}" for time in timer.skipped)
            yield f"    recently skipped (UTC): {times}"
    for message in found.messages:
        failed = f", failed attempts: {message.attempts}" if message.attempts else ""
        yield f"  message: {message_text(message)}{failed}{message.id and f', id {message.id}'}"
        if message.error is not None:
            yield f"    last error: {last_exception(message.error)}"
        if message.next_attempt is not None:
            yield f"    next attempt: {message.next_attempt:%Y-%m-%d %H:%M:%S} UTC"


def inspection_json(found: ActorInspection) -> dict[str, Any]:
    """Convert an actor inspection to a JSON object."""
    attributes = found.attributes
    return {
        **key_json(found.key),
        "class_name": found.class_name,
        "attributes": attributes and {str(name): value_json(v) for name, v in attributes.items()},
        **fields_json(found, "state_bytes", "buffer_bytes"),
        "collections": {
            name: fields_json(each, "kind", "length", "size_bytes")
            for name, each in found.collections.items()
        },
        "host": found.host,
        "timers": [
            {
                **fields_json(timer, "name", "method", "due"),
                "every_s": timer.every and timer.every.total_seconds(),
                **fields_json(timer, "cron", "zone", "catch_up"),
                "skipped": [time.isoformat() for time in timer.skipped],
            }
            for timer in found.timers
        ],
        "messages": [
            {**message_json(message), **fields_json(message, "id", "error", "next_attempt")}
            for message in found.messages
        ],
        "running": found.running and turn_json(found.running),
        "run_id": found.run_id,
    }


def show_activity(
    group: ActorsStatus, hosts: Collection[HostActivity], silent: list[str], is_stopped: bool
) -> None:
    """Print the hosts' running turns and per-method statistics."""
    from paxos_ray.island.viewer import methods_in, turns_in  # not needed for `--help`

    turns = table("key", "method", "age", "waiting", "line", right=(2, 3))
    for key, method, age_s, line, waiting in turns_in(hosts):
        turns.add_row(*map(cell, (repr(key), method, f"{age_s:,.1f} s", f"{waiting:,}", line)))
    counts = {
        "Running turns that are not listed": sum(host.running - len(host.turns) for host in hosts),
        "Turns waiting for their host": sum(host.ready for host in hosts),
        "Cancelled turns whose threads are still running": sum(host.abandoned for host in hosts),
        "Actors with messages waiting for a retry": sum(host.failing for host in hosts),
        "Steps in progress": sum(host.steps for host in hosts),
    }
    notes = [f"{label}: {count:,}" for label, count in counts.items() if count]
    notes += [f"Runs: {runs_text(group, is_stopped)}"] if group.runs else []
    notes += [f"Work is stalled: {host.stall}" for host in hosts if host.stall]
    notes += [f"The host {id} is not responding." for id in silent]
    print_table(f"{group.name}: running turns", turns, notes)
    methods = table("method", "turns", "errors", "mean time", right=(1, 2, 3))
    for method, (ended, errors, time_s) in methods_in(hosts).items():
        mean = f"{1000 * time_s / ended:,.1f} ms"
        methods.add_row(*map(cell, (method, f"{ended:,}", f"{errors:,}", mean)))
    print_table(f"{group.name}: methods, since their hosts started", methods)


def message_text(message: DeadMessage | WaitingMessage) -> str:
    """Format a message as a Python call."""
    if message.args is None:
        return f"{message.method}(…)"
    named = (f"{name}={value!r}" for name, value in message.kwargs.items())
    return f"{message.method}({', '.join([*map(repr, message.args), *named])})"


def message_json(message: DeadMessage | WaitingMessage) -> dict[str, Any]:
    """Convert a message's call and attempt count to a JSON object."""
    return {
        "method": message.method,
        "args": None if message.args is None else list(map(value_json, message.args)),
        "kwargs": {name: value_json(value) for name, value in message.kwargs.items()},
        "attempts": message.attempts,
    }
