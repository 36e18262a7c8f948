"""`paxos-ray events`: prints an island's event history."""

import contextlib
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer

import paxos_ray
from paxos_ray.cli.commands.targets import IslandTarget
from paxos_ray.cli.options import json_lines
from paxos_ray.cli.output.render import fields_json, print_row, say, show_event, to_json
from paxos_ray.cli.signals import until_pipe_closes

if TYPE_CHECKING:
    from paxos_ray import Island, IslandEvent

POLL_INTERVAL_S = 0.5


def events(
    target: IslandTarget,
    follow: Annotated[
        bool,
        typer.Option("--follow", "-f", help="Keep printing new events until Ctrl-C or shutdown."),
    ] = False,
    as_json: Annotated[bool, json_lines("per event")] = False,
) -> None:
    """Print an island's failures, elections, backups and alarms.

    The oldest event comes first. Times are local.
    """
    with until_pipe_closes(), target.attached() as island:
        timeout = target.timeout
        for event in _follow(island, timeout) if follow else island.events(timeout_s=timeout):
            if as_json:
                print_row(to_json(fields_json(event)))
            else:
                show_event(event)


def _follow(island: Island, timeout_s: float) -> Iterator[IslandEvent]:
    """Yield each event once, until the island shuts down.

    An event that arrives late can be older than events already yielded.
    """
    latest = island.events(timeout_s=timeout_s)
    seen: set[str] = set()
    while True:
        yield from (event for event in latest if event.id not in seen)
        seen.update(event.id for event in latest)
        time.sleep(POLL_INTERVAL_S)
        try:
            with contextlib.suppress(paxos_ray.TimedOut):  # later events will explain it
                latest = island.events(timeout_s=timeout_s)
        except paxos_ray.IslandShutDown:
            say(f"The island {island.name} has shut down.")
            return
