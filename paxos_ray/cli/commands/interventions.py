"""Operations and checks that the commands share with the live page's actions.

These functions print nothing. Callers limit how long they block with `within`.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import typer

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.commands.run_output import family_of
from paxos_ray.cli.commands.values import parse_argument
from paxos_ray.cli.exit_codes import CommandError, Exit

if TYPE_CHECKING:
    from paxos_ray import Messages, Run, RunStatus

MAY_MOVE = (
    "{} may move from pinned code to the current code, or may move its children. The current "
    "code then receives the results that the old code recorded. --keep-version prevents this."
)


def parse_signal_value(value: str | None, exact: bool) -> Any:
    """Parse a signal value that the user typed. Raises `BadParameter`."""
    if not exact and (value or "").lower() == "false":  # a rejection must not act as an approval
        raise typer.BadParameter(
            f"the run would receive the string {value!r}, which is true in Python. With --exact, "
            f"write false for the boolean, or '\"{value}\"' for the string."
        )
    return None if value is None else parse_argument(value, exact)


def send_signal(
    run: Run[Any], name: str, value: Any, idempotency_key: str | None, timeout_s: float
) -> str:
    """Send a signal and return a message for the user.

    Any name is accepted because a signal may arrive early, so the message says what the run was
    waiting for."""
    state = "deleted"
    with suppress(paxos_ray.UnknownRun):  # a retry with an idempotency key still succeeds
        state = state_text(run.status(timeout_s=timeout_s))
    run.signal(name, value, idempotency_key=idempotency_key)
    kept = " and will receive the signal when it resumes" if state == "paused" else ""
    return f"Sent the signal {name!r}. The run was {state}{kept}."


def may_move(run: Run[Any]) -> bool:
    """Return whether a retry may move the run or its children off their pinned code."""
    return family_of(run, is_whole=False).dependencies.may_move


def retry_run(
    run: Run[Any], from_step: str | None, new_keys: bool | None, keep_version: bool
) -> tuple[int | None, str]:
    """Retry a run. Returns the code version it will use, if known, and a user message."""
    version = run.retry(from_step=from_step, new_keys=new_keys, keep_version=keep_version)
    code = f", with version {version}" if version else ""
    return version, f"The run is being retried{code}."


def revive_messages(island: str, group: str | None, messages: Messages, id: int | None) -> int:
    """Redeliver one dead message, or all of them, and return the count. Raises `CommandError`."""
    if group is None:
        folders.require_program(island, "a message to an object")
    return messages.revive(id)


def check_message_found(id: int | None, count: int, group: str | None) -> None:
    """Raise `CommandError` if an operation on the dead message `id` affected no message."""
    if id is not None and not count:
        whose = "an object" if group is None else f"the actors {group!r}"
        hint = ". For messages to durable actors, pass --actors" if group is None else ""
        raise CommandError(f"no dead message to {whose} has the ID {id}{hint}", Exit.REFUSED)


def state_text(status: RunStatus) -> str:
    """Describe a run's state, including what it is waiting for."""
    return f"waiting for {status.waits_for}" if status.waits_for else status.state
