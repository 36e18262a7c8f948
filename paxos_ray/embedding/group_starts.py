"""Decides when an embedded island starts each group's hosts.

A group's stored code may predate an edit, or its class may have been deleted from the program. A
group therefore stays dormant until the program passes its class or something needs it. `Use` lists
the cases. A group that is needed still waits while its required environment variables are missing.
"""

import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from typing import Final

from paxos_ray.durable.code.program_hosts import describe_missing
from paxos_ray.embedding.unfit_processes import is_importing, is_reloader
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system import real_time
from paxos_ray.system.logs import log
from paxos_ray.wire.events import start_alarm_name

QUIET_S: Final = 5.0
"""After this long without passing a class, a program is assumed to have passed them all."""

MAX_IMPORT_S: Final = 60.0
"""The maximum wait while the program imports a module, which may be blocked on a run."""

_STORED_CODE: Final = (
    "the actors {0!r} are starting with their stored code, including any schedules, because this "
    "program has not passed their class. To run the current code, pass it to island.actors at "
    "startup"
)
_RETIRE_ADVICE: Final = (
    "If you removed or renamed the group, delete it with all its actors, runs and schedules by "
    "adding this line after embed: `if {0!r} in island.objects(): island.retire({0!r})`"
)
_CLIENT_WAITS: Final = (
    "a client is waiting for the actors {0!r}, but the worker has not passed their class. Pass it "
    "to island.actors in the worker, or call island.serve_forever() there to run the stored code"
)


class Use(Enum):
    """The kind of caller that needs a group whose class has not been passed."""

    PROGRAM = auto()
    """The program itself. The use is deliberate, so the stored code starts immediately."""

    INDIRECT = auto()
    """Another group or a command.

    Open runs resume as soon as their own class is passed, possibly a few lines before the class
    that they call. The stored code therefore starts only once the program seems to have passed all
    its classes, and with a warning.
    """

    CLIENT = auto()
    """A client in another process.

    Clients call during every restart, however slow the worker is to pass its classes, so they never
    start stored code.
    """


