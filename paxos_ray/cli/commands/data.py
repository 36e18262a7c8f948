"""`paxos-ray map`, `queue`, `counter`, `call` and `objects`: access to an island's data."""

from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from paxos_ray.cli import folders
from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.commands.values import (
    Arguments,
    Exact,
    IdempotencyKey,
    MethodName,
    parse_argument,
    parse_value,
    result_of,
    value_json,
    value_text,
)
from paxos_ray.cli.exact import LARGE_BITS, is_json
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    integer,
    json_lines,
    number,
    time_limit,
)
from paxos_ray.cli.output.advice import quoted_command
from paxos_ray.cli.output.render import (
    cell,
    print_row,
    print_table,
    print_value,
    table,
    to_json,
)
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import Change, Island

MapName = Annotated[str, typer.Argument(metavar="MAP", help="The name of the map.")]
QueueName = Annotated[str, typer.Argument(metavar="QUEUE", help="The name of the queue.")]
DeadId = Annotated[
    int | None, typer.Argument(metavar="[ID]", help="The item ID. Defaults to all dead items.")
]
Prefix = Annotated[str, typer.Argument(metavar="PREFIX", help="Only keys with this prefix.")]
Key = Annotated[str, typer.Argument(metavar="KEY", help="The key.")]
Value = Annotated[str, typer.Argument(metavar="VALUE", help="The value; a string without --exact.")]
# -- maps ------------------------------------------------------------------------------------

CounterName = Annotated[str, typer.Argument(metavar="COUNTER", help="The name of the counter.")]


def get(target: IslandTarget, map: MapName, key: Key) -> None:
    """Print the value of a key."""
    with target.attached() as island:
        entry = island.map(map).entry(key, timeout_s=target.timeout)
    if entry is None:
        raise CommandError(
            f"map {map!r} of island {target.name!r} has no key {key!r}", Exit.REFUSED
        )
    value, version, *_ = entry
    if target.as_json:
        target.print_json(map=map, key=key, version=version, **value_json(value))
    else:
        print_value(value_text(value))


def put(
    target: IslandTarget,
    map: MapName,
    key: Key,
    value: Value,
    ttl: Annotated[
        float | None,
        typer.Option("--ttl", min=0.001, metavar="SECONDS", help="Delete the key after this time."),
    ] = None,
    exact: Exact = False,
) -> None:
    """Set a key's value and print its new version."""
    parsed, ttl_ms = parse_value(value, exact), None if ttl is None else round(1000 * ttl)
    with target.attached() as island:
        version = island.map(map).put(key, parsed, ttl_ms, timeout_s=target.timeout)
    target.print_result(version, map=map, key=key, version=version)


def delete(
    target: IslandTarget,
    map: MapName,
    key: Key,
    prefix: Annotated[
        bool, typer.Option("--prefix", help="Delete all keys that start with KEY.")
    ] = False,
) -> None:
    """Delete a key and print the number of keys deleted."""
    with target.attached() as island:
        found = island.map(map)
        deleted = int(
            (found.delete_prefix if prefix else found.delete)(key, timeout_s=target.timeout)
        )
    target.print_result(deleted, map=map, deleted=deleted)


def ls(
    target: IslandTarget,
    map: MapName,
    prefix: Prefix = "",
    as_json: Annotated[bool, json_lines("per key")] = False,
) -> None:
    """List a map's keys and values, sorted by key."""
    with target.attached() as island:
        for key, value, version in island.map(map).scan(prefix, timeout_s=target.timeout):
            row = {"key": key, "version": version, **value_json(value)}
            print_row(*([to_json(row)] if as_json else [key, value_text(value)]))


def watch(
    target: IslandTarget,
    map: MapName,
    prefix: Prefix = "",
    count: Annotated[int | None, number("--count", "Exit after this many changes.")] = None,
    timeout: Annotated[
        float | None, time_limit("Give up if nothing changes for this long.")
    ] = None,
    as_json: Annotated[bool, json_lines("per change")] = False,
) -> None:
    """Print changes to a map as they happen.

    Runs until Ctrl-C. Each line shows the change's log position, the key and the event.
    """
    with until_pipe_closes(), target.attached() as island:
        if island.objects().get(map) == "actors":  # a group's events are meant for its hosts
            raise CommandError(f"{map!r} is a group of durable actors, not a map", Exit.REFUSED)
        with island.map(map).watch(prefix=prefix, timeout_s=timeout) as changes:
            for printed, change in enumerate(changes, 1):
                print_row(*_change_row(change, as_json))
                if printed == count:
                    return


def _change_row(change: Change, as_json: bool) -> list[object]:
    event, *rest = change.event
    values = rest[:1] if event == "put" else []
    if as_json:
        fields = {"position": str(change.position), "key": change.key, "event": event}
        return [to_json({**fields, **(value_json(values[0]) if values else {})})]
    return [change.position, change.key, event, *map(value_text, values)]


# -- queues ----------------------------------------------------------------------------------


