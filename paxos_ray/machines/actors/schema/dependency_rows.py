"""The rows and answers about what depends on a run. See `rows` for their form."""

from __future__ import annotations

from typing import Final, NamedTuple

ERROR_DELIVERED: Final = "error_delivered"
FAILED_BEFORE_UPGRADE: Final = "failed_before_upgrade"
WAS_CANCELLED: Final = "cancelled"
GIVEN_UP: Final = "given_up"
RETAINED: Final = "retained"
HANDLER_PENDING: Final = "handler_pending"
CLEANING_UP: Final = "cleaning_up"
PARENT_FIRST: Final = "parent_first"

OBSTACLES: Final = {
    ERROR_DELIVERED: "its parent has got its error, and may have done other work instead",
    FAILED_BEFORE_UPGRADE: "it failed before release 0.14, so its parent may have got its error",
    WAS_CANCELLED: "it was cancelled after its failure",
    GIVEN_UP: "its work was given up: an ancestor was cancelled, has failed, or has run an undo",
    RETAINED: "another run can still ask for it",
    HANDLER_PENDING: "its handler has not finished",
    CLEANING_UP: "it cleans up for its parent",
    PARENT_FIRST: "its parent has not got its own cancellation yet",
}
"""The reasons why a change leaves a run alone. Their names are keys in the output of `--json`,
and their texts are in replies, so both are part of `Feature.DEPENDENT_RUNS`."""


class RunFacts(NamedTuple):
    """What the store records about a run that has failed, handles a failure or is being cancelled.

    - `failed_number`: 0 unless the run is failed. A later failure has a higher number. Before
      `Feature.FAILURE_ORDER`, it was the run's number.
    - `is_delivered`: a step has got its error, and its parent has not retried it since.
    - `handler_message`, `handler_run`: the number of the message for the handler of its failure, or
      the id of that handler's run.
    - `is_handler`: the store has started it for the failure of another run.
    - `allowed_code`: if its last retry has allowed the current code, the sum of the versions that
      all groups had then; and else 0.
    - `cancellation`: the number of the message with its last cancellation.
    """

    failed_number: int = 0
    is_delivered: bool = False
    handler_message: int = 0
    handler_run: str = ""
    is_handler: bool = False
    allowed_code: int = 0
    cancellation: int = 0


NO_FACTS: Final = RunFacts()


class RunDependencies(NamedTuple):
    """The obstacles to a retry and a deletion of a run by a filter, each empty if there is none.
    The run `may_go_on` if it has not ended, or is about to be retried. `ancestors` has the numbers
    of those in its own group. A retry `may_move` it, or a pinned descendant, to other code."""

    retry_obstacle: str = ""
    deletion_obstacle: str = ""
    may_go_on: bool = False
    ancestors: tuple[int, ...] = ()
    may_move: bool = False
