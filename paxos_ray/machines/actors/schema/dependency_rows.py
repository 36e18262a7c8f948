"""Rows and responses for run dependencies. See `rows` for the format."""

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
"""The reasons why a change skips a run.

The names are keys in `--json` output and the messages appear in replies, so both are part of
`Feature.DEPENDENT_RUNS`.
"""


class RunFacts(NamedTuple):
    """Extra state for a run that has failed, handles a failure or is being cancelled.

    Attributes:
        failed_number: 0 unless the run is failed. Later failures have higher numbers. Below
            `Feature.FAILURE_ORDER`, this is the run's number.
        is_delivered: Whether a step received its error and its parent has not retried it since.
        handler_message: The number of the message to its failure handler.
        handler_run: Alternatively, the ID of its failure handler's run.
        is_handler: Whether the store started it to handle another run's failure.
        allowed_code: If its last retry allowed the current code, the sum of all groups' versions at
            that time. Otherwise 0.
        cancellation: The number of its latest cancellation message. Since `Feature.JOINABLE_RUNS`,
            `CANCELLATION_RECEIVED` replaces that number until the run continues as new.
    """

    failed_number: int = 0
    is_delivered: bool = False
    handler_message: int = 0
    handler_run: str = ""
    is_handler: bool = False
    allowed_code: int = 0
    cancellation: int = 0


NO_FACTS: Final = RunFacts()

CANCELLATION_RECEIVED: Final = -1


class RunDependencies(NamedTuple):
    """The constraints on changing a run through a filter.

    Attributes:
        retry_obstacle: What prevents a retry, or empty.
        deletion_obstacle: What prevents deletion, or empty.
        may_go_on: Whether the run has not ended or is about to be retried.
        ancestors: The numbers of its ancestors in the same group.
        may_move: Whether a retry could move it, or a pinned descendant, to other code.
    """

    retry_obstacle: str = ""
    deletion_obstacle: str = ""
    may_go_on: bool = False
    ancestors: tuple[int, ...] = ()
    may_move: bool = False
