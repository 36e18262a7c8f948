"""Handles the window between deleting a citizen's files and killing its process."""

import time

_KILL_WAIT_S = 10.0


class Removal:
    """Suppresses file errors while a citizen is being removed.

    A removed citizen deletes its files while its threads may still be using them. The resulting
    errors are expected, and must neither alert an operator nor make Ray restart the citizen.
    """

    def __init__(self) -> None:
        self.has_begun = False

    def await_kill(self) -> None:
        """During a removal, wait to be killed. Call this before reporting a file error.

        The wait ends only if the kill never comes, for example because the coordinator died.
        """
        if self.has_begun:
            time.sleep(_KILL_WAIT_S)
