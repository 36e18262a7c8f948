"""The live page's actions. Each has a confirmation dialog, a command and an effect.

An action's fields are its target and its dialog's inputs. Inputs are strings, as in an HTML form:
an unchecked box is empty. `action_endpoints` prepares, performs and records the actions.
"""

import logging
import os
import re
import shlex
import threading
import uuid
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, override

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, gateways, secret
from paxos_ray.cli.commands import interventions
from paxos_ray.cli.commands.run_output import family_of
from paxos_ray.cli.commands.targets import KeyType, type_of, within
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import TIMEOUT_S
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.server import Endpoints, Post
from paxos_ray.cli.ui.sheets import parse_key
from paxos_ray.island.viewer import Viewer, record_page_action

if TYPE_CHECKING:
    from paxos_ray import Island, Run, RunStep

_MAX_FAMILY_READS = 20
_MAX_LISTED_STEPS = 500
_NEW_KEYS = {"": None, "--new-keys": True, "--same-keys": False}
_AWAITED_SIGNAL = re.compile(r"the signal '([^'\\]+)'")

_UNCERTAIN = "The action may still take effect."


@dataclass(frozen=True)
class Input:
    """A dialog input, shown only while the input named by `depends_on` has a value."""

    name: str
    label: str
    kind: Literal["text", "checkbox", "select"]
    hint: str = ""
    value: str = ""
    options: Sequence[tuple[str, str]] = ()
    depends_on: str = ""


@dataclass(frozen=True)
class Dialog:
    """A confirmation dialog. Its `title` also labels the confirm button."""

    title: str
    text: str
    inputs: list[Input] = field(default_factory=list)
    is_destructive: bool = False


class Outcome(NamedTuple):
    """The result of an action: a message for the user, and whether anything may have changed.

    If `is_partial`, the action did less than its description says, so its event adds the message.
    """

    message: str
    has_effect: bool = True
    is_partial: bool = False


@dataclass(frozen=True, kw_only=True)
class Action(ABC):
    """An action on the group `object`. Repeated requests from one dialog share a `request_id`."""

    island: str
    object: str = ""
    request_id: str = ""

    @property
    @abstractmethod
    def target(self) -> str:
        """The run or messages that the action affects, as shown in its dialog."""

    @abstractmethod
    def dialog(self, island: Island) -> Dialog:
        """Build the confirmation dialog. Changes nothing."""

    @abstractmethod
    def command(self) -> str:
        """Return the equivalent command."""

    @abstractmethod
    def describe(self, island: Island) -> str:
        """Describe the action for its event.

        Events outlive runs and erased actors, so the text contains no keys, run IDs or inputs.
        """

    @abstractmethod
    def perform(self, island: Island) -> Outcome:
        """Perform the action. Raises the same errors as its command."""

    def preview(self) -> str:
        """Validate the inputs and explain how they are interpreted, if that is not obvious."""
        return ""


@dataclass(frozen=True, kw_only=True)
class _RunAction(Action):
    key: str
    run: str

    @property
    @override
    def target(self) -> str:
        return f"Run {self.run!r} of {self.object}[{parse_key(self.key)!r}]"

    def _handle(self, island: Island) -> Run[Any]:
        return island.actors(self.object).run(parse_key(self.key), self.run)

    def _numbered(self, island: Island) -> str:
        status = self._handle(island).status(timeout_s=TIMEOUT_S)
        return f"run number {status.number} of {self.object}.{status.method}"

    def _command(self, verb: str, options: list[str], *arguments: str) -> str:
        key = parse_key(self.key)
        if type_of(key) is not KeyType.TEXT:
            options = [*options, "--key-type", type_of(key)]
        names = [self.island, self.object, str(key), self.run]
        return command_line(f"runs {verb}", [*names, *arguments], options)