def put_item(
    target: IslandTarget,
    queue: QueueName,
    value: Value,
    priority: Annotated[
        int,
        typer.Option(
            "--priority", metavar="NUMBER", help="Items with a lower number are taken first."
        ),
    ] = 0,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Add an item to a queue and print its ID.

    Waits if the queue is full.
    """
    parsed = parse_value(value, exact)
    with target.attached() as island:
        put = island.queue(queue).put.options(idempotency_key=idempotency_key)
        id = put(parsed, priority, timeout_s=target.timeout)
    target.print_result(id, queue=queue, id=id)


def take(target: IslandTarget, queue: QueueName) -> None:
    """Take an item from a queue and print it.

    Waits if the queue is empty. The item is removed after it has been printed.
    """
    with target.attached() as island:
        found = island.queue(queue)
        taken = found.take(timeout_s=target.timeout)
        if target.as_json:
            details = {"id": taken.id, "priority": taken.priority, "attempts": taken.attempts}
            target.print_json(queue=queue, **details, **value_json(taken.value))
        else:
            print_value(value_text(taken.value))
        found.acknowledge(taken.delivery, timeout_s=target.timeout)


def size(target: IslandTarget, queue: QueueName) -> None:
    """Print the number of items in a queue."""
    with target.attached() as island:
        items = island.queue(queue).size(timeout_s=target.timeout)
    target.print_result(items, queue=queue, size=items)


def dead(
    target: IslandTarget, queue: QueueName, as_json: Annotated[bool, json_lines("per item")] = False
) -> None:
    """List a queue's dead (permanently failed) items.

    Each line shows the ID, the number of attempts, the value and the reason, if any.
    """
    with target.attached() as island:
        found = island.queue(queue).dead(timeout_s=target.timeout)
    for id, value, priority, attempts, reason in found:
        row = {"id": id, "priority": priority, "attempts": attempts, **value_json(value)}
        if as_json:
            print_row(to_json({**row, "reason": reason if is_json(reason) else repr(reason)}))
            continue
        why = [] if reason is None else [value_text(reason)]
        print_row(id, attempts, value_text(value), *why)


def revive(target: IslandTarget, queue: QueueName, id: DeadId = None) -> None:
    """Requeue one or all dead items and print the count."""
    with target.attached() as island:
        items = island.queue(queue).revive(id, timeout_s=target.timeout)
    target.print_result(items, queue=queue, revived=items)


def drop(target: IslandTarget, queue: QueueName, id: DeadId = None) -> None:
    """Delete one or all dead items and print the count."""
    with target.attached() as island:
        items = island.queue(queue).drop(id, timeout_s=target.timeout)
    target.print_result(items, queue=queue, dropped=items)


# -- objects of any kind ---------------------------------------------------------------------


def call(
    target: IslandTarget,
    object: Annotated[str, typer.Argument(metavar="OBJECT", help="The name of the object.")],
    method: MethodName,
    arguments: Arguments = None,
    exact: Exact = False,
    idempotency_key: IdempotencyKey = None,
) -> None:
    """Call a method on an object and print the result.

    The object can be of any kind: a counter, a lock, or one of your own classes. With --exact,
    strings that start with a letter do not need quotes: `paxos-ray call shop stock add rope 2
    --exact`.
    """
    values = [parse_argument(argument, exact) for argument in arguments or ()]
    with target.attached() as island:
        bound = _method(island, object, method)
        response = bound.options(idempotency_key=idempotency_key).remote(*values)
        value = result_of(
            response, f"{object}.{method}", target.timeout, bool(values) and not exact
        )
    target.print_value(value, object=object, method=method)


def _method(island: Island, object: str, method: str) -> Any:
    """Look up a method on the named object and return it as a callable."""
    kind = island.objects().get(object)
    if kind is None:
        raise CommandError(f"island {island.name!r} has no object {object!r}", Exit.REFUSED)
    if kind == "actors":
        command = quoted_command("actors", "call", island.name, object, "KEY", method)
        raise CommandError(f"{object!r} is a group of durable actors: use {command}", Exit.REFUSED)
    make = getattr(type(island), kind, None)
    if make is None:
        folders.require_program(island.name, "a method of your own class")
    handle = island.get(object) if make is None else make(island, object)
    found = None if method.startswith("_") else getattr(handle, method, None)
    if not hasattr(found, "remote"):
        raise CommandError(f"a {kind} has no method {method!r}", Exit.REFUSED)
    return found


def objects(target: IslandTarget) -> None:
    """List an island's objects and their kinds."""
    with target.attached() as island:
        found = island.objects(target.timeout)
    if target.as_json:
        target.print_json(objects=found)
        return
    rows = table("object", "kind")
    for object, kind in sorted(found.items()):
        rows.add_row(cell(object), cell(kind))
    print_table(f"{target.name}: {len(found)} objects", rows)


# -- counters --------------------------------------------------------------------------------


def increment(
    target: IslandTarget,
    counter: CounterName,
    n: Annotated[
        int, typer.Argument(metavar="N", help="The amount; may be negative.", parser=integer())
    ] = 1,
) -> None:
    """Increment a counter exactly once and print its new value."""
    with target.attached() as island:
        result = island.counter(counter).increment(n, timeout_s=target.timeout)
    _print_counter(target, counter, result)


def read_counter(
    target: IslandTarget,
    counter: CounterName,
    eventual: Annotated[
        bool,
        typer.Option(
            "--eventual",
            help="Read from any citizen. Works without a majority, but the value may be stale.",
        ),
    ] = False,
) -> None:
    """Print the value of a counter, including all acknowledged increments."""
    consistency: Literal["eventual", "linearizable"] = "eventual" if eventual else "linearizable"
    with target.attached() as island:
        value = island.counter(counter).value.options(consistency=consistency)
        # The API treats an unknown counter as 0, but a CLI user may have mistyped the name.
        response: Any = value.remote()
        result = response.if_unknown(None).result(timeout_s=target.timeout)
    if result is None:
        message = f"island {target.name!r} has no counter {counter!r}: it was never incremented"
        raise CommandError(message, Exit.REFUSED)
    _print_counter(target, counter, result)


def _print_counter(target: IslandTarget, counter: str, value: int) -> None:
    shown = value if value.bit_length() <= LARGE_BITS else hex(value)
    target.print_result(value, counter=counter, value=shown)
