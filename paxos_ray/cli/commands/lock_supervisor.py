"""The supervisor process between `paxos-ray lock` and its command.

The supervisor stops the command and all its descendants on request, when the lock is not renewed in
time, or when `paxos-ray` dies.

It runs as a separate process in its own process group so that it keeps working even if `paxos-ray`
is killed or suspended. All times come from `time.monotonic`, which all processes share.
"""

import math
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import NamedTuple

from paxos_ray import system

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
POLL_INTERVAL_S = 0.03

SCAN_INTERVAL_S = 1.0
"""How often to record descendants before they are orphaned, if orphans cannot be adopted."""

LINGER_S = 1.0
"""How long children may outlive the command before SIGTERM, so that `tee` can finish."""


class SignalTimes(NamedTuple):
    """When to send SIGTERM and SIGKILL to the processes."""

    terminate_at: float = math.inf
    kill_at: float = math.inf

    def earliest(self, other: SignalTimes) -> SignalTimes:
        """Return the earlier time for each signal."""
        return SignalTimes(*map(min, self, other))


class Renewed(NamedTuple):
    """Tells the supervisor the deadline that applies unless the lock is renewed again.

    The first of these messages starts the command.
    """

    deadline: SignalTimes


class Stop(NamedTuple):
    """Tells the supervisor to stop the command by this deadline."""

    deadline: SignalTimes


class CommandEnded(NamedTuple):
    """The supervisor's report that all processes have exited.

    Attributes:
        code: The command's exit code, or a negated signal number.
        expired: Whether the lock was not renewed in time.
        leftovers: The number of children that were stopped after the command exited.
    """

    code: int
    expired: bool
    leftovers: int


class Descendants:
    """Tracks a command and the processes it started.

    The supervisor sends this object once the command is running. `shared_group` is the process
    group that the command shares with `paxos-ray`, or 0.
    """

    def __init__(self, supervisor: int, command: int, shared_group: int, is_job: bool) -> None:
        self._supervisor, self._known = supervisor, {command}
        self._own_group = None if shared_group else command
        # Linux reparents orphans to the supervisor; other systems reparent them to init. If
        # `paxos-ray` is a shell job, the orphans in its group belong to the command.
        self._orphans_group = shared_group if is_job and not system.LINUX else None

    def find(self) -> dict[int, system.Process]:
        """Return the live processes. Once found, a process is tracked until it exits.

        Parents come first. If a script's child were signaled before the script, the script would
        move on to its next command or exit without cleaning up.
        """
        table = _processes()
        found = {
            pid
            for pid, (parent, group, _) in table.items()
            if pid in self._known
            or parent == self._supervisor
            or group == self._own_group
            or (parent == 1 and pid != group == self._orphans_group)
        }
        found = system.with_descendants(found, table)
        self._known = found
        ordered: dict[int, system.Process] = {}
        while left := found - ordered.keys():
            generation = sorted(pid for pid in left if table[pid].parent not in left) or left
            ordered.update((pid, table[pid]) for pid in generation)
        return ordered

    def kill(self) -> None:
        """Kill all descendants and wait for them to exit."""
        while found := list(self.find()):
            _send(found, signal.SIGKILL)
            time.sleep(POLL_INTERVAL_S)


