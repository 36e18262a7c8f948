"""The interface to hosts that run inside the deploying program, and their environment variables.

On Ray, each group has its own processes. On embedded and test islands, all groups read the same
`os.environ`, so one group's env file must not overwrite a variable of another group, or appear to
supply one that is missing. Values are secrets: they are compared in memory and never logged.
"""

import os
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from paxos_ray.system.fork_safety import module_lock
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.durable.code.program_code import ProgramCode
    from paxos_ray.durable.data.deployment_fields import Deployed


@dataclass(frozen=True, slots=True)
class _Assignment:
    """A group's env file set a variable. Without env files, it would be `program_value`."""

    owner: GroupVariables
    group: str
    value: str = field(repr=False)
    program_value: str | None = field(repr=False)


_assignments: dict[str, list[_Assignment]] = {}  # keyed by name, oldest first, for all islands
_islands: list[GroupVariables] = []
_lock = module_lock(globals(), "_lock", threading.RLock)


class GroupVariables:
    """The variables that the groups of one island expect during its `lifetime`. Thread-safe."""

    def __init__(self, lifetime: ExitStack) -> None:
        self._lifetime = lifetime
        # Keyed by group and name. None means that the group relies on the program's own value.
        self._expected: dict[str, dict[str, str | None]] = {}
        self.deploy_lock = threading.Lock()
        """Held from `assign` until the group exists, so that it is not mistaken for retired."""
        _islands.append(self)
        lifetime.callback(_islands.remove, self)

    def missing(self, group: str, required: Iterable[str]) -> list[str]:
        """Return the required names whose values come from neither the program nor the group."""
        expected = self._expected.get(group, {})
        return [name for name in required if expected.get(name) is None and not _is_exported(name)]

    def require(self, group: str, names: Iterable[str]) -> None:
        """Record that a group depends on exactly these variables."""
        expected = self._expected.get(group, {})
        self._expected[group] = {name: expected.get(name) for name in names}

    def require_by_default(self, group: str, names: Iterable[str]) -> None:
        """Record a stored group's variables, unless the program has deployed it."""
        self._expected.setdefault(group, dict.fromkeys(names))

    def assign(self, group: str, values: Mapping[str, str], groups: Collection[str]) -> None:
        """Set the variables from a group's env file until the island shuts down.

        `groups` lists the island's groups. Raises `InvalidArgument` if one of them, or a group of
        another island in this process, needs a different value.
        """
        with _lock:
            for retired in self._expected.copy().keys() - groups:
                del self._expected[retired]
            self._refuse_conflicts(group, values)
            self._expected[group] = {**self._expected.get(group, {}), **values}
            for name, value in values.items():
                assignment = _Assignment(self, group, value, _program_value(name))
                earlier = _assignments.get(name, [])
                if all(other.owner is not self for other in earlier):
                    self._lifetime.callback(self._restore, name)
                others = [other for other in earlier if (other.owner, other.group) != (self, group)]
                _assignments[name] = [*others, assignment]
                os.environ[name] = value

    def _refuse_conflicts(self, group: str, values: Mapping[str, str]) -> None:
        for island in _islands.copy():
            for other, expected in island._expected.copy().items():  # noqa: SLF001 - same class
                needed = {n: os.environ.get(n) if v is None else v for n, v in expected.items()}
                names = [name for name in values if needed.get(name) not in (None, values[name])]
                if names and (island, other) != (self, group):
                    place = "" if island is self else " of another island"
                    raise InvalidArgument(
                        f"the env file of the actors {group!r} would change {', '.join(names)} "
                        f"for the actors {other!r}{place}, which share this process. Nothing was "
                        "deployed. Use a different variable name for each group, or if the value "
                        "has changed for both, restart the program"
                    )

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


class SharedEnvironment:
    """A base class for `Hosts` that run as threads of this process."""

    variables: GroupVariables


def overridden(names: Iterable[str]) -> list[str]:
    """Return the `missing` variables that another group's env file has set."""
    return [name for name in names if _current_assignment(name) is not None]


def describe_missing(group: str, names: Collection[str]) -> str:
    """Return the alarm and error message for a group whose required variables are not set."""
    if taken := overridden(names):
        return (
            f"the actors {group!r} cannot start, because another group's env file sets "
            f"{', '.join(taken)} in this process. Pass the class with an env_file that has the "
            "same values, or use a different variable name for each group. If they are no longer "
            "needed, pass adopt_environment=True with the current env_file, or with env_file=[]"
        )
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


def _is_exported(name: str) -> bool:
    """Return whether a variable has a value from the program, which no env file has changed."""
    with _lock:
        return name in os.environ and os.environ[name] == _program_value(name)


def _program_value(name: str) -> str | None:
    with _lock:
        assignment = _current_assignment(name)
        return os.environ.get(name) if assignment is None else assignment.program_value


class ProgramHosts(SharedEnvironment, ABC):
    """An embedded island's `Hosts`. The methods can be called from any thread."""

    @abstractmethod
    def deploying(self, group: str) -> AbstractContextManager[None]:
        """Return a context manager for the time in which the program deploys a group.

        If the group has no hosts yet, none are started for its earlier code.
        """

    @abstractmethod
    def offer_code(self, group: str, code: ProgramCode) -> None:
        """Register code that is about to be stored, so that its hosts run the live class."""

    @abstractmethod
    def start_version(self, group: str, version: int) -> bool:
        """Record that the offered code was stored as `version`.

        Returns whether its hosts start now. They start later if the program has yet to define
        variables that open runs may need.
        """

    @abstractmethod
    def repeat_check(self, key: Hashable, check: Callable[[], None]) -> None:
        """Call `check` periodically and at shutdown. It replaces any check with the same key."""

    @abstractmethod
    def passed_code(self, group: str) -> ProgramCode | None:
        """Return the code that the program last deployed for a group."""

    @abstractmethod
    def code_for(self, group: str, deployment: Deployed) -> ProgramCode | None:
        """Return a deployment's live class, or None if its code exists only in the store."""

    @abstractmethod
    def hosts_with_other_class(self, group: str, version: int) -> list[str]:
        """Return this version's hosts that run a different copy of the passed class.

        This happens when a notebook cell is rerun, for example.
        """
