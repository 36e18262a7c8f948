"""`paxos-ray lock`: runs a command only for as long as a lock is held."""

import os
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing import Pipe
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

import paxos_ray
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands.lock_supervisor import (
    STOP_SIGNALS,
    CommandEnded,
    Descendants,
    Renewed,
    SignalTimes,
    Stop,
)
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import Address, IslandName, time_limit
from paxos_ray.cli.output.render import say
from paxos_ray.cli.signals import wait_interruptibly
from paxos_ray.own_release import python_command

if TYPE_CHECKING:
    from paxos_ray import Island, Lock

LOST_GRACE_S = 1.0
"""The maximum delay from SIGTERM to SIGKILL once the lock is lost and may have a new holder."""

RENEWALS = 8
"""The number of lock renewals per session lifetime."""

TERMINATE_AFTER, KILL_AFTER = 0.8, 0.9
"""When to send SIGTERM and SIGKILL if renewal fails, as fractions of the session lifetime.

Once the full lifetime has passed, the island may grant the lock to another process.
"""

_SETTINGS_TIMEOUT_S = 30.0
_RELEASE_TIMEOUT_S = 10.0
_RETRY_DELAY_S = 0.1
_REVOKED = "it was revoked, or its session has ended"

_SUPERVISOR = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from paxos_ray.cli.commands.lock_supervisor import main; main()"
)


def lock(
    name: IslandName,
    lock: Annotated[str, typer.Argument(metavar="LOCK", help="The name of the lock.")],
    command: Annotated[
        list[str], typer.Argument(metavar="COMMAND…", help="The command to run, after `--`.")
    ],
    address: Address = None,
    timeout: Annotated[float | None, time_limit("How long to wait for the lock.")] = None,
    grace: Annotated[
        float,
        typer.Option(
            "--grace",
            min=0.1,
            metavar="SECONDS",
            help="How long the command has to exit after SIGTERM before it is killed.",
        ),
    ] = 10.0,
) -> None:
    """Run a command while holding a lock.

    Example: `paxos-ray lock shop till -- ./count.sh`.

    Exits with the command's exit code. The PAXOS_RAY_TOKEN environment variable contains the
    fencing token, which increases each time the lock is granted.

    The command can read from the terminal. It and its children are stopped before the lock is
    released: children that outlive it receive SIGTERM after 1 s and are killed after --grace. Only
    a daemon with its own session is left running. Another user's process cannot be killed, so the
    lock is held until that process exits.

    If paxos-ray receives SIGTERM, SIGHUP, SIGINT or SIGQUIT, the command and its children receive
    SIGTERM, and the exit code is 128 plus the signal number. Ctrl-C reaches them directly, so
    SIGTERM follows 1 s after the command exits, or after half of --grace. If paxos-ray is killed,
    they receive SIGTERM, and the lock is released when its session expires (immediately on an
    embedded island).

    If the lock is revoked or retired, or the island shuts down, the processes receive SIGTERM,
    followed by SIGKILL within 1 s. If the lock cannot be renewed, for example because paxos-ray is
    suspended, they receive SIGTERM after 80% of the island's session_ms and SIGKILL after 90%,
    before the lock can expire.
    """
    with cluster.running(address):
        island = secret.attach(name)
        run = LockedRun(island.lock(lock), session_s(island), grace)
        code = run.run(command, timeout)
    raise typer.Exit(code)


def session_s(island: Island) -> float:
    """Return how long an unresponsive process keeps its lock, in seconds."""
    progress = island.ask("progress", time.monotonic() + _SETTINGS_TIMEOUT_S, -1, 0.0)
    return float(progress.settings.session_ms / 1_000)