@dataclass(frozen=True, kw_only=True)
class _Retry(_RunAction):
    from_step: str = ""
    keys: str = ""
    keep_version: str = ""

    @override
    def dialog(self, island: Island) -> Dialog:
        run = self._handle(island)
        history = run.history()
        inputs = []
        if history.status.state == "failed" and history.steps:
            inputs += _from_step_inputs(history.steps)
        if interventions.may_move(run):
            hint = interventions.MAY_MOVE.format("The run")
            inputs.append(Input("keep_version", "Keep the pinned code", "checkbox", hint))
        text = "The run resumes with the current code."
        if history.status.is_pinned:
            text = "The run is pinned. By default, it moves to the current code if compatible."
        return Dialog("Retry run", text, inputs)

    @override
    def preview(self) -> str:
        if self.keys not in _NEW_KEYS:
            raise ValueError("keys must be --new-keys, --same-keys or empty")
        if self.from_step:
            return "This step and everything after it will run again, including completed steps."
        return "Completed steps will not run again."

    @override
    def command(self) -> str:
        options = ["--from-step", self.from_step] if self.from_step else []
        if self.keys:
            options.append(self.keys)
        if self.keep_version:
            options.append("--keep-version")
        return self._command("retry", options)

    @override
    def describe(self, island: Island) -> str:
        return f"retry {self._numbered(island)}{' from a step' if self.from_step else ''}"

    @override
    def perform(self, island: Island) -> Outcome:
        _, message = interventions.retry_run(
            self._handle(island),
            self.from_step or None,
            _NEW_KEYS[self.keys],
            bool(self.keep_version),
        )
        return Outcome(message)


def _from_step_inputs(steps: Sequence[RunStep]) -> list[Input]:
    if len(steps) > _MAX_LISTED_STEPS:
        hint = "A step's name or ID. Leave it empty to resume where the run failed."
        from_step = Input("from_step", "Start from", "text", hint)
    else:
        options = [("", "Where it failed")]
        name_counts = Counter(step.name for step in steps)
        for number, step in enumerate(steps, 1):
            name = texts.plain(f"{step.name}: {step.label}" if step.label else step.name, 80)
            value = step.name if name_counts[step.name] == 1 else step.id
            options.append((texts.to_parameter(value), f"{number}. {name} ({step.state})"))
        from_step = Input("from_step", "Start from", "select", options=options)
    keys = Input(
        "keys",
        "Calls that failed steps already made",
        "select",
        "Repeat them only if the workflow undid them.",
        options=[
            ("", "Ask me if there are any"),
            ("--same-keys", "Keep them"),
            ("--new-keys", "Repeat them"),
        ],
        depends_on="from_step",
    )
    return [from_step, keys]


