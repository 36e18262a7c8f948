"""The citizen's side of large objects, which run in separate processes.

Loading, pickling, digesting and rolling back a large object are slow, and its methods can be too.
In a separate process, they block only the citizen thread that is waiting for the result.
"""

import contextlib
import functools
import gc
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager
from typing import Any

from paxos_ray.citizen.fork import ForkResult
from paxos_ray.citizen.object_process.channel import Channel
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.context import Reading
from paxos_ray.machines.errors import CannotSnapshot, OperationFailed, describe
from paxos_ray.machines.paging.deferred_free import release
from paxos_ray.machines.replica.long_answers import LongAnswer, too_large
from paxos_ray.machines.replies import ERROR, Reply, Status
from paxos_ray.machines.values.reprs import escaped_lines
from paxos_ray.own_release import python_command
from paxos_ray.system import anonymous_file
from paxos_ray.system.logs import log

_EXIT_GRACE_S = 0.5  # when Ray kills an actor, it kills the child processes first
_PROGRAM = "from paxos_ray.citizen.object_process import worker; worker.main()"
_NO_FILES = "the citizen has too many open files: raise its limit (ulimit -n)"

_REPLY_OVERHEAD_BYTES = 4_096
"""An upper bound for the bytes that encoding a reply adds to its value."""

_PARTS_PER_STEP = 500

_TAKE: dict[type, Callable[[Any], Any]] = {
    dict: dict.popitem,
    defaultdict: dict.popitem,
    OrderedDict: OrderedDict.popitem,
    list: list.pop,
    set: set.pop,
    deque: deque.pop,
}
"""How to remove one item from a large container. Other types are taken apart in one step."""


