"""The process that runs a large object of a user's class, and its forked copies.

It has a single thread, so it can be forked at any time: to keep a savepoint, and to pickle or
digest the state while the object continues to answer calls. (A citizen has threads, so it starts
this process instead of forking itself.) The first process only supervises the others. It ends them
when the citizen has ended, and ends itself when no process is left that could answer calls.
"""

from __future__ import annotations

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
from paxos_ray.citizen.object_process.worker_object import ServedObject
from paxos_ray.core.position import Position
from paxos_ray.machines.classes.deployed_class import DeployedClass
from paxos_ray.machines.classes.results import without_digests
from paxos_ray.machines.classes.upgrade import Successor
from paxos_ray.machines.context import Reading
from paxos_ray.machines.errors import format_error
from paxos_ray.machines.replies import Reply, Status
from paxos_ray.system import adopt_orphans, use_huge_pages, wait_readable

LONG_S = 0.02
"""If a query took longer than this, the next call of the same method runs in a copy."""

MANY_PAGES = 1 << 24
"""Large pages are used only for objects above this size in bytes. For smaller ones, it is not worth
copying the memory that this process shares with the first one."""

_NICE = 10


def main() -> None:
    """Start the process that answers calls, and supervise it.

    The command-line arguments are: the file descriptor of the connection to the citizen; that of a
    pipe which the citizen keeps open while it needs the object; and the recursion limit."""
    connection, alive, limit = map(int, sys.argv[1:4])
    sys.setrecursionlimit(limit)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # so that ended processes leave no zombies
    adopt_orphans()
    serving, serves = os.pipe()  # open in each process that can answer calls
    if os.fork() == 0:
        try:
            os.close(alive)
            os.close(serving)
            _Server(Channel(socket.socket(fileno=connection))).serve()
        finally:
            os._exit(1)
    os.close(connection)
    os.close(serves)
    wait_readable(alive, serving)
    os.killpg(0, signal.SIGKILL)


class _Later(Reply):
    """A reply that a copy of the process is making. Its value has the arguments of a `Result`."""

    __slots__ = ()


class _Server:
    """Answers the requests of the citizen, one after the other."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._copied = False
        self._long: dict[str, mmap.mmap] = {}
        """The methods of queries that took long. A copy sets the shared byte if its query did
        not."""

    def serve(self) -> None:
        """Answer requests until the citizen has ended."""
        try:
            served = self._load()
            while served is not None:
                left = served.points.make() if served.points.wanted else None
                if left is None:
                    served = self._answer(served)
                else:
                    served.resume(left)
        except (EOFError, ConnectionError):
            pass

    def _load(self) -> ServedObject | None:
        request, (checkpoint, self._turns) = self._channel.receive()
        name, fingerprint, packed, journal, guarded, sys.path[:] = request
        try:
            blueprint = DeployedClass(fingerprint, packed)
            served = ServedObject(name, blueprint, self._channel.send, self._later)
            with mmap.mmap(checkpoint, 0, prot=mmap.PROT_READ) as mapped:
                served.load(mapped, journal, guarded)
                weight = len(mapped)
        except BaseException as error:  # noqa: BLE001 - a user's class may raise anything
            self._channel.send((None, format_error(error)))
            return None
        os.close(checkpoint)
        if weight > MANY_PAGES:
            use_huge_pages()
        self._channel.send((served.due(), ""))
        return served

    def _answer(self, served: ServedObject) -> ServedObject:
        """Answer a request. Returns the object that is to answer the next one."""
        (verb, *given), _ = self._channel.receive()
        match verb:
            case "do":
                self._channel.send(served.do(given[0]))
            case "ask":
                method, payload, position, stamp = given
                reading = Reading(Position(*position), stamp)
                with without_digests():
                    reply = self._ask(served, method, payload, reading)
                if isinstance(reply, _Later):
                    self._hand_over(*reply.value)
                else:
                    self._channel.send(reply)
            case "again":
                served.again(given[0])
                self._channel.send(served.due())
            case "aside":
                self._aside(served, given[0])
            case "upgrade":
                successor, deed = given
                served, answer = served.replaced(Successor(*successor), deed)
                self._long.clear()
                self._channel.send(answer)
        return served

    def _ask(self, served: ServedObject, method: str, payload: bytes, reading: Reading) -> Reply:
        ask = partial(served.ask, method, (payload,), reading)
        note = self._long.get(method)
        if note is not None and note[0]:
            del self._long[method]
        elif note is not None:
            return self._later(ask, note)
        began = time.process_time()
        reply = ask()
        if time.process_time() - began > LONG_S:
            self._long[method] = mmap.mmap(-1, 1)
        return reply

    def _later(self, make: Callable[[], Reply], note: mmap.mmap | None = None) -> Reply:
        """Make a reply in a copy of this process. If this is a copy already, or none can be made,
        it is made here. `note` is set if it takes at most `LONG_S`."""
        if self._copied:
            return make()

        def answer() -> bytes:
            os.nice(_NICE)
            began = time.process_time()
            self._copied = True
            reply = make()
            if note is not None and time.process_time() - began <= LONG_S:
                note[0] = 1
            return pickle.dumps(reply, protocol=5)

        try:
            return _Later(Status.RESULT, fork(answer))
        except Exception:  # noqa: BLE001 - the reply must not depend on it
            return make()

    def _aside(self, served: ServedObject, what: str) -> None:
        """Let a copy of this process make a checkpoint or a digest, and tell the citizen which one,
        or why there is none."""

        def work() -> bytes:
            os.nice(_NICE)
            # One at a time, because each copy needs memory of its own in the end.
            fcntl.lockf(self._turns, fcntl.LOCK_EX)
            return served.pack_alone() if what == "checkpoint" else served.state_likeness()

        try:
            copy = fork(work, self._turns)
        except Exception as error:  # noqa: BLE001 - the citizen would end with this process
            self._channel.send(str(error))
        else:
            self._hand_over(*copy)

    def _hand_over(self, pid: int, *files: int) -> None:
        """Send the citizen what it needs for the `Result` of a copy."""
        self._channel.send(pid, files)
        for file in files:
            os.close(file)
