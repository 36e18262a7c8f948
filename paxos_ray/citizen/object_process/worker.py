"""The process that runs a large instance of a user-defined class, and its forks.

The process is single-threaded, so it can fork at any time to keep a savepoint, or to pickle or
digest the state while the object keeps serving calls. (A citizen is multithreaded, so it spawns
this process instead of forking.) The first process only supervises the others. It kills them when
the citizen exits, and exits itself when no process is left to serve calls.
"""

import fcntl
import mmap
import os
import pickle
import signal
import socket
import sys
import time
from collections.abc import Callable
from functools import partial

from paxos_ray.citizen.fork import fork
from paxos_ray.citizen.object_process.channel import Channel
from paxos_ray.citizen.object_process.worker_object import WorkerObject
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.results import without_digests
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Reading
from paxos_ray.machines.errors import format_error
from paxos_ray.machines.replies import Reply, Status
from paxos_ray.system import adopt_orphans
from paxos_ray.system.files import wait_readable
from paxos_ray.system.resources import use_huge_pages

SLOW_QUERY_S = 0.02
"""If a query takes longer than this, the next call to the same method runs in a fork."""

HUGE_PAGES_FROM_BYTES = 1 << 24
"""Huge pages are used only for objects larger than this many bytes.

For smaller objects, it is not worth copying the memory shared with the supervising process.
"""

_NICE = 10


def main() -> None:
    """Start and supervise the process that serves calls.

    The command-line arguments are the file descriptor of the connection to the citizen, the file
    descriptor of a pipe that the citizen keeps open while it needs the object, and the recursion
    limit.
    """
    connection, alive, limit = map(int, sys.argv[1:4])
    sys.setrecursionlimit(limit)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # avoid zombie processes
    adopt_orphans()
    any_server, server_alive = os.pipe()  # open in every process that can serve calls
    if os.fork() == 0:
        try:
            os.close(alive)
            os.close(any_server)
            _Server(Channel(socket.socket(fileno=connection))).serve()
        finally:
            os._exit(1)
    os.close(connection)
    os.close(server_alive)
    wait_readable(alive, any_server)
    os.killpg(0, signal.SIGKILL)


class _ForkedReply(Reply):
    """A reply that a fork is computing. The value holds the arguments for a `ForkResult`."""

    __slots__ = ()


class _Server:
    """Serves the citizen's requests sequentially."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._is_fork = False
        self._slow_queries: dict[str, mmap.mmap] = {}
        """Query methods that were slow. A fork sets the shared byte if its query was fast."""

    def serve(self) -> None:
        """Serve requests until the citizen exits."""
        try:
            worker = self._load()
            while worker is not None:
                rollback = worker.savepoints.create() if worker.savepoints.stale else None
                if rollback is None:
                    worker = self._answer(worker)
                else:
                    worker.resume(rollback)
        except EOFError, ConnectionError:
            pass

    def _load(self) -> WorkerObject | None:
        request, (checkpoint, self._fork_lock_file) = self._channel.receive()
        name, fingerprint, packed, journal, guarded, sys.path[:] = request
        try:
            code = DeployedClass(fingerprint, packed, guarded=guarded)
            worker = WorkerObject(name, code, self._channel.send, self._reply_in_fork)
            with mmap.mmap(checkpoint, 0, prot=mmap.PROT_READ) as mapped:
                worker.load(mapped, journal)
                size = len(mapped)
        except BaseException as error:  # noqa: BLE001 - a user's class may raise anything
            self._channel.send((None, format_error(error)))
            return None
        os.close(checkpoint)
        if size > HUGE_PAGES_FROM_BYTES:
            use_huge_pages()
        self._channel.send((worker.due(), ""))
        return worker

    def _answer(self, worker: WorkerObject) -> WorkerObject:
        """Serve one request and return the object that should serve the next."""
        (request, *args), _ = self._channel.receive()
        match request:
            case "run":
                self._channel.send(worker.run(args[0]))
            case "ask":
                method, payload, position, stamp = args
                reading = Reading(Position(*position), stamp)
                with without_digests():
                    reply = self._ask(worker, method, payload, reading)
                if isinstance(reply, _ForkedReply):
                    self._hand_over(*reply.value)
                else:
                    self._channel.send(reply)
            case "repeat":
                worker.repeat(args[0])
                self._channel.send(worker.due())
            case "checkpoint":
                self._run_in_fork(worker.last_checkpoint)
            case "digest":
                self._run_in_fork(worker.digest_state)
            case "upgrade":
                successor, record = args
                worker, answer = worker.upgrade(Successor(*successor), record)
                self._slow_queries.clear()
                self._channel.send(answer)
        return worker

    def _ask(self, worker: WorkerObject, method: str, payload: bytes, reading: Reading) -> Reply:
        ask = partial(worker.ask, method, payload, reading)
        was_fast = self._slow_queries.get(method)
        if was_fast is not None and was_fast[0]:
            del self._slow_queries[method]
        elif was_fast is not None:
            return self._reply_in_fork(ask, was_fast)
        began = time.process_time()
        reply = ask()
        if time.process_time() - began > SLOW_QUERY_S:
            self._slow_queries[method] = mmap.mmap(-1, 1)
        return reply

    def _reply_in_fork(self, make: Callable[[], Reply], was_fast: mmap.mmap | None = None) -> Reply:
        """Compute a reply in a forked process.

        The reply is computed inline if this process is already a fork or cannot fork. `was_fast` is
        set if the computation takes at most `SLOW_QUERY_S`.
        """
        if self._is_fork:
            return make()

        def answer() -> bytes:
            os.nice(_NICE)
            began = time.process_time()
            self._is_fork = True
            reply = make()
            if was_fast is not None and time.process_time() - began <= SLOW_QUERY_S:
                was_fast[0] = 1
            return pickle.dumps(reply, protocol=5)

        try:
            return _ForkedReply(Status.RESULT, fork(answer))
        except Exception:  # noqa: BLE001 - the reply must not depend on whether fork works
            return make()

    def _run_in_fork(self, make: Callable[[], bytes]) -> None:
        """Compute a checkpoint or digest in a forked process.

        Sends the citizen a handle to that process, or the reason the fork failed.
        """

        def work() -> bytes:
            os.nice(_NICE)
            # Run one fork at a time, because each eventually needs its own memory.
            fcntl.lockf(self._fork_lock_file, fcntl.LOCK_EX)
            return make()

        try:
            copy = fork(work, self._fork_lock_file)
        except Exception as error:  # noqa: BLE001 - a crash here would kill the citizen
            self._channel.send(str(error))
        else:
            self._hand_over(*copy)

    def _hand_over(self, pid: int, *files: int) -> None:
        """Send the citizen the `ForkResult` arguments for a forked process."""
        self._channel.send(pid, files)
        for file in files:
            os.close(file)
