"""Run filter options and bulk operations on the matching runs."""

from collections.abc import Callable
from dataclasses import dataclass, fields
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.commands.targets import (
    ActorKey,
    GroupTarget,
    KeyType,
    OfType,
    RunTarget,
    key_json,
    parse_key,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import yes_flag
from paxos_ray.cli.output.render import can_ask, confirm, print_row, say
from paxos_ray.cli.ui import texts

if TYPE_CHECKING:
    from paxos_ray.island.bulk import Bulk, Listed, Tally
    from paxos_ray.island.viewer import RunFilter


class State(StrEnum):
    """The states that a run can be in."""

    QUEUED = "queued"
    RUNNING = "running"
    WAITING = "waiting"
    PAUSED = "paused"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


def _text_option(name: str, metavar: str, help: str) -> object:
    return typer.Option(name, metavar=metavar, help=help)


_Once = list[str] | None
"""A single-valued option, typed as a list so that a repeat is an error, not an override."""

OneKey = Annotated[str | None, typer.Argument(metavar="KEY", help="The actor key of a single run.")]
OneId = Annotated[str | None, typer.Argument(metavar="ID", help="The ID of that run.")]


class Filters(NamedTuple):
    """The run filter options, as the user typed them. See `registration.expanded`."""

    states: Annotated[
        list[State] | None,
        _text_option("--state", "STATE", f"One of {', '.join(State)}. Repeatable."),
    ] = None
    tenant: Annotated[_Once, _text_option("--tenant", "TENANT", "Only this tenant's runs.")] = None
    tags: Annotated[
        list[str] | None,
        _text_option("--tag", "NAME=VALUE", "Only runs with this tag. Repeatable."),
    ] = None
    key: Annotated[_Once, _text_option("--key", "KEY", "Only this actor's runs.")] = None
    method: Annotated[_Once, _text_option("--method", "METHOD", "Only runs of this method.")] = None
    since: Annotated[
        _Once,
        _text_option(
            "--since",
            "TIME",
            "Only runs created at or after this time, such as '2026-01-31 15:00' or `earliest`. "
            "Times are local unless they end with a zone such as +01:00 or UTC.",
        ),
    ] = None
    until: Annotated[
        _Once, _text_option("--until", "TIME", "Only runs created before this time.")
    ] = None
    run_id: Annotated[_Once, _text_option("--id", "ID", "Only runs with this ID.")] = None
    ended_since: Annotated[
        _Once,
        _text_option("--ended-since", "TIME", "Only runs that ended at or after this time."),
    ] = None
    ended_until: Annotated[
        _Once, _text_option("--ended-until", "TIME", "Only runs that ended before this time.")
    ] = None

    def checked(self, key_type: KeyType) -> RunFilter:
        """Validate the options and return a `RunFilter`. Raises `BadParameter`."""
        from paxos_ray.island.viewer import checked_filter, parse_tags  # slow to import

        since = _only("--since", self.since)
        try:
            return checked_filter(
                [state.value for state in self.states or State],
                tenant=_only("--tenant", self.tenant),
                tags=parse_tags(self.tags or ()),
                key=self.actor(key_type),
                method=_only("--method", self.method),
                since=None if since == "earliest" else since,
                until=_only("--until", self.until),
                id=_only("--id", self.run_id),
                ended_since=_only("--ended-since", self.ended_since),
                ended_until=_only("--ended-until", self.ended_until),
            )
        except paxos_ray.InvalidArgument as error:
            raise typer.BadParameter(f"{error}.") from None

    def actor(self, key_type: KeyType) -> ActorKey | None:
        """Parse the `key` option as the given type. Raises `BadParameter`."""
        key = _only("--key", self.key)
        return None if key is None else parse_key(key, key_type)


def _only(option: str, values: list[str] | None) -> str | None:
    if values and len(values) > 1:
        raise typer.BadParameter(f"pass {option} only once, and repeat the command for each value.")
    return values[0] if values else None


class Action(NamedTuple):
    """A bulk operation on runs.

    Attributes:
        verb: The operation's name in messages.
        participle: The past participle of the verb.
        states: The run states that the operation applies to by default.
        change: Performs the operation, given the runs and the function that found them.
        stops: Whether the operation stops runs. If so, it also applies to runs that are about to be
            retried.
        further_states: Additional states that apply only if the user specifies them.
        caution: Returns a warning to show before anything changes, or an empty string.
    """

    verb: str
    participle: str
    states: tuple[State, ...]
    change: Callable[[Bulk, list[Listed], Callable[[], list[Listed]]], None]
    stops: bool = False
    further_states: tuple[State, ...] = ()
    caution: Callable[[Bulk, list[Listed]], str] = lambda *_: ""


@dataclass(frozen=True, kw_only=True)
class RunSelection(GroupTarget):
    """One run of a group, or all that match a command's filters."""

    actor: OneKey = None
    id: OneId = None
    key_type: OfType = KeyType.TEXT
    yes: Annotated[bool, yes_flag("With filters: do not ask for confirmation.")] = False

    def one_run(self, filters: Filters) -> RunTarget | None:
        """Return the run, or None if filters were given instead. Raises `BadParameter`."""
        has_filters = any(option not in (None, []) for option in filters)
        if self.actor is not None and self.id is not None and not has_filters:
            return RunTarget(**{each.name: getattr(self, each.name) for each in fields(RunTarget)})
        if self.actor is None and has_filters:
            return None
        raise typer.BadParameter("pass either a KEY and an ID, or filters such as --state.")


def change_all(action: Action, target: RunSelection, filters: Filters) -> None:
    """Count the matching runs, ask for confirmation, and apply the action."""
    from paxos_ray.island.bulk import Bulk  # slow to import

    allowed = *action.states, *action.further_states
    if other := [state for state in filters.states or () if state not in allowed]:
        possible = ", ".join(allowed)
        option = "--force" if other[0] == State.PAUSED else "--children"
        hint = f" A {other[0]} run needs {option}." if action.stops else ""
        raise typer.BadParameter(
            f"a {other[0]} run cannot be {action.participle}: choose from {possible}.{hint}"
        )
    key_type = target.key_type
    wanted = filters._replace(states=filters.states or list(action.states)).checked(key_type)
    with target.actors(filters.actor(key_type)) as actors:
        bulk = Bulk(actors, target.timeout, partial(folders.lacks_program, target.name))
        is_any_open_run = action.stops and not filters.states
        find = partial(bulk.find_open if is_any_open_run else bulk.find, wanted)
        runs = find()
        say(f"{texts.count(len(runs), 'run')} {'matches' if len(runs) == 1 else 'match'}.")
        if is_any_open_run and State.PAUSED not in action.states:
            if paused := bulk.find(wanted._replace(states=(State.PAUSED.value,))):
                say(f"With --force, {texts.count(len(paused), 'paused run')} would match, too.")
        if runs and (caution := action.caution(bulk, runs)):
            say(caution)
        if runs and not target.yes:
            _confirm(action, target, len(runs))
        try:
            action.change(bulk, runs, find)
        except BaseException:
            say(f"Stopped after at least {bulk.tally.done:,} of them were {action.participle}.")
            raise
    _report(action, target, len(runs), bulk.tally)


def _confirm(action: Action, target: GroupTarget, count: int) -> None:
    if not can_ask():
        advice = f"to {action.verb} {'it' if count == 1 else 'them'} without a prompt, pass --yes"
        raise CommandError(f"nothing was changed: {advice}", Exit.REFUSED)
    runs = texts.count(count, "run")
    confirm(f"{action.verb.capitalize()} {runs} of {target.group} on the island {target.name}?")


def _report(action: Action, target: GroupTarget, matched: int, tally: Tally) -> None:
    import paxos_ray.machines.actors.schema.dependency_rows as obstacles  # slow to import

    by_name = "To retry it anyway, pass its KEY and ID"
    by_parent = f"A retried parent retries it if a step calls it or awaits its result. {by_name}"
    advice = {
        obstacles.ERROR_DELIVERED: by_parent,
        obstacles.FAILED_BEFORE_UPGRADE: by_parent,
        obstacles.WAS_CANCELLED: by_name,
        obstacles.GIVEN_UP: by_parent,
        obstacles.RETAINED: "Try again after its parent has completed or been deleted",
        obstacles.HANDLER_PENDING: "Try again later, or pass its KEY and ID",
        obstacles.CLEANING_UP: "To cancel it anyway, pass its KEY and ID, or --force",
        obstacles.PARENT_FIRST: "Check for an alarm about the parent's host, then try again",
    }
    if target.as_json:
        refused = [
            {**key_json(run.key), "id": run.id, "error": str(error)} for run, error in tally.refused
        ]
        counts = {"matched": matched, "done": tally.done, "changed": tally.changed}
        target.print_json(**counts, left=dict(tally.left), refused=refused)
    elif matched:
        for run, error in tally.refused:
            print_row(texts.key_text(run.key), run.id, error)
        say(f"{action.participle.capitalize()} {texts.count(tally.done, 'run')}.")
        if tally.changed:
            say(f"Skipped {texts.count(tally.changed, 'run')} that had changed since the search.")
        for obstacle, count in tally.left.items():
            each = ":" if count == 1 else ", each because"
            reason = f"{obstacles.OBSTACLES[obstacle]}. {advice[obstacle]}"
            say(f"Skipped {texts.count(count, 'run')}{each} {reason}.")
    if late := tally.left[obstacles.PARENT_FIRST]:
        raise CommandError(f"{texts.count(late, 'run')} could not be cancelled yet", Exit.TIMEOUT)
    if tally.refused:
        runs = texts.count(len(tally.refused), "run")
        raise CommandError(f"{runs} could not be {action.participle}", Exit.REFUSED)
