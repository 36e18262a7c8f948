"""Seeded drills: a server with an S3 archive exits, is killed, loses its store or its disk,
and rotates its key. Each restore must equal a model at a position no earlier than the one that the
server reported as archived.

A seed fixes the writes and the faults, but not their timing. To run more seeds:

    PAXOS_RAY_DRILLS=100 pytest -n 4 --dist load tests/stores/test_drills.py
"""

# ruff: noqa: T201 - pytest shows the printed history of a failed drill

import os
import random
import select
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from multiprocessing.connection import Listener

import pytest

import paxos_ray
from tests.stores import drill_server
from tests.support.backup_files import new_key
from tests.support.pidfd import pidfd_open, pidfd_send_signal
from tests.support.soon import SOON_S, attempts
from tests.support.stores import running_store

pytestmark = pytest.mark.slow

SEEDS = range(int(os.environ.get("PAXOS_RAY_DRILLS", "6")))
LIVES = 3
KEYS = "abc"


@dataclass
class Write:
    kind: str
    key: str
    number: int
    position: paxos_ray.Position | None = None


def model_after(writes):
    """The expected state. Each write has its own number, so each prefix has its own state."""
    state = {}
    for write in writes:
        if write.kind == "counter":
            state["counter", ""] = state.get(("counter", ""), 0) + write.number
        else:
            state[write.kind, write.key] = write.number
    return state


class Server:
    """A running `drill_server`."""

    def __init__(self, origin):
        with Listener() as listener:
            print(listener.address, file=origin.stdin, flush=True)
            self.connection = listener.accept()
        self._process = pidfd_open(self.connection.recv())

    def send(self, method, *arguments):
        self.connection.send((method, arguments))

    def call(self, method, *arguments):
        self.send(method, *arguments)
        assert self.connection.poll(2 * SOON_S), f"{method} hangs"
        result, error = self.connection.recv()
        assert error is None, error
        return result

    def signal(self, number):
        with suppress(ProcessLookupError):
            pidfd_send_signal(self._process, number)

    def wait(self):
        assert select.select([self._process], [], [], 2 * SOON_S)[0], "the server does not exit"

    def close(self):
        self.signal(signal.SIGKILL)
        self.wait()
        self.connection.close()
        os.close(self._process)


class Drill:
    def __init__(self, seed, store, origin, folder):
        self.random = random.Random(seed)
        self.store, self.origin, self.folder = store, origin, folder
        self.url = f"{store.url}/{seed}"
        self.kinds = ["counter", "map"] * 2 + ["large"] + ["actor"] * (2 if seed % 10 == 1 else 0)
        self.all_keys = [new_key()] if seed % 3 else []
        self.needed_keys = list(self.all_keys)
        self.writes: list[Write] = []
        self.last_number = 0
        # Numbers of writes:
        self.acknowledged = self.archived = self.before_rotation = 0

    def run(self):
        for life in range(LIVES):
            with closing(Server(self.origin)) as server:
                self.start(server)
                for _ in range(self.random.randrange(6)):
                    self.step(server)
                self.end(server)
            self.store.stop()  # discards the requests that a hung store has not received
            self.store.resume()
            if life == LIVES - 1 or self.random.random() < 0.6:
                print("the disk is lost")
                shutil.rmtree(self.folder)
            if self.all_keys and self.random.random() < 0.35:
                print("the key is rotated")
                self.all_keys.append(new_key())
                self.needed_keys.append(self.all_keys[-1])
                self.before_rotation = len(self.writes)
        with closing(Server(self.origin)) as server:
            self.start(server)
            server.call("shutdown")
        private_keys = [key.private for key in self.all_keys]
        assert not paxos_ray.verify(self.url, decrypt_with=private_keys or None).problems

    def start(self, server):
        is_restore = not self.folder.exists()
        options = {"storage": self.folder, "archive": self.url}
        if self.all_keys:
            options["encrypt_to"] = self.all_keys[-1].public
            if is_restore:
                options["decrypt_with"] = [key.private for key in self.needed_keys]
        server.call("start", "actor" in self.kinds, options)
        state = server.call("read", KEYS)
        models = [model_after(self.writes[:count]) for count in range(len(self.writes) + 1)]
        assert state in models, f"the island never had this state: {self.writes}"
        count = models.index(state)
        print(f"started with {count} of {len(self.writes)} writes; {self.archived} were archived")
        assert count >= (self.archived if is_restore else self.acknowledged)
        del self.writes[count:]
        self.acknowledged = count
        self.before_rotation = min(self.before_rotation, count)
        if is_restore:
            self.record_archived(count)

    def step(self, server):
        for _ in range(self.random.randint(1, 4)):
            write = self.next_write()
            write.position = server.call("write", write.kind, write.key, write.number)
            self.acknowledged += 1
        event = self.random.choice(["pause", "pause", "catch up", "stop", "hang", "resume"])
        print(f"{event} after {write}")
        if event == "catch up":
            self.store.resume()
            for _ in attempts(lambda: server.call("archive_status"), pause_s=0.2):
                self.check_status(server)
                if self.archived == self.acknowledged:
                    break
        elif event != "pause":
            getattr(self.store, event)()
        time.sleep(self.random.choice([0, 0.1, 0.5, 1.3]))
        self.check_status(server)

    def end(self, server):
        ending = self.random.choice(["exit", "SIGTERM", "shutdown", "kill", "kill", "kill"])
        print(ending)
        if ending == "kill":
            write = self.next_write()
            server.send("write", write.kind, write.key, write.number)
            time.sleep(self.random.random() / 100)
            return
        self.store.resume()
        if ending == "shutdown":
            server.call("shutdown")
        if ending == "SIGTERM":
            server.signal(signal.SIGTERM)
        else:
            server.connection.close()
        server.wait()
        self.record_archived(self.acknowledged)

    def next_write(self):
        self.last_number += 1
        kind, key = self.random.choice(self.kinds), self.random.choice(KEYS)
        self.writes.append(Write(kind, key, self.last_number))
        return self.writes[-1]

    def check_status(self, server):
        reported = server.call("archive_status").position
        for count, write in enumerate(self.writes, 1):
            if reported and write.position and write.position <= reported:
                self.record_archived(count)

    def record_archived(self, count):
        self.archived = max(self.archived, count)
        if count > self.before_rotation:  # from now on, the new key must suffice
            del self.needed_keys[:-1]


@pytest.fixture(scope="module")
def shared_store(tmp_path_factory):
    with running_store("s3", tmp_path_factory.mktemp("store")) as store:
        yield store


@pytest.fixture(scope="module")
def origin(shared_store, tmp_path_factory):
    """The process that forks the servers."""
    folder = tmp_path_factory.mktemp("program")
    command = [sys.executable, shutil.copy(drill_server.__file__, folder)]
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, text=True) as process:
        yield process


@pytest.mark.may_log("Task exception was never retrieved: aiohttp")  # when a connection drops
@pytest.mark.parametrize("seed", SEEDS)
def test_a_restore_has_every_write_that_was_reported_as_archived(
    seed, shared_store, origin, tmp_path
):
    shared_store.resume()
    Drill(seed, shared_store, origin, tmp_path / "state").run()