class Supervisor:
    """Runs one command. Processes get `grace_s` seconds between SIGTERM and SIGKILL."""

    def __init__(self, connection: Connection, grace_s: float) -> None:
        self._connection, self._grace_s = connection, grace_s
        self._lease, self._stop = SignalTimes(), SignalTimes()
        self._code: int | None = None
        self._expired = self._orphaned = False
        self._spare_daemons = True

    def run(self, command: list[str], shared_group: int) -> None:
        """Run the command, sending `Descendants` and then `CommandEnded`.

        If the command cannot be started, sends the `OSError` instead.
        """
        for number in STOP_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:  # the command inherits SIG_IGN
                signal.signal(number, lambda *_: self._stop_now())
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        system.adopt_orphans()
        while self._lease == self._stop == SignalTimes():
            self._receive()
        if self._stop != SignalTimes():
            self._report(CommandEnded(-signal.SIGTERM, self._expired, 0))
            return
        try:
            process = subprocess.Popen(command, process_group=shared_group)
        except OSError as error:
            self._report(error)
            return
        is_job = shared_group == os.getppid()
        descendants = Descendants(os.getpid(), process.pid, shared_group, is_job)
        self._report(descendants)
        scan_at = math.inf if system.LINUX else 0.0
        while self._code is None and self._stop == SignalTimes():
            if time.monotonic() >= scan_at:
                descendants.find()
                scan_at = time.monotonic() + SCAN_INTERVAL_S
            self._receive()
            self._reap(process)
        self._report(self._end(process, descendants))

    def _end(self, process: subprocess.Popen[bytes], descendants: Descendants) -> CommandEnded:
        """Signal the processes at their deadlines and wait for all of them to exit."""
        terminated, leftovers, empty_scans = False, 0, 0
        while empty_scans < 2:  # a single scan can miss a process whose parent is exiting
            self._receive()
            self._reap(process)
            found = descendants.find()
            # A daemon, such as the server from `pg_ctl start`, leaves the session on purpose.
            spare = self._spare_daemons
            left = [pid for pid in found if not spare or found[pid].session == os.getsid(0)]
            empty_scans = 0 if left or self._code is None else empty_scans + 1
            deadline, now = self._stop.earliest(self._lease), time.monotonic()
            if not terminated and now >= deadline.terminate_at:
                # Only once, so that a script can start processes to clean up.
                _send(left, signal.SIGTERM)
                _send(left, signal.SIGCONT)
                terminated, leftovers = True, len(left) if spare else 0
            if now >= deadline.kill_at:
                _send(left, signal.SIGKILL)
        assert self._code is not None
        return CommandEnded(self._code, self._expired, leftovers)

    def _receive(self) -> None:
        """Wait briefly for messages, process them, and check the lease."""
        timeout_s = POLL_INTERVAL_S
        if self._orphaned:
            time.sleep(timeout_s)
        try:
            while not self._orphaned and self._connection.poll(timeout_s):
                message, timeout_s = self._connection.recv(), 0
                if isinstance(message, Renewed):
                    self._lease = message.deadline
                else:
                    self._stop_by(message.deadline)
        except EOFError, OSError:
            self._orphaned = True
            self._stop_now()
        if time.monotonic() >= self._lease.terminate_at:
            self._expired = True
            self._stop_by(self._lease)

    def _reap(self, process: subprocess.Popen[bytes]) -> None:
        """Reap exited children, including adopted ones."""
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                if child[0] == process.pid:
                    self._code = process.returncode = os.waitstatus_to_exitcode(child[1])
                    then = time.monotonic() + LINGER_S
                    self._stop = self._stop.earliest(SignalTimes(then, then + self._grace_s))
                    self._spare_daemons &= self._code >= 0

    def _stop_now(self) -> None:
        now = time.monotonic()
        self._stop_by(SignalTimes(now, now + self._grace_s))

    def _stop_by(self, deadline: SignalTimes) -> None:
        self._stop, self._spare_daemons = self._stop.earliest(deadline), False

    def _report(self, message: Descendants | CommandEnded | OSError) -> None:
        with suppress(OSError):  # `paxos-ray` is gone
            self._connection.send(message)


def _processes() -> dict[int, system.Process]:
    while True:
        try:
            return system.processes()
        except OSError:  # `ps` could not be started, or was killed
            time.sleep(POLL_INTERVAL_S)


def _send(pids: list[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError, PermissionError):  # owned by another user: wait for it
            os.kill(pid, number)


def main() -> None:
    """Run the supervisor.

    The command-line arguments are the connection's file descriptor, `grace_s`, `shared_group` and
    the command.
    """
    descriptor, grace_s, shared_group, *command = sys.argv[1:]
    Supervisor(Connection(int(descriptor)), float(grace_s)).run(command, int(shared_group))
