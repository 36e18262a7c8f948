"""The citizen's side of large objects, which run in separate processes.

Loading, pickling, digesting and undoing a large object take long, and so may its methods. In
another process, they do not block the threads of the citizen, except one that waits for the answer.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
import weakref
from collections.abc import Callable, Generator, Sequence
from typing import Any

from paxos_ray.citizen.fork import ForkResult
from paxos_ray.citizen.object_process.channel import Channel
from paxos_ray.machines.classes.call_records import CallOutcome, CallRecord
from paxos_ray.machines.context import Reading
from paxos_ray.machines.errors import CannotSnapshot, OperationFailed, describe
from paxos_ray.machines.replica.long_answers import LongAnswer, too_large
from paxos_ray.machines.replies import ERROR, Reply, Status
from paxos_ray.system import anonymous_file

log = logging.getLogger("paxos_ray")

_ENDING_S = 0.5  # when Ray ends an actor, it ends its child processes first
_PROGRAM = "from paxos_ray.citizen.object_process import worker; worker.main()"
_NO_FILES = "the citizen has too many open files: raise its limit (ulimit -n)"

_MORE = 4_096
"""An encoded reply has fewer extra bytes than this, in addition to its value."""


class Later(Reply, LongAnswer):
    """A reply that a copy of an object's process is still making. Its value is the `ForkResult`."""

    __slots__ = ()

    def encode(self, most: int) -> Generator[None, None, Reply]:
        """See `LongAnswer.encode`."""
        yield
        if self.value.size() > most + _MORE:
            return too_large(most)
        try:
            reply: Reply = pickle.loads(self.value.read())
            return reply
        except CannotSnapshot as error:
            return Reply(ERROR, describe(OperationFailed(str(error))))


class ProcessProxy:
    """An object in a separate process; see `Elsewhere`. The process ends when this handle is
    deleted.

    After `rely`, the citizen ends if that process does."""

    def __init__(self, name: str, snapshot: dict[str, Any]) -> None:
        """Start the process, and load the object there from its `snapshot`. Raises `CannotSnapshot`
        if it cannot be loaded, and `OSError` if the process cannot be started."""
        self._lock = threading.Lock()
        self._name = name
        self._fate = _Fate(name)
        self._channel = _start(name, self._fate, self)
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
                files=(checkpoint.fileno(), _turns()),
            )
        if why:
            raise CannotSnapshot(why)

    def rely(self) -> None:
        """Note that the object now exists only in this process."""
        self._fate.relied = True

    # -- calls --------------------------------------------------------------------------------

    def do(self, deed: CallRecord) -> CallOutcome:
        """See `Elsewhere`."""
        outcome: CallOutcome = self._request("do", deed)
        return outcome

    def ask(self, method: str, payload: bytes, reading: Reading) -> Reply:
        """See `Elsewhere`. For a query that takes long, the reply is a `Later`."""
        asked = "ask", method, payload, tuple(reading.position), reading.stamp
        said, files = self._exchange(asked)
        if isinstance(said, Reply):
            return said
        if not files:
            return Reply(ERROR, describe(OperationFailed(_NO_FILES)))
        return Later(Status.RESULT, ForkResult(said, *files))

    def again(self, deeds: Sequence[CallRecord]) -> None:
        """Repeat calls that have succeeded in the citizen's process."""
        self.due = self._request("again", deeds)

    def upgrade(self, successor: tuple[Any, ...], deed: CallRecord) -> tuple[CallOutcome, bytes]:
        """See `Elsewhere`."""
        outcome, checkpoint = self._request("upgrade", successor, deed)
        if checkpoint:
            self.due = outcome.due
        return outcome, checkpoint

    def aside(self, what: str) -> Callable[[], bytes]:
        """See `Elsewhere`. The work is done in a copy of the process."""
        said, files = self._exchange(("aside", what))
        if isinstance(said, str):
            raise CannotSnapshot(f"the process of {self._name!r} cannot be forked: {said}")
        if not files:
            raise CannotSnapshot(_NO_FILES)
        return ForkResult(said, *files).read

    def _request(self, *message: Any, files: Sequence[int] = ()) -> Any:
        return self._exchange(message, files)[0]

    def _exchange(self, message: Any, files: Sequence[int] = ()) -> tuple[Any, list[int]]:
        with self._lock:
            try:
                self._channel.send(message, files)
                return self._channel.receive()
            except (EOFError, OSError) as error:
                self._fate.gone()
                raise ConnectionError(f"the process of {self._name!r} has ended") from error


def load_remote(name: str, snapshot: dict[str, Any]) -> ProcessProxy | None:
    """See `Hosted.load_apart`. Returns None if the process cannot be started."""
    try:
        apart = ProcessProxy(name, snapshot)
    except CannotSnapshot:
        raise
    except Exception as error:  # noqa: BLE001 - the system may lack anything that this needs
        log.warning("%r stays in the citizen's process, though it is large: %s", name, error)
        return None
    apart.rely()
    return apart


class _Fate:
    """Handles the end of an object's process."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.relied = False

    def gone(self) -> None:
        """The process has ended. If the object is `relied` upon, this process ends, too: a citizen
        without one of its objects would have a wrong state."""
        if self.relied:
            log.critical("the process of the object %r has ended: so does this one", self.name)
            os._exit(1)


def _start(name: str, fate: _Fate, owner: ProcessProxy) -> Channel:
    """Start the process, and return the connection to it. It ends when `owner` is deleted."""
    ours, theirs = socket.socketpair()
    try:
        alive, holds = os.pipe()
    except OSError:
        ours.close()
        theirs.close()
        raise
    limit = str(sys.getrecursionlimit())
    files = theirs.fileno(), alive
    try:
        process = subprocess.Popen(
            [sys.executable, "-u", "-c", _PROGRAM, *map(str, files), limit, f"object {name}"],
            stdin=subprocess.DEVNULL,
            pass_fds=files,
            start_new_session=True,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
        )
    except BaseException:
        ours.close()
        os.close(holds)
        raise
    finally:
        theirs.close()
        os.close(alive)
    channel = Channel(ours)
    weakref.finalize(owner, _let_go, fate, channel, holds)
    threading.Thread(
        target=_watch, args=(process, fate), name=f"object {name}", daemon=True
    ).start()
    return channel


def _let_go(fate: _Fate, channel: Channel, holds: int) -> None:
    fate.relied = False
    channel.close()
    os.close(holds)


def _watch(process: subprocess.Popen[bytes], fate: _Fate) -> None:
    process.wait()
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: only zombies are left
        os.killpg(process.pid, signal.SIGKILL)
    time.sleep(_ENDING_S)
    fate.gone()


@functools.cache
def _turns() -> int:
    """A file that the copies of all objects' processes lock, so that only one of them works at a
    time."""
    return anonymous_file()
