"""The endpoints that prepare, perform and record the live page's actions."""

import logging
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any

import typer

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.commands.actor_lookup import within
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import TIMEOUT_S
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.actions import Action, command_of, parse_action
from paxos_ray.cli.ui.server import Endpoints, Post
from paxos_ray.island.page_events import record_page_action

if TYPE_CHECKING:
    from paxos_ray import Island

_UNCERTAIN = "The action may still take effect."


def action_endpoints(find_island: Callable[[str], Island], allow_actions: bool) -> Endpoints:
    """Return the endpoints. Only `act` changes anything, and it exists only if `allow_actions`."""

    def dialog(**parameters: str) -> dict[str, Any]:
        action = parse_action(**parameters)
        content = within(TIMEOUT_S, partial(action.dialog, find_island(action.island)))
        return {**asdict(content), "target": texts.plain(action.target), "can_act": allow_actions}

    def act(**parameters: str) -> dict[str, Any]:
        action = parse_action(**parameters)
        _validate(action)
        try:
            return within(TIMEOUT_S, partial(_perform, action, find_island(action.island)))
        except (CommandError, paxos_ray.PaxosError) as error:
            if _is_uncertain(error):
                raise TimeoutError(f"{str(error).removesuffix('.')}. {_UNCERTAIN}") from error
            raise ValueError(str(error)) from error

    endpoints: Endpoints = {"dialog": dialog, "preview": Post(_preview)}
    return {**endpoints, "act": Post(act)} if allow_actions else endpoints


def _preview(**parameters: str) -> dict[str, Any]:
    """Preview an action. Uses POST to keep signal values out of URLs."""
    action = parse_action(**parameters)
    return {"note": _validate(action), "command": command_of(action)}


def _validate(action: Action) -> str:
    try:
        return action.preview()
    except typer.BadParameter as error:
        raise ValueError(error.message) from None


def _perform(action: Action, island: Island) -> dict[str, Any]:
    """Perform and record an action, even if it finishes after the request times out."""
    text = f"The live page was used to {action.describe(island)}."
    record = partial(record_page_action, island, action.object)
    try:
        with _logged_warnings() as warnings:
            outcome = action.perform(island)
    except paxos_ray.PaxosError as error:
        if _is_uncertain(error):
            record(f"{text} The island did not confirm it.", uuid.uuid4().hex)
        raise
    if outcome.has_effect and not record(text, action.request_id or uuid.uuid4().hex):
        warnings.append("The action succeeded, but its event could not be recorded.")
    if folders.lacks_program(action.island):
        warnings.append("No program is running the island. Work resumes when one starts.")
    return {"message": texts.plain(outcome.message), "warnings": list(map(texts.plain, warnings))}


def _is_uncertain(error: Exception) -> bool:
    if isinstance(error, CommandError):
        return error.code is Exit.TIMEOUT
    return isinstance(error, paxos_ray.TimedOut | paxos_ray.NoQuorum)


@contextmanager
def _logged_warnings() -> Iterator[list[str]]:
    """Collect this thread's warnings, which a command's user would see in the terminal."""
    warnings: list[str] = []
    thread = threading.get_ident()

    def collect(record: logging.LogRecord) -> bool:
        if threading.get_ident() == thread and record.levelno >= logging.WARNING:
            warnings.append(record.getMessage())
        return True

    log = logging.getLogger("paxos_ray")
    log.addFilter(collect)  # a handler would disable Python's default output to stderr
    try:
        yield warnings
    finally:
        log.removeFilter(collect)
