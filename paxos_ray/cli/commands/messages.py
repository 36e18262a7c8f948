"""`paxos-ray messages`: manages dead messages to durable actors and objects."""

from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import typer

from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands.actor_output import message_json, message_text
from paxos_ray.cli.commands.interventions import check_message_found, revive_messages
from paxos_ray.cli.commands.targets import IslandTarget, find_actors, key_json
from paxos_ray.cli.options import JsonLines
from paxos_ray.cli.output.render import print_row, say, to_json
from paxos_ray.cli.signals import until_pipe_closes
from paxos_ray.machines.values.reprs import last_exception

if TYPE_CHECKING:
    from paxos_ray import DeadMessage, Messages


OfGroup = Annotated[
    str | None,
    typer.Option(
        "--actors",
        metavar="GROUP",
        help="Select messages to this actor group instead of messages to objects.",
    ),
]
DeadId = Annotated[
    int | None, typer.Argument(metavar="[ID]", min=1, help="The message ID. Defaults to all.")
]


def _messages(target: IslandTarget, group: str | None) -> Messages:
    if group is None:
        return secret.attach(target.name).messages
    return find_actors(target.name, group, target.timeout)


def dead(target: IslandTarget, group: OfGroup = None, as_json: JsonLines = False) -> None:
    """List dead messages (messages whose final attempt failed).

    Each line shows the ID, the number of attempts, the call, the error and, if it was recorded, the
    time of death. --json also includes the traceback.
    """
    from paxos_ray.island.viewer import Viewer  # slow to import

    last = 0
    with until_pipe_closes(), cluster.running(target.address):
        found = _messages(target, group)
        while page := target.call(found.dead, after=last):
            times = Viewer(found).death_times(group, last, len(page))
            for message in page:
                print_row(*_dead_row(message, times.get(message.id), group, as_json))
            last = page[-1].id
    if not last and group is None and not as_json:
        say("There are no dead messages to objects. For messages to durable actors, pass --actors.")


def _dead_row(
    message: DeadMessage, died: datetime | None, group: str | None, as_json: bool
) -> list[object]:
    id, target, error = message.id, message.target, message.error
    time = died and died.isoformat(timespec="seconds")
    if as_json:
        receiver = {"object": target} if group is None else key_json(target)
        failure = {"error": error, "died": time}
        return [to_json({"id": id, **receiver, **message_json(message), **failure})]
    call = f"{target if group is None else f'{group}[{target!r}]'}.{message_text(message)}"
    return [id, message.attempts, call, last_exception(error), time or ""]


def revive(target: IslandTarget, id: DeadId = None, group: OfGroup = None) -> None:
    """Redeliver one or all dead messages and print the count."""
    with cluster.running(target.address):
        messages = _messages(target, group)
        count = target.call(revive_messages, target.name, group, messages, id)
    target.print_result(count, group=group, revived=count)
    check_message_found(id, count, group)


def drop(target: IslandTarget, id: DeadId = None, group: OfGroup = None) -> None:
    """Delete one or all dead messages and print the count."""
    with cluster.running(target.address):
        count = target.call(_messages(target, group).drop, id)
    target.print_result(count, group=group, dropped=count)
    check_message_found(id, count, group)
