"""Progress reports for log files."""

import sys
import time

from paxos_ray.cli.output.render import say

MINUTE_S = 60.0


class ProgressLog:
    """Logs progress once a minute if stderr is not a terminal and so has no progress bar."""

    def __init__(self) -> None:
        self._due = time.monotonic() + MINUTE_S

    def print_if_due(self, line: str) -> None:
        """Print `line` if a minute has passed since the last one. Can be called often."""
        now = time.monotonic()
        if now >= self._due and not sys.stderr.isatty():
            self._due = now + MINUTE_S
            say(line)
