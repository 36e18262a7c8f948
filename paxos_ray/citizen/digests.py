"""Computes point-in-time digests of a citizen's state while the citizen keeps running."""

import pickle
import time
from collections.abc import Callable, Generator, Iterable, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING

from paxos_ray.citizen.fork import start_in_fork
from paxos_ray.citizen.state_file import OwnStateFile
from paxos_ray.machines.replica.registry import DEPLOYED
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.values.digest import digest
from paxos_ray.serving.pauses import with_pauses
from paxos_ray.wire.reports import Digests

if TYPE_CHECKING:
    from paxos_ray.machines.classes.deployed_object import DeployedObject

_PAUSE_RATIO = 3.0  # pause time divided by the time spent in steps
_FILE_PAUSE_RATIO = 0.5  # the state file's next checkpoint waits for the digest


class DigestMaker:
    """Computes digests of the state as of this object's creation.

    The constructor must be called with the citizen's lock held. It raises `OSError` or
    `CannotSnapshot` if it cannot start a process.
    """

    def __init__(
        self, replica: Replica, state_file: OwnStateFile | None = None, may_fork: bool = True
    ) -> None:
        kinds = replica.objects()
        objects = [replica.deployed(name) for name in kinds if kinds[name] == DEPLOYED]
        large = [deployed for deployed in objects if deployed.has_slow_digest]
        self._rest: Callable[[], Digests]
        # Digests of standard objects are computed in small steps, and most are already cached.
        if state_file is not None and replica.is_in_file:
            steps = replica.digesting()
            self._rest = state_file.submit(lambda: _in_steps(steps, _FILE_PAUSE_RATIO)).result
        else:
            self._rest = partial(_in_steps, replica.digesting(), _PAUSE_RATIO)
        local = [deployed for deployed in large if deployed.process is None]
        states: Callable[[], Mapping[str, bytes]] = dict
        if local:
            start = _start_in_fork if may_fork else _run_now
            states = cache(start(partial(_state_digests, local)))
        self._large = [_LargeObjectDigest(deployed, states) for deployed in large]

    def make(self) -> Digests:
        """Compute the digests. This is slow, so call it in a separate thread.

        Raises `CannotSnapshot` and propagates errors from the objects' processes.
        """
        parts, took_s = self._rest()
        began = time.monotonic()
        for part in self._large:
            parts[part.deployed.name] = digest((DEPLOYED, part.compute()))
        return Digests(parts, took_s + time.monotonic() - began)

    def store(self) -> None:
        """Cache the digests of large objects that have not changed in the meantime.

        The caller must hold the lock.
        """
        for part in self._large:
            part.store()


class _LargeObjectDigest:
    """The digest of one large object.

    The digest is computed in the object's own process. If the object lives in this process,
    `states` computes it in a fork.
    """

    def __init__(self, deployed: DeployedObject, states: Callable[[], Mapping[str, bytes]]) -> None:
        self.deployed = deployed
        self._as_of = deployed.checkpoints.journal, len(deployed.checkpoints.journal)
        self._with_class = deployed.digest_function()
        self._known = deployed.known_digest
        self._state = b""
        self._wait: Callable[[], bytes] = lambda: states()[deployed.name]
        if self._known is None and deployed.process is not None:
            self._wait = deployed.process.start_digest()

    def compute(self) -> bytes:
        if self._known is not None:
            return self._known
        self._state = self._wait()
        return self._with_class(self._state)

    def store(self) -> None:
        journal, length = self._as_of
        if (
            self._known is None
            and self.deployed.checkpoints.journal is journal
            and len(journal) == length
        ):
            self.deployed.remember_digest(self._state)


def _start_in_fork[T](work: Callable[[], T]) -> Callable[[], T]:
    """Run `work` in a forked process and return a function that waits for the result."""
    wait = start_in_fork(lambda: pickle.dumps(work()))

    def result() -> T:
        value: T = pickle.loads(wait())
        return value

    return result


def _run_now[T](work: Callable[[], T]) -> Callable[[], T]:
    """Run `work` inline, in place of `_start_in_fork`, when the process must not fork."""
    result = work()
    return lambda: result


def _state_digests(objects: Iterable[DeployedObject]) -> dict[str, bytes]:
    return {deployed.name: deployed.digest_state() for deployed in objects}


def _in_steps(steps: Generator[None, None, dict[str, str]], pause_ratio: float) -> Digests:
    """Digest all objects except the large ones, pausing between steps."""
    began = time.thread_time()
    parts = with_pauses(steps, pause_ratio)
    return Digests(parts, time.thread_time() - began)