class ForkedReply(Reply, LongAnswer):
    """A reply that a fork of an object's process is still computing.

    The value is a `ForkResult`.
    """

    __slots__ = ()

    def encode(self, max_bytes: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        yield
        if self.value.size() > max_bytes + _REPLY_OVERHEAD_BYTES:
            return too_large(max_bytes)
        try:
            reply: Reply = pickle.loads(self.value.read())
            return reply
        except CannotSnapshot as error:
            return Reply(ERROR, describe(OperationFailed(str(error))))


class ProcessProxy:
    """A handle to an object in a separate process. See `ObjectProcess`.

    The process exits when this handle is deleted. After `take_over`, the citizen exits if that
    process dies.
    """

    def __init__(self, name: str, snapshot: dict[str, Any]) -> None:
        """Start the process and load the object into it from `snapshot`.

        Raises `CannotSnapshot` if the object cannot be loaded, or `OSError` if the process cannot
        be started.
        """
        self._lock = threading.Lock()
        self._name = name
        self._on_exit = _ExitHandler(name)
        self._channel = _start(name, self._on_exit, self)
        with open(anonymous_file(), "wb") as checkpoint:
            checkpoint.write(snapshot["checkpoint"])
            checkpoint.flush()
            self.due, why = self._request(
                name,
                snapshot["fingerprint"],
                snapshot["class"],
                snapshot["journal"],
                snapshot["guarded"],
                sys.path,
                files=(checkpoint.fileno(), _fork_lock_file()),
            )
        if why:
            raise CannotSnapshot(why)

    def take_over(self) -> None:
        """Record that the separate process now has the only copy of the object."""
        self._on_exit.is_fatal = True

    # -- calls --------------------------------------------------------------------------------

    def run(self, record: CallRecord) -> CallOutcome:
        """See `ObjectProcess`."""
        outcome: CallOutcome = self._request("run", record)
        if not outcome.failed:
            self.due = outcome.due
        return outcome

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """See `ObjectProcess`. A slow query returns a `ForkedReply`."""
        request = "ask", method, payload, tuple(reading.position), reading.stamp
        response, files = self._exchange(request)
        if isinstance(response, Reply):
            return response
        if not files:
            return Reply(ERROR, describe(OperationFailed(_NO_FILES)))
        return ForkedReply(Status.RESULT, ForkResult(response, *files))

    def repeat(self, records: Sequence[CallRecord]) -> None:
        """Replay calls that succeeded in the citizen's process."""
        self.due = self._request("repeat", records)

    def upgrade(self, successor: tuple[Any, ...], record: CallRecord) -> tuple[CallOutcome, bytes]:
        """See `ObjectProcess`."""
        outcome, checkpoint = self._request("upgrade", successor, record)
        if checkpoint:
            self.due = outcome.due
        return outcome, checkpoint

    def start_checkpoint(self) -> Callable[[], bytes]:
        """See `ObjectProcess`."""
        return self._start_in_fork("checkpoint")

    def start_digest(self) -> Callable[[], bytes]:
        """See `ObjectProcess`."""
        return self._start_in_fork("digest")

    def _start_in_fork(self, request: str) -> Callable[[], bytes]:
        response, files = self._exchange((request,))
        if isinstance(response, str):
            raise CannotSnapshot(f"the process of {self._name!r} cannot be forked: {response}")
        if not files:
            raise CannotSnapshot(_NO_FILES)
        return ForkResult(response, *files).read

    def _request(self, *message: Any, files: Sequence[int] = ()) -> Any:
        return self._exchange(message, files)[0]

    def _exchange(self, message: Any, files: Sequence[int] = ()) -> tuple[Any, list[int]]:
        with self._lock:
            try:
                self._channel.send(message, files)
                return self._channel.receive()
            except (EOFError, OSError) as error:
                self._on_exit.handle()
                raise ConnectionError(f"the process of {self._name!r} has ended") from error


def start_process(name: str, snapshot: dict[str, Any]) -> ProcessProxy | None:
    """See `ObjectServices.start_process`. Returns None if the process cannot be started."""
    try:
        proxy = ProcessProxy(name, snapshot)
    except CannotSnapshot:
        raise
    except Exception as error:  # noqa: BLE001 - any required system resource may be missing
        log.warning(
            "%r stays in the citizen's process, though it is large: %s",
            name,
            escaped_lines(str(error)),
        )
        return None
    proxy.take_over()
    return proxy


class _ExitHandler:
    """Handles the exit of an object's process."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_fatal = False

    def handle(self) -> None:
        """Exit this process too if the dead process had the only copy of the object.

        A citizen that is missing one of its objects would have an incorrect state.
        """
        if self.is_fatal:
            log.critical(
                "the process running object %r died, so this process is exiting too", self.name
            )
            os._exit(1)


def _start(name: str, on_exit: _ExitHandler, owner: ProcessProxy) -> Channel:
    """Start the process and return a channel to it. Deleting `owner` stops the process."""
    with contextlib.ExitStack() as their_ends, contextlib.ExitStack() as our_ends:
        ours, theirs = socket.socketpair()
        our_ends.enter_context(ours)
        their_ends.enter_context(theirs)
        alive, keep_alive = os.pipe()
        our_ends.callback(os.close, keep_alive)
        their_ends.callback(os.close, alive)
        files, limit = (theirs.fileno(), alive), str(sys.getrecursionlimit())
        with python_command(_PROGRAM, "-u") as (python, release_files):
            process = subprocess.Popen(
                [*python, *map(str, files), limit, f"object {name}"],
                stdin=subprocess.DEVNULL,
                pass_fds=[*files, *release_files],
                start_new_session=True,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            )
        our_ends.pop_all()  # they stay open once the process has started
    channel = Channel(ours)
    weakref.finalize(owner, _close, on_exit, channel, keep_alive)
    threading.Thread(
        target=_wait_for_exit, args=(process, on_exit), name=f"object {name}", daemon=True
    ).start()
    return channel


def _close(on_exit: _ExitHandler, channel: Channel, keep_alive: int) -> None:
    on_exit.is_fatal = False
    channel.close()
    os.close(keep_alive)


def _wait_for_exit(process: subprocess.Popen[bytes], on_exit: _ExitHandler) -> None:
    process.wait()
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: only zombies are left
        os.killpg(process.pid, signal.SIGKILL)
    time.sleep(_EXIT_GRACE_S)
    on_exit.handle()


@functools.cache
def _fork_lock_file() -> int:
    """Return a file that forks of all object processes lock so only one works at a time."""
    return anonymous_file()


def prepare_move(
    deployed: DeployedObject, lock: AbstractContextManager[None]
) -> Callable[[], None]:
    """Prepare to move the object and return a function that performs the move.

    The returned function is meant to run in its own thread, and raises any error that prevents the
    move. Hold the citizen's `lock` for this call, but not for the returned function. This process
    keeps serving calls to the object during the move.
    """
    snapshot, journal = deployed.snapshot(), deployed.checkpoints.journal

    def move() -> None:
        proxy = ProcessProxy(deployed.name, snapshot)
        known = _catch_up(proxy, journal, len(snapshot["journal"]))
        with lock:
            if deployed.checkpoints.journal is journal and deployed.should_move:
                proxy.repeat(journal[known:])
                proxy.take_over()
                release(Garbage([deployed.move_to(proxy)]))

    return move


def _catch_up(proxy: ProcessProxy, journal: list[Any], known: int) -> int:
    """Replay recent calls in the new process for as long as the backlog keeps halving.

    `known` is the number of journal calls that the new process has already applied. Returns the
    updated number. The caller replays the rest with the lock held.
    """
    left = len(journal) - known
    while left:
        proxy.repeat(journal[known : known + left])
        known += left
        before, left = left, len(journal) - known
        if left > before // 2:
            break
    return known


class Garbage:
    """Values that are freed incrementally (see `release`).

    Freeing them all at once would block other threads for 0.2 s per million small lists. Values
    that are still referenced elsewhere are left intact.
    """

    def __init__(self, parts: list[Any]) -> None:
        self._parts = parts

    def let_go(self) -> bool:
        """Free some of the values. Returns False if none are left."""
        parts = self._parts
        for _ in range(_PARTS_PER_STEP):
            if not parts:
                return False
            part, unshared = parts.pop(), object()
            # Whether the argument counts as a reference depends on the Python version.
            if sys.getrefcount(part) > sys.getrefcount(unshared):
                continue
            take = _TAKE.get(type(part))
            if take is not None and len(part) > _PARTS_PER_STEP:
                parts.append(part)
                parts.extend([take(part) for _ in range(_PARTS_PER_STEP)])
            else:
                parts.extend(gc.get_referents(part))
        return True