class LockedRun:
    """One execution of a command under a lock.

    This process holds the lock while a supervisor process runs the command.
    """

    def __init__(self, lock: Lock, session_s: float, grace_s: float) -> None:
        self._lock, self._session_s, self._grace_s = lock, session_s, grace_s
        self._shared_group = _terminal_group()
        self._connection, self._far_end = Pipe()
        self._finished, self._renew_now = threading.Event(), threading.Event()
        self._signal: int | None = None
        self._loss: str | None = None

    def run(self, command: list[str], timeout_s: float | None) -> int:
        """Acquire the lock, run the command, release the lock, and return the exit code.

        Raises `CommandError` or any error from `Lock.acquire`.
        """
        with self._connection, self._far_end:
            token = self._lock.acquire(timeout_s=timeout_s, on_lost=self._renew_now.set)
            try:
                with self._forwarding_signals(), self._renewing(token):
                    ended = self._supervise(command, token)
            finally:
                self._release(token)
        if self._signal is not None:
            return 128 + self._signal
        if ended.expired:
            self._loss = f"it could not be renewed for {TERMINATE_AFTER * self._session_s:g} s"
        if self._loss is not None:
            lost = f"lock {self._lock.name!r} was lost before the command had finished"
            raise CommandError(f"{lost}: {self._loss}", Exit.REFUSED)
        if ended.leftovers:
            say(
                f"paxos-ray: stopped {ended.leftovers} process(es) that the command left running. "
                "Scripts should `wait` for their children."
            )
        return ended.code if ended.code >= 0 else 128 - ended.code

    def _supervise(self, command: list[str], token: int) -> CommandEnded:
        """Start the supervisor and wait for the command and its children to exit."""
        descriptor, root = self._far_end.fileno(), Path(paxos_ray.__file__).parents[1]
        arguments = map(str, (root, descriptor, self._grace_s, self._shared_group))
        with python_command(_SUPERVISOR, "-P") as (python, release_files):
            supervisor = subprocess.Popen(
                [*python, *arguments, *command],
                env={**os.environ, "PAXOS_RAY_TOKEN": str(token)},
                pass_fds=[descriptor, *release_files],
                process_group=0,
            )
        with supervisor:
            self._far_end.close()
            descendants: Descendants | None = None
            try:
                while isinstance(message := self._receive(), Descendants):
                    descendants = message
            except EOFError, OSError:
                if descendants is not None:
                    descendants.kill()
                reason = f"the supervisor of {command[0]} died, so the command was killed"
                raise CommandError(reason, Exit.BROKEN) from None
        if isinstance(message, CommandEnded):
            return message
        raise CommandError(f"{command[0]} cannot be run: {message.strerror}", Exit.REFUSED)

    def _receive(self) -> Descendants | CommandEnded | OSError:
        """Wait for the next message from the supervisor."""
        wait_interruptibly(self._connection.poll)
        message: Descendants | CommandEnded | OSError = self._connection.recv()
        return message

    @contextmanager
    def _forwarding_signals(self) -> Iterator[None]:
        """Make signals stop the command instead of this process while in the context."""

        def stop(number: int, _: object) -> None:
            self._signal = self._signal or number
            # The command also received the Ctrl-C, and SIGTERM would interrupt its cleanup.
            from_keyboard = self._shared_group and number in (signal.SIGINT, signal.SIGQUIT)
            self._stop(self._grace_s / 2 if from_keyboard else 0.0, self._grace_s)

        handled = [
            number for number in STOP_SIGNALS if signal.getsignal(number) is not signal.SIG_IGN
        ]
        before = {number: signal.signal(number, stop) for number in handled}
        try:
            yield
        finally:
            for number, handler in before.items():
                signal.signal(number, signal.SIG_DFL if handler is None else handler)

    @contextmanager
    def _renewing(self, token: int) -> Iterator[None]:
        name = self._lock.name
        threading.Thread(target=self._renew, args=(token,), name=name, daemon=True).start()
        try:
            yield
        finally:
            self._finished.set()
            self._renew_now.set()

    def _renew(self, token: int) -> None:
        """Renew the lock periodically and whenever it may have been lost."""
        while not self._finished.is_set():
            self._renew_now.clear()
            began = time.monotonic()
            try:
                self._lock.renew(token, timeout_s=self._session_s)
            except paxos_ray.NotHeld, paxos_ray.WrongKind:
                self._lose(_REVOKED)
                return
            except paxos_ray.IslandShutDown as error:
                self._lose(str(error))
                return
            except paxos_ray.PaxosError:  # if this persists, the supervisor's deadline expires
                time.sleep(_RETRY_DELAY_S)
            else:
                times = (began + part * self._session_s for part in (TERMINATE_AFTER, KILL_AFTER))
                self._send(Renewed(SignalTimes(*times)))
                self._renew_now.wait(self._session_s / RENEWALS)

    def _lose(self, reason: str) -> None:
        if not self._finished.is_set():  # otherwise this process released the lock itself
            self._loss = reason
            self._stop(0.0, min(self._grace_s, LOST_GRACE_S))

    def _release(self, token: int) -> None:
        try:
            self._lock.release(token, timeout_s=_RELEASE_TIMEOUT_S)
        except paxos_ray.NotHeld, paxos_ray.WrongKind, paxos_ray.OutcomeUnknown:
            self._loss = self._loss or _REVOKED
        except paxos_ray.IslandError:
            pass  # the lock is released when the session ends

    def _stop(self, terminate_in_s: float, kill_in_s: float) -> None:
        now = time.monotonic()
        self._send(Stop(SignalTimes(now + terminate_in_s, now + kill_in_s)))

    def _send(self, message: Renewed | Stop) -> None:
        """Send a message to the supervisor.

        Safe to call from any thread or signal handler, because small messages are written
        atomically.
        """
        with suppress(OSError):  # the supervisor has exited
            self._connection.send(message)


def _terminal_group() -> int:
    """Return the current process group if there is a terminal, otherwise 0.

    The command must be in this group to read from the terminal and to be suspended and resumed by
    the shell.
    """
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return 0
    return os.getpgrp()
