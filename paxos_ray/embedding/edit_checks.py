"""Runs `spot_check` in the background for groups whose code has changed.

The check depends on what is stored, not on which process deployed the edit. That process may have
been a reloader's parent or a short script, so every start checks again while runs from earlier code
are waiting.
"""

import threading
import time
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from paxos_ray.client.client import Client
from paxos_ray.machines.errors import UnknownObject, format_error
from paxos_ray.machines.values.reprs import escaped
from paxos_ray.system.logs import log

if TYPE_CHECKING:
    from paxos_ray.durable.code.program_code import ProgramCode
    from paxos_ray.durable.data.deployment_fields import Deployed

_MIN_INTERVAL_S: Final = 1.0
_MAX_CPU_SHARE: Final = 0.002
_STOP_TIMEOUT_S: Final = 2.0


START_DELAY_S = 1.0
"""A delay that keeps the check from slowing startup and the first results."""

_BREAKPOINT_NAMES: Final = frozenset({"breakpoint", "set_trace"})


class RepeatedChecks:
    """Repeats advisory checks in the background, within a small CPU budget.

    Runs checks in one thread, which starts when the first is added.
    """

    def __init__(self) -> None:
        self._checks: dict[Hashable, Callable[[], None]] = {}
        self._closed = threading.Event()
        self._started = threading.Lock()
        self._checking = threading.Lock()

    def add(self, key: Hashable, check: Callable[[], None]) -> None:
        """Add a check, replacing any with the same key."""
        self._checks[key] = check
        if self._started.acquire(blocking=False):
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(target=self._run, name="paxos_ray checks", daemon=True).start()

    def close(self) -> None:
        """Stop after a final round, so that short programs are checked, too."""
        self._closed.set()
        self._check_all()

    def _run(self) -> None:
        cpu_s = 0.0
        while not self._closed.wait(max(_MIN_INTERVAL_S, cpu_s / _MAX_CPU_SHARE)):
            began = time.thread_time()
            self._check_all()
            cpu_s = time.thread_time() - began

    def _check_all(self) -> None:
        if not self._checking.acquire(timeout=_STOP_TIMEOUT_S):
            return
        try:
            for key, check in self._checks.copy().items():
                try:
                    check()
                except Exception:
                    del self._checks[key]
                    log.exception("a background check failed and will not be repeated")
        finally:
            self._checking.release()


class EditChecks:
    """Checks groups one at a time, after they start and while the island is running."""

    def __init__(
        self,
        new_client: Callable[[], Client],
        has_started: Callable[[str], bool],
        is_running: Callable[[], bool],
    ) -> None:
        self._new_client = new_client
        self._has_started = has_started
        self._is_running = is_running
        self._requested: dict[str, tuple[int, ProgramCode]] = {}
        self._client: Client | None = None
        self._lock = threading.Lock()

    def request(self, group: str, version: int, code: ProgramCode) -> None:
        """Schedule a check of the code that the program passed as this version. Does not block."""
        is_repeated = self._requested.get(group) == (version, code)
        self._requested[group] = version, code
        if version > 1 and not is_repeated:
            arguments = group, version, code
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(
                    target=self._run, args=arguments, name="paxos_ray edit check", daemon=True
                ).start()

    def _run(self, group: str, version: int, code: ProgramCode) -> None:
        while True:
            time.sleep(START_DELAY_S)
            if not self._is_running() or self._requested[group] != (version, code):
                return
            if self._has_started(group):
                break
        try:
            with self._lock, suppress(UnknownObject):  # the group was retired
                self._check(group, version, code)
        except Exception as error:  # noqa: BLE001 - the check is only advisory
            if self._is_running():
                log.warning(
                    "could not check whether the waiting runs of the actors %r can resume after "
                    "the code change. Use paxos_ray.check_runs to find out. %s",
                    group,
                    escaped(format_error(error)),
                )

    def _check(self, name: str, version: int, code: ProgramCode) -> None:
        from paxos_ray.durable.deploy.plans import read_group

        self._client = self._client or self._new_client()
        group = read_group(self._client, name)
        if group is None or group.version != version or _has_breakpoint(code):
            return
        summary = group.summary
        has_older_runs = bool(summary.get("versions", {}).keys() - {version})
        if has_older_runs or summary["timers"] or summary["waiting"]:
            from paxos_ray.durable.checking.spot_check import spot_check

            deployment = cast("Deployed", {**group.deployment, "id": group.id, "version": version})
            spot_check(self._client, name, deployment, has_older_runs)


def _has_breakpoint(code: ProgramCode) -> bool:
    """Return whether the code contains a breakpoint.

    Adding one counts as an edit, but must not open a debugger for each waiting run.
    """
    from paxos_ray.machines.user_code.bytecode import nested_code

    return any(
        _BREAKPOINT_NAMES.intersection(block.co_names)
        for function in code.survey.functions
        for block in nested_code(function.__code__)
    )
