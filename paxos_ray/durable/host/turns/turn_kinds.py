"""The kinds of turns, and how a turn's kind changes while it waits.

A turn arrives as a `CALL`, `MESSAGE` or `RUN_MESSAGE`. The first two become starts when the host
finds that they start a run. The last becomes an `ACTIVATION` when its run consumes it. `Turn`
methods perform these transitions.
"""

from typing import Final


class TurnKind:
    """The purpose of a turn."""

    CALL: Final = "call"
    """Runs a method for a caller, which gets the reply through the turn's `stream`."""

    MESSAGE: Final = "message"
    """Runs a method for a message or a timer in the store. If it fails, it is tried again."""

    RUN_MESSAGE: Final = "run message"
    """A signal, timer, cancellation or resumption for a run.

    Waits in `Actor.run_mail` and then in `ActiveRun.mail`, not in the actor's queue.
    """

    START_BY_CALL: Final = "start by call"
    """A `CALL` to a workflow, once its `journal` holds the store's record of the run.

    Creates the actor and the run, but does not call the method.
    """

    START_BY_MESSAGE: Final = "start by message"
    """A `MESSAGE` for a workflow, at the stage that `START_BY_CALL` describes."""

    ACTIVATION: Final = "activation"
    """A `RUN_MESSAGE` being delivered to its `run`, along with the outcomes of the run's steps.

    If the run is not in memory, the turn replays its `journal` first.
    """

    COPY: Final = "copy"
    """A host-generated turn that copies the `self` of its `run` for live queries.

    Commits nothing. If the run is not in memory, the turn replays its `journal` first.
    """


CALLS: Final = TurnKind.CALL, TurnKind.START_BY_CALL
"""The kinds of turns that have a caller."""

STARTS: Final = TurnKind.START_BY_CALL, TurnKind.START_BY_MESSAGE
"""The kinds of turns that start a run."""