@dataclass(frozen=True, kw_only=True)
class _Cancel(_RunAction):
    force: str = ""
    children: str = ""

    @override
    def dialog(self, island: Island) -> Dialog:
        is_paused = self._handle(island).status(timeout_s=TIMEOUT_S).state == "paused"
        hint = "Skips cleanup. Required for a paused run."
        inputs = [
            Input("children", "Also cancel its child runs and their children", "checkbox"),
            Input("force", "Force", "checkbox", hint, value="on" if is_paused else ""),
        ]
        text = "A cancelled run cannot be resumed. The workflow may still take steps to clean up."
        if is_paused:
            text = (
                "A cancelled run cannot be resumed. This run is paused, so it cannot clean up "
                "unless you first deploy compatible code."
            )
        return Dialog("Cancel run", text, inputs, is_destructive=True)

    @override
    def command(self) -> str:
        flags = {"--force": self.force, "--children": self.children}
        return self._command("cancel", [flag for flag, is_set in flags.items() if is_set])

    @override
    def describe(self, island: Island) -> str:
        verb = "forcibly cancel" if self.force else "cancel"
        return f"{verb} {self._numbered(island)}{' and its children' if self.children else ''}"

    @override
    def perform(self, island: Island) -> Outcome:
        run = self._handle(island)
        repeated = Outcome("A cancellation is already pending.", has_effect=False)
        is_pending = self._is_pending(island)
        if is_pending and not (self.force or self.children):
            return repeated
        # The store does not report the options of a pending cancellation, but its event does.
        is_repeat = is_pending and _event_text(self, island) in (e.text for e in island.events())
        reaches_children = bool(self.children) and _may_have_open_descendants(island, run)
        if run.cancel(force=bool(self.force), children=bool(self.children)):
            return repeated if is_repeat else Outcome("Cancellation requested.")
        # Cancelling an ended run still reaches its children and stops its handler's retries.
        if reaches_children:
            remark = "The run had already ended, so only its open descendants are affected."
        elif run.status(timeout_s=TIMEOUT_S).state == "failed":
            remark = "The run had already failed, so this only keeps a handler from retrying it."
        else:
            return Outcome("The run had already ended, so nothing changed.", has_effect=False)
        return Outcome(remark, is_partial=True)

    def _is_pending(self, island: Island) -> bool:
        run = self._handle(island).status(timeout_s=TIMEOUT_S)
        if not run.has_ended and run.state != "paused":
            with suppress(paxos_ray.UnknownMethod):  # an earlier release cannot tell
                return Viewer(island).pending(self.object, run.key, run.id, 1)[0]
        return False


def _may_have_open_descendants(island: Island, run: Run[Any]) -> bool:
    """Return False only if a few reads show that every descendant is beyond cancelling."""
    if not run.status(timeout_s=TIMEOUT_S).has_ended:  # cancel it without reading its family
        return True
    runs = [run]
    for each in islice(runs, _MAX_FAMILY_READS):
        family = family_of(each, is_whole=False)
        states = {child.status.state for child in family.children}
        if family.total > len(family.children) or states - {"completed", "cancelled"}:
            return True
        runs += (island.actors(group).run(it.key, it.id) for group, it in family.children)
    return len(runs) > _MAX_FAMILY_READS


@dataclass(frozen=True, kw_only=True)
class _Signal(_RunAction):
    signal: str = ""
    value: str = ""
    exact: str = ""

    @override
    def dialog(self, island: Island) -> Dialog:
        status = self._handle(island).status(timeout_s=TIMEOUT_S)
        awaited = _AWAITED_SIGNAL.findall(status.waits_for or "")
        suggestion = awaited[0] if len(awaited) == 1 else ""
        examples = 'For example `true`, `5`, `[1, "a"]`, or `{"map": {"a": 1}}` for a dict.'
        inputs = [
            Input("signal", "Signal name", "text", value=suggestion),
            Input("value", "Value", "text"),
            Input("exact", "Parse the value as JSON", "checkbox", examples, value="on"),
        ]
        text = f"The run is {texts.plain(interventions.state_text(status))}."
        return Dialog("Send signal", text, inputs)

    @override
    def preview(self) -> str:
        if not self.signal:
            raise ValueError("enter the signal's name")
        value = self._parsed_value()
        kind = "" if value is None else f" ({type(value).__name__})"
        return f"The run will receive {texts.literal(value, 200)}{kind}."

    @override
    def command(self) -> str:
        if not self.value:
            return self._command("signal", [], self.signal)
        return self._command("signal", ["--exact"] if self.exact else [], self.signal, self.value)

    @override
    def describe(self, island: Island) -> str:
        return f"send a signal to {self._numbered(island)}"

    @override
    def perform(self, island: Island) -> Outcome:
        run = self._handle(island)
        value = self._parsed_value()
        key = self.request_id or None
        return Outcome(interventions.send_signal(run, self.signal, value, key, TIMEOUT_S))

    def _parsed_value(self) -> Any:
        return interventions.parse_signal_value(self.value or None, bool(self.exact))


