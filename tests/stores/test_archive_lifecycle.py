"""The start and the exit of a program whose archive is on a real S3 server."""

import os
import subprocess
import sys

import pytest

import paxos_ray
from paxos_ray import StorageError
from paxos_ray.island.archives import access
from tests.support.soon import SOON_S

pytestmark = pytest.mark.slow

PROGRAM = """
import multiprocessing as mp, os, signal, sys, threading, time
import paxos_ray

def start():
    return paxos_ray.embed("shop", storage="state", archive=sys.argv[1]).counter("sold")
"""

ENDINGS = {
    "return": "start().increment()",
    "signal": "start().increment(); os.kill(os.getpid(), signal.SIGTERM); time.sleep(100)",
    # By then, the cached address of the server has expired and its connections have closed.
    "thread": "threading.Timer(16, start().increment).start()",
    "fork": "mp.get_context('fork').Process(target=lambda: start().increment()).start()",
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_archive_is_complete_after_an_exit(s3, tmp_path, ending):
    url = f"{s3.url}/shop"
    by_name = {
        name: value.replace("//127.0.0.1", "//localhost") for name, value in os.environ.items()
    }
    command = [sys.executable, "-c", PROGRAM + ENDINGS[ending], url]
    ended = subprocess.run(
        command, cwd=tmp_path, env=by_name, capture_output=True, text=True, timeout=2 * SOON_S
    )
    assert not ended.stderr
    copy = paxos_ray.embed("copy", storage=tmp_path, from_backup=url)
    try:
        assert copy.counter("sold").value() == 1
    finally:
        copy.shutdown()


HUNG_EXIT = """
sold = start()
while paxos_ray.attach("shop").status().archive.position is None:
    time.sleep(0.1)
from paxos_ray.embedding import program
program.ARCHIVE_TIMEOUT_S = 1
input("ready\\n")
sold.increment()
"""


def test_an_exit_says_what_a_hung_store_is_missing(s3, tmp_path):
    command = [sys.executable, "-c", PROGRAM + HUNG_EXIT, f"{s3.url}/shop"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, cwd=tmp_path, text=True, **pipes) as program:
        program.stdout.readline()
        s3.hang()
        _, errors = program.communicate("\n", timeout=SOON_S)
    assert "may be missing the writes after position" in errors


@pytest.mark.parametrize("fault", ["stop", "hang"])
def test_a_start_during_an_outage_says_how_to_continue(s3, tmp_path, monkeypatch, fault):
    options = {"storage": tmp_path, "archive": f"{s3.url}/shop"}
    paxos_ray.embed("shop", **options).shutdown()
    getattr(s3, fault)()
    with monkeypatch.context() as patch:
        patch.setattr(access, "START_TIMEOUT_S", 1.0, raising=False)
        with pytest.raises(StorageError, match="start without the archive"):
            paxos_ray.embed("shop", **options)
        with pytest.raises(StorageError):
            paxos_ray.embed("shop", **options | {"storage": tmp_path / "new"}, auto_restore=True)
    paxos_ray.embed("shop", storage=tmp_path, archive=False).shutdown()
    s3.resume()
    paxos_ray.embed("shop", **options).shutdown()


def test_a_missing_bucket_is_not_an_empty_archive(s3, tmp_path):
    with pytest.raises(StorageError, match=r"bucket.*misspelled"):
        paxos_ray.embed("shop", storage=tmp_path, archive="s3://misspelled/shop", auto_restore=True)
