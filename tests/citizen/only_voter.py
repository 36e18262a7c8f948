"""The only citizen of a stored island, without Ray. Its rows are idempotency keys."""

import shutil
import threading
from contextlib import contextmanager
from types import SimpleNamespace

from paxos_ray.citizen.endpoints import CitizenEndpoints
from paxos_ray.machines.operations import encode_batch, encode_open, with_key
from paxos_ray.wire.codec import seal
from paxos_ray.wire.messages import WRITE, RelayedCall
from paxos_ray.wire.reports import Identity
from paxos_ray.wire.settings import Limits, Settings, TargetSize
from tests.citizen.requesting import report_of
from tests.support.soon import SOON_S, until

DAY_MS = 86_400_000
KEYS_PER_CALL = 20


class OnlyVoter:
    """A citizen in this process. It makes checkpoints only when a test asks for them."""

    def __init__(self, directory, started, returns=False):
        self._directory = directory
        self._started = started
        identity = Identity("founder", "republic", "republic", founder=True, returns=returns)
        settings = Settings(storage=str(directory), limits=Limits(cache_bytes=20_000))
        self.endpoints = CitizenEndpoints(identity, settings, TargetSize(1, 1))
        started.append(self)
        self.state = self.endpoints.citizen.state
        self.persistence = self.endpoints.citizen.persistence
        self.persistence.checkpoint_if_due = lambda: None
        self.calls = 0
        self.results = []
        self._keys = 0
        if not returns:
            self.open_session()

    def open_session(self):
        until(lambda: self.turn() and self.state.legislator.inspect().role == "writer")
        self._write(encode_open(DAY_MS))
        until(self.has_answered_all)
        self._session = self.replica.applied

    @property
    def replica(self):
        return self.state.applied_log.replica

    def turn(self, calls=None):
        result = self.endpoints.citizen.take_calls("coordinator", 0, calls)
        self.results += result.results
        return result

    def has_answered_all(self):
        self.turn()
        return len(self.results) == self.calls

    def _write(self, body):
        self.calls += 1
        self.turn(seal([RelayedCall(self.calls, WRITE, body)]))

    def add_keys(self, calls=10):
        for _ in range(calls):
            keys = range(self._keys, self._keys + KEYS_PER_CALL)
            batch = [with_key(("sold", "increment", (1,)), str(key), DAY_MS, b"") for key in keys]
            self._write(encode_batch(self._session, self._keys + 1, self._keys, batch))
            self._keys += KEYS_PER_CALL

    def convert(self):
        self.add_keys()
        self.endpoints.save()
        assert self.replica.is_in_file

    def digest(self):
        found = report_of(self.endpoints, with_digest=True).digest
        assert found is not None
        return found

    @contextmanager
    def held_up(self):
        """The thread of the state file begins no job meanwhile."""
        go_on = threading.Event()
        self.state.state_file.submit(lambda: go_on.wait(SOON_S))
        try:
            yield
        finally:
            go_on.set()

    def copy_files(self):
        """Returns a directory with the files that a kill would leave now."""
        copy = self._directory.with_name(f"{self._directory.name}+{len(self._started)}")
        with self.persistence.disk._file_lock:
            return shutil.copytree(self._directory, copy, ignore=shutil.ignore_patterns("*-shm"))

    def restart_from(self, directory):
        return OnlyVoter(directory, self._started, returns=True)

    def killed_in_a_checkpoint(self, monkeypatch, owner, name):
        """The citizen that starts after a kill just before the first call of this method."""
        method = getattr(owner, name)
        left = []

        def copy_and_call(*arguments):
            if not left:
                left.append(self.copy_files())
            return method(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(owner, name, copy_and_call)
            self.endpoints.save()
        return self.restart_from(*left)


def do_without_ray(monkeypatch):
    no_ray = SimpleNamespace(get_node_id=lambda: "node", worker=SimpleNamespace(mode=None))
    monkeypatch.setattr("ray.get_runtime_context", lambda: no_ray)
    monkeypatch.setattr("ray.util.get_node_ip_address", lambda: "127.0.0.1")
    monkeypatch.setattr("paxos_ray.citizen.endpoints.own_address", lambda: None)