@dataclass(frozen=True, kw_only=True)
class _Revive(Action):
    message: str = ""

    @property
    @override
    def target(self) -> str:
        messages = f"Dead message {self.message}" if self.message else "All dead messages"
        return f"{messages} to {self.object or 'objects'}"

    @override
    def dialog(self, island: Island) -> Dialog:
        if self.message:
            return Dialog("Retry message", "The message will be delivered again.")
        text = "Every dead message will be delivered again, including any not shown on this page."
        return Dialog("Retry all messages", text)

    @override
    def command(self) -> str:
        arguments = [self.island, self.message] if self.message else [self.island]
        options = ["--actors", self.object] if self.object else []
        return command_line("messages revive", arguments, options)

    @override
    def describe(self, island: Island) -> str:
        return f"retry {self.target[0].lower()}{self.target[1:]}"

    @override
    def perform(self, island: Island) -> Outcome:
        group = self.object or None
        id = int(self.message) if self.message else None
        messages = island.messages if group is None else island.actors(group)
        count = interventions.revive_messages(self.island, group, messages, id)
        interventions.check_message_found(id, count, group)
        return Outcome(f"Queued {texts.count(count, 'message')} for delivery.", count > 0)


_ACTIONS: dict[str, type[Action]] = {
    "retry": _Retry,
    "cancel": _Cancel,
    "signal": _Signal,
    "revive": _Revive,
}


def parse_action(action: str, **parameters: str) -> Action:
    """Build an action from request parameters. Raises `LookupError` or `TypeError`."""
    if action not in _ACTIONS:
        raise LookupError(f"there is no action {action!r}")
    fields = {name: texts.from_parameter(value) for name, value in parameters.items()}
    return _ACTIONS[action](**fields)


def command_of(action: Action) -> str | None:
    """Return the action's command, or None if a command line cannot carry its arguments."""
    try:
        return action.command()
    except ValueError:
        return None


def command_line(command: str, arguments: Sequence[str], options: Sequence[str]) -> str:
    """Return the command, including this process's address and secret file.

    Builds `paxos-ray` commands that can be pasted into a shell in any directory.

    Raises `ValueError` if an argument contains a character that no command line can carry.
    """
    words = ["paxos-ray"]
    if secret.path is not None:
        words += ["--secret-file", str(secret.path)]
    words += command.split()
    if folders.current is not None:
        options = [*options, "--address", str(folders.current.path)]
    elif gateways.current is not None:
        options = [*options, "--address", gateways.current]
    elif cluster.last_used is not None:
        options = [*options, "--address", paxos_ray.redact_url(cluster.last_used)]
    if any(argument.startswith("-") for argument in arguments):
        words += [*options, "--", *arguments]
    else:
        words += [*arguments, *options]
    return " ".join(map(_quote, words))


def _quote(word: str) -> str:
    if word.isprintable():
        return shlex.quote(word)
    # Keys and IDs can come from untrusted users, and terminals act on pasted control characters.
    if "\0" in word:
        raise ValueError("a command line cannot contain a null character")
    escaped = (
        chr(byte) if bytes([byte]).isalnum() else f"\\x{byte:02x}" for byte in os.fsencode(word)
    )
    return f"$'{''.join(escaped)}'"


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


def _event_text(action: Action, island: Island) -> str:
    return f"The live page was used to {action.describe(island)}."


def _perform(action: Action, island: Island) -> dict[str, Any]:
    """Perform and record an action, even if it finishes after the request times out."""
    text = _event_text(action, island)
    record = partial(record_page_action, island, action.object)
    try:
        with _logged_warnings() as warnings:
            outcome = action.perform(island)
    except paxos_ray.PaxosError as error:
        if _is_uncertain(error):
            record(f"{text} The island did not confirm it.", uuid.uuid4().hex)
        raise
    if outcome.is_partial:
        text += f" {outcome.message}"
    event_id = action.request_id if isinstance(action, _Signal) else ""  # others apply each time
    if outcome.has_effect and not record(text, event_id or uuid.uuid4().hex):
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
