"""Prints island events."""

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
"""The color for each event severity and health state."""


def show_event(event: IslandEvent) -> None:
    """Print an event's local time and text on one line."""
    when = datetime.fromtimestamp(event.time).astimezone().strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]
    print_prose(f"{when}  {event.text}", STYLES.get(event.severity, ""))
