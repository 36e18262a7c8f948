"""Processes from which copies are forked. They never load the user's code themselves.

Each fork server has its own hash seed, addresses, random numbers and clock, so a class that depends
on any of these behaves differently in each.
"""

import atexit
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any
from weakref import finalize

from paxos_ray.testing.errors import CopyLost

CALL_TIMEOUT_S = 180.0
"""The timeout for one call to a copy."""

EXIT_TIMEOUT_S = 10.0
"""How long to wait for a fork server to exit."""

CLOCK_SKEW_S = 400 * 86_400
"""The difference between the clocks of one fork server and the next."""

_CODE = "from paxos_ray.testing.determinism.fork_server import serve_forks; serve_forks()"
_servers: dict[tuple[int, int, str], ForkServer] = {}
_ballast: list[bytearray] = []


class CopyConnection:
    """The test's connection to a copy. Raises `CopyLost`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.close = finalize(self, connection.close)
        """Close the connection, which makes the copy exit."""

    def ask(self, method: str, *arguments: Any) -> Callable[[], Any]:
        """Start a `Copy` method call and return a function that waits for the result."""
        try:
            self._connection.send((method, *arguments))
        except OSError as error:
            raise CopyLost(f"a copy's process has exited: {error}") from error
        return self._result

    def _result(self) -> Any:
        try:
            if not self._connection.poll(CALL_TIMEOUT_S):
                raise CopyLost(f"a copy did not respond within {CALL_TIMEOUT_S:g} s")
            succeeded, answer = self._connection.recv()
        except (EOFError, OSError) as error:
            raise CopyLost("a copy's process exited during a call") from error
        if not succeeded:
            raise CopyLost(f"a copy has failed:\n{answer}")
        return answer


class ForkServer:
    """A process from which copies are forked.

    Only server number 0 uses the real time. `modules` are preloaded.
    """

    def __init__(self, number: int, modules: str = "") -> None:
        parent_end, child_end = socket.socketpair()
        environment = {
            **os.environ,
            "PYTHONHASHSEED": str(number + 1),
            "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path),
        }
        if number:
            environment["TZ"] = f"XXX{-6 - number}"
        with child_end:
            self._process = subprocess.Popen(
                [sys.executable, "-c", _CODE, str(child_end.fileno()), str(number), modules],
                env=environment,
                pass_fds=(child_end.fileno(),),
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL if number else None,
            )
        self._control = parent_end
        self._owner_pid = os.getpid()
        atexit.register(self.close)

    def close(self) -> None:
        """Stop the process. Its copies keep running while they are in use."""
        if os.getpid() != self._owner_pid:
            return  # a fork of the process that owns it
        with suppress(OSError), self._control:
            self._control.shutdown(socket.SHUT_RDWR)  # a forked process may hold it open
        try:
            self._process.wait(EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    @property
    def alive(self) -> bool:
        """Whether the process is running."""
        return self._process.poll() is None

    def copy(self) -> CopyConnection:
        """Fork a new copy. Raises `CopyLost`."""
        parent_end, child_end = socket.socketpair()
        with child_end:
            try:
                socket.send_fds(self._control, [b"."], [child_end.fileno()])
            except OSError as error:
                parent_end.close()
                raise CopyLost(f"a copy's process could not be started: {error}") from error
        return CopyConnection(Connection(parent_end.detach()))


def fork_server(number: int) -> ForkServer:
    """Return the fork server with this number, starting it on first use."""
    # Each process has its own servers, since a fork must not use its parent's pipes. If this
    # process uses Ray, classes are pickled with Ray's cloudpickle, which each copy would otherwise
    # have to import.
    modules = "ray.cloudpickle" if "paxos_ray.transport" in sys.modules else ""
    key = (os.getpid(), number, modules)
    if key not in _servers or not _servers[key].alive:
        _servers[key] = ForkServer(number, modules)
    return _servers[key]


def serve_forks() -> None:
    """Run a fork server's main loop, forking a copy for each request."""
    from paxos_ray.testing.determinism.replica_process import (
        serve,  # loaded before a copy is forked
    )

    control = socket.socket(fileno=int(sys.argv[1]))
    number = int(sys.argv[2])
    for module in sys.argv[3].split():
        import_module(module)
    _skew_clocks(number * CLOCK_SKEW_S)
    # This shifts the addresses of later objects.
    _ballast.extend(bytearray(n % 512) for n in range(1_000 * number))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        request, handles, _, _ = socket.recv_fds(control, 1, 1)
        if not request:
            return
        if not os.fork():
            control.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            with suppress(ConnectionError):
                serve(Connection(handles[0]))
            os._exit(0)
        os.close(handles[0])


def _skew_clocks(shift_s: int) -> None:
    """Set the clocks of this process ahead."""

    def skewed(read: Callable[[], Any], shift: int) -> Callable[[], Any]:
        return lambda: read() + shift

    for name in ("time", "monotonic", "perf_counter"):
        setattr(time, name, skewed(getattr(time, name), shift_s))
        nanoseconds = f"{name}_ns"
        setattr(time, nanoseconds, skewed(getattr(time, nanoseconds), shift_s * 10**9))
