"""Tracks which group each environment variable is meant for, when hosts share a process.

On Ray, each group has its own processes. On embedded and test islands, all groups read the same
`os.environ`, so one group's env file can overwrite a variable of another group, or appear to supply
one that is missing. Values are secrets: they are compared in memory and never logged.
"""

import logging
import os
import threading
from collections.abc import Collection, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field

from paxos_ray.fork_safety import module_lock
from paxos_ray.wire.events import VARIABLE_CONFLICT

log = logging.getLogger("paxos_ray")


@dataclass(frozen=True, slots=True)
class _Assignment:
    """A group's env file set a variable. Without env files, it would be `program_value`."""

    owner: GroupVariables
    group: str
    value: str = field(repr=False)
    program_value: str | None = field(repr=False)


_assignments: dict[str, list[_Assignment]] = {}  # keyed by name, oldest first, for all islands
_lock = module_lock(globals(), "_lock", threading.RLock)


class GroupVariables:
    """The variables that the groups of one island expect during its `lifetime`. Thread-safe."""

    def __init__(self, lifetime: ExitStack) -> None:
        self._lifetime = lifetime
        # Keyed by group and name. None means that the group relies on the program's own value.
        self._expected: dict[str, dict[str, str | None]] = {}
        self._logged: dict[str, object] = {}

    def missing(self, group: str, required: Iterable[str]) -> list[str]:
        """Return the required names that neither the program nor the group's env file set."""
        expected = self._expected.get(group, {})
        return [
            name for name in required if expected.get(name) is None and _program_value(name) is None
        ]

    def require(self, group: str, names: Iterable[str]) -> None:
        """Record that a group depends on exactly these variables."""
        expected = self._expected.get(group, {})
        self._expected[group] = {name: expected.get(name) for name in names}

    def require_by_default(self, group: str, names: Iterable[str]) -> None:
        """Record a stored group's variables, unless the program has deployed it."""
        self._expected.setdefault(group, dict.fromkeys(names))

    def assign(self, group: str, values: Mapping[str, str]) -> None:
        """Set the variables from a group's env file until the island shuts down."""
        self._expected[group] = {**self._expected.get(group, {}), **values}
        with _lock:
            for name, value in values.items():
                assignment = _Assignment(self, group, value, _program_value(name))
                earlier = _assignments.get(name, [])
                if all(other.owner is not self for other in earlier):
                    self._lifetime.callback(self._restore, name)
                others = [other for other in earlier if (other.owner, other.group) != (self, group)]
                _assignments[name] = [*others, assignment]
                os.environ[name] = value

    def report_conflicts(self, groups: Collection[str]) -> dict[str, str]:
        """Return alarms, by name, for the groups that see another group's values.

        Logs each alarm the first time.
        """
        alarms = {}
        for group in groups:
            for other, names in self._overwritten(group).items():
                alarms[f"{VARIABLE_CONFLICT} {group!r} and {other}"] = (
                    f"the actors {group!r} and {other} need different values for "
                    f"{', '.join(names)}. They share a process, so both now get the values from "
                    f"the env file of {other}. Use a different variable name for each group, or "
                    "run the groups in separate processes or on Ray"
                )
        token = object()
        for message in alarms.values():
            first = self._logged.setdefault(message, token)  # atomic, so only one thread logs
            if first is token:
                log.warning("%s", message)
        return alarms

    def _restore(self, name: str) -> None:
        """Hand a variable back to another island or the program, unless the program changed it."""
        with _lock:
            current = _current_assignment(name)
            remaining = [other for other in _assignments[name] if other.owner is not self]
            _assignments[name] = remaining
            if current is None:
                return
            value = remaining[-1].value if remaining else current.program_value
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value

    def _overwritten(self, group: str) -> dict[str, list[str]]:
        """Return a group's overwritten variables, keyed by a description of the other group."""
        overwritten: dict[str, list[str]] = {}
        for name, value in self._expected.get(group, {}).items():
            current = _current_assignment(name)
            if current is None or (current.owner, current.group) == (self, group):
                continue
            if current.value != (current.program_value if value is None else value):
                place = "" if current.owner is self else " on another island"
                overwritten.setdefault(f"{current.group!r}{place}", []).append(name)
        return overwritten


class SharedEnvironment:
    """A base class for `Hosts` that run as threads of this process."""

    variables: GroupVariables


def describe_missing(group: str, names: Iterable[str]) -> str:
    """Return the alarm and error message for a group whose required variables are not set."""
    return (
        f"the actors {group!r} cannot start without the variables {', '.join(names)}, so their "
        "work waits. These came from an env file, and the island does not store values. Pass the "
        "class with that env_file again, or set them in this process. If they are no longer "
        "needed, pass adopt_environment=True with the current env_file, or with env_file=[]"
    )


def _current_assignment(name: str) -> _Assignment | None:
    with _lock:
        assignments = _assignments.get(name)
        if assignments and assignments[-1].value == os.environ.get(name):
            return assignments[-1]
        return None


def _program_value(name: str) -> str | None:
    with _lock:
        assignment = _current_assignment(name)
        return os.environ.get(name) if assignment is None else assignment.program_value
