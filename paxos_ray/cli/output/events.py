"""Prints the events of an island."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING

from paxos_ray.cli.output.render import print_prose

if TYPE_CHECKING:
    from paxos_ray import IslandEvent

STYLES = {
    "warning": "yellow",
    "error": "red",
    "healthy": "green",
    "degraded": "yellow",
    "down": "red",
}
"""The colours of severities and of health."""


def show_event(event: IslandEvent) -> None:
    """Print a line with the local time and the text."""
    when = datetime.fromtimestamp(event.time).astimezone().strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    print_prose(f"{when}  {event.text}", STYLES.get(event.severity, ""))