class GroupStarts:
    """Tracks which groups may have hosts. Thread-safe."""

    def __init__(self, clock: Callable[[], float] = real_time.monotonic) -> None:
        self.started: set[str] = set()
        self._clock = clock
        self._lock = threading.Lock()
        self._uses: dict[Use, set[str]] = {use: set() for use in Use}
        self._obstacles: dict[str, str] = {}  # why each needed group is waiting
        self._deploying = Counter[str]()
        self._written: dict[str, int] = {}  # the version that each deployment waits for
        self._postponed: dict[str, Callable[[], bool]] = {}
        self._failures: dict[str, str] = {}  # why each group's class was rejected
        self._passed_at = clock()
        self._wants_all = False

    def note_use(self, group: str, use: Use) -> bool:
        """Record a use of a group and return whether it is new."""
        uses = self._uses[use]
        is_new = group not in uses
        uses.add(group)
        return is_new

    def want_all(self) -> None:
        """Treat all groups as used, including future ones."""
        self._wants_all = True

    @contextmanager
    def deploying(self, group: str) -> Iterator[None]:
        """See `ProgramHosts.deploying`."""
        with self._lock:
            self._deploying[group] += 1
        failure: BaseException | None = None
        try:
            yield
        except BaseException as error:
            failure = error
            raise
        finally:
            with self._lock:
                self._deploying -= Counter([group])
                self._passed_at = self._clock()
                is_written = self._written.pop(group, None) is not None
                if is_written and not isinstance(failure, InvalidClass):
                    self.started.add(group)
                if failure is None or group in self.started:
                    self._failures.pop(group, None)
                else:
                    self._failures[group] = format_error(failure)
            del failure

    def note_written(self, group: str, version: int) -> None:
        """See `ProgramHosts.start_version`."""
        self._written[group] = version

    def postpone(self, group: str, is_ready: Callable[[], bool]) -> None:
        """Delay a group whose code depends on parts of the program that have not run yet.

        The group starts when `is_ready` returns true, or otherwise as if an actor had used it.
        """
        self._postponed[group] = is_ready
        self._uses[Use.INDIRECT].add(group)

    def allows(self, group: str, version: int) -> bool:
        """Return whether a group may have a host with this version."""
        with self._lock:
            return group in self.started or self._written.get(group) == version

    def is_dormant(self, group: str) -> bool:
        """Return whether the program has neither passed nor used a group, so it has no hosts."""
        with self._lock:
            return group not in self.started and group not in self._written

    def awaits_program(self, group: str) -> bool:
        """Return whether a group has not started, and the program is not in `serve_forever`."""
        return group not in self.started and not self._wants_all

    def may_pass_class(self, group: str) -> bool:
        """Return whether a group's class is being passed for the first time, or may be soon.

        The group does not have to exist.
        """
        with self._lock:
            if group in self.started:
                return False
            if group in self._deploying:
                return True
            if self._wants_all or group in self._postponed:
                return False
            # Setup, such as loading a model, may precede the first class.
            is_setting_up = not self.started and self._clock() - self._passed_at < MAX_IMPORT_S
            return is_setting_up or not self._is_quiet()

    def alarms(self, groups: Collection[str]) -> dict[str, str]:
        """Return alarms, by name, for the given groups that are needed but cannot start."""
        return {
            start_alarm_name(group): obstacle
            for group, obstacle in self._obstacles.copy().items()
            if group in groups and self.is_dormant(group)
        }

    def forget_unknown(self, groups: Collection[str]) -> None:
        """Drop clients' uses of all other groups, since a client can send any name."""
        uses = self._uses[Use.CLIENT]
        uses.difference_update(uses.copy().difference(groups))

    def start_if_used(self, group: str, missing_variables: Sequence[str] = ()) -> None:
        """Let a dormant group start if it is due, or else log once why its work is waiting."""
        with self._lock:
            if group in self.started or group in self._deploying:
                return
            if self._is_due(group):
                if missing_variables:
                    obstacle = describe_missing(group, missing_variables)
                    if group not in self._uses[Use.PROGRAM]:
                        obstacle += f". {_RETIRE_ADVICE.format(group)}"
                    warning = self._block(group, obstacle)
                else:
                    warning = self._start(group)
            elif group in self._uses[Use.CLIENT] and self._is_quiet():
                warning = self._block(group, _CLIENT_WAITS.format(group))
            else:
                return
        if warning is not None:
            log.warning("%s", warning)

    def _block(self, group: str, obstacle: str) -> str | None:
        """Record why a group is waiting. Returns a warning if the reason is new."""
        is_new = self._obstacles.get(group) != obstacle
        self._obstacles[group] = obstacle
        return obstacle if is_new else None

    def _start(self, group: str) -> str | None:
        """Start a group. Returns a warning unless the program chose the code that will run."""
        self.started.add(group)
        was_passed = self._postponed.pop(group, None) is not None
        failure = self._failures.pop(group, None)
        if failure is not None:
            reason = escaped(failure.partition("\n")[0])
            return (
                f"the actors {group!r} are starting with their earlier code, because they are "
                f"needed and the class that this program passed was not deployed: {reason}"
            )
        if was_passed or group in self._uses[Use.PROGRAM]:
            return None
        return f"{_STORED_CODE}. {_RETIRE_ADVICE}".format(group)

    def _is_due(self, group: str) -> bool:
        if self._wants_all or group in self._uses[Use.PROGRAM]:
            return True
        if group in self._postponed and self._postponed[group]():
            return True
        return group in self._uses[Use.INDIRECT] and self._is_quiet()

    def _is_quiet(self) -> bool:
        """Return whether the program seems to have passed all its classes."""
        quiet_s = self._clock() - self._passed_at
        if quiet_s < QUIET_S or is_reloader():
            return False
        return quiet_s >= MAX_IMPORT_S or not (self._deploying or is_importing())
