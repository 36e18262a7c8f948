"""The time between the deletion of a citizen's files and the end of its process."""

from __future__ import annotations

import time

_KILL_WAIT_S = 10.0


class Removal:
    """A removed citizen deletes its files while its threads may still use them. Their errors are
    then no faults: they must neither alarm an operator, nor have Ray restart the citizen."""

    def __init__(self) -> None:
        self.has_begun = False

    def await_kill(self) -> None:
        """Call this before reporting an error of a file. During a removal, it returns only if the
        kill does not come, as when the coordinator has died."""
        if self.has_begun:
            time.sleep(_KILL_WAIT_S)
