"""A process that connects to Ray on one of the machines and runs functions for the tests.

This lets a test use an island from any side of a network partition. Functions are pickled by name,
so they must be in modules that the other process can import.
"""

import logging
import os
import pickle
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, wait
from multiprocessing.connection import Connection, Pipe
from typing import Any, TypeVar

T = TypeVar("T")

CALL_S = 120.0
_CONNECT_S = 60.0
_POLL_INTERVAL_S = 0.5


class NoConnection(Exception):
    """The process could not connect to Ray."""


class Client:
    """A test's handle to a client process.

    `python` is the command that runs Python on the machine. `waiting` is called repeatedly until
    the process connects. Raises `NoConnection` if it cannot connect.
    """

    def __init__(
        self,
        machine: int,
        address: str,
        python: list[str],
        environment: dict[str, str],
        ray: str,
        waiting: Callable[[], None],
    ) -> None:
        self.machine = machine
        self._line, theirs = Pipe()
        command = ["-m", "tests.cluster.client", str(theirs.fileno())]
        command += [ray, address]
        self._process = subprocess.Popen(
            [*python, *command],
            env=environment,
            pass_fds=(theirs.fileno(),),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
        theirs.close()
        self._calls: dict[int, Future[Any]] = {}
        self._count = 0
        self._lock = threading.Lock()
        try:
            deadline = time.monotonic() + _CONNECT_S
            while not self._line.poll(_POLL_INTERVAL_S):
                waiting()
                if time.monotonic() > deadline:
                    self.close()
                    raise NoConnection(f"machine {machine}: not within {_CONNECT_S:g} s")
            trouble = self._line.recv()
        except EOFError, OSError:
            trouble = "the process has ended"
        if trouble is not None:
            self.close()
            raise NoConnection(f"machine {machine}: {trouble}")
        threading.Thread(target=self._listen, daemon=True).start()

    @property
    def alive(self) -> bool:
        """Whether the process is alive."""
        return self._process.poll() is None

    def call(self, function: Callable[..., T], *arguments: Any, timeout_s: float = CALL_S) -> T:
        """Call `function(*arguments)` in the process, and return its result or raise its error."""
        future = self.start(function, *arguments)
        if not wait([future], timeout_s).done:
            raise TimeoutError(f"machine {self.machine}: {function.__name__} takes too long")
        return future.result()

    def start(self, function: Callable[..., T], *arguments: Any) -> Future[T]:
        """Start `function(*arguments)` in the process and immediately return a future."""
        future: Future[T] = Future()
        with self._lock:
            self._count += 1
            self._calls[self._count] = future
            try:
                self._line.send((self._count, function, arguments))
            except OSError:
                del self._calls[self._count]
                future.set_exception(NoConnection(f"machine {self.machine}: its client is gone"))
        return future

    def close(self) -> None:
        """Kill the process."""
        self._process.kill()
        self._process.wait()

    def _listen(self) -> None:
        try:
            while True:
                number, good, value = self._line.recv()
                with self._lock:
                    future = self._calls.pop(number)
                if good:
                    future.set_result(value)
                else:
                    future.set_exception(value)
        except EOFError, OSError:
            with self._lock:
                lost = list(self._calls.values())
                self._calls.clear()
            for future in lost:
                future.set_exception(NoConnection(f"machine {self.machine}: its client is gone"))


def serve(line: Connection, cluster: str, here: str) -> None:
    """Connect to Ray, then run each call in a thread. The client process's main function."""
    import ray

    try:
        # Ray sees every machine's processes on this computer and would mistake the head's address
        # for this machine's. Calls back to this process would then not reach it.
        ray.init(cluster, _node_ip_address=here, log_to_driver=False, logging_level=logging.ERROR)
    except BaseException as error:  # noqa: BLE001 - reported to the test
        line.send(f"{type(error).__name__}: {error}")
        return
    line.send(None)
    lock = threading.Lock()

    def answer(number: int, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        try:
            reply = (number, True, function(*arguments))
            pickle.dumps(reply)
        except BaseException as error:  # noqa: BLE001 - reported to the test
            error.add_note("".join(traceback.format_exception(error)))
            reply = (number, False, _portable(error))
        with lock:
            line.send(reply)

    while True:
        try:
            asked = line.recv()
        except EOFError, OSError:
            os._exit(0)  # the parent process is gone
        threading.Thread(target=answer, args=asked, daemon=True).start()


def _portable(error: BaseException) -> BaseException:
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:  # noqa: BLE001 - some of Ray's errors cannot be pickled
        return RuntimeError(f"{type(error).__name__}: {error}")
    return error


if __name__ == "__main__":
    # Import by full name: other processes cannot load objects pickled as part of `__main__`.
    from tests.cluster.client import serve as main

    main(Connection(int(sys.argv[1])), sys.argv[2], sys.argv[3])
