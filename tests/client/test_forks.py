"""Forks while the clients' event loop is working."""

import subprocess
import sys
import textwrap

import pytest

from tests.support.soon import SOON_S

HEAD = f"""
import os, threading, time
from paxos_ray.client import event_loop
from paxos_ray.client.event_loop import shared_loop

event_loop.FORK_TIMEOUT_S = {10 * SOON_S}
loop, lock, is_locked = shared_loop(), threading.Lock(), threading.Event()

def work():
    with lock:
        is_locked.set()
        time.sleep(0.2)

def child_inherits_the_lock():
    if os.fork() == 0:
        os._exit(lock.locked())
    return os.wait()[1] != 0

def check_that_the_loop_runs():
    has_run = threading.Event()
    loop.call_soon_threadsafe(has_run.set)
    has_run.wait()
"""


def run(source):
    program = HEAD + textwrap.dedent(source) + "check_that_the_loop_runs()"
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=SOON_S)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_child_does_not_inherit_a_lock_that_the_loop_holds():
    run("""
        loop.call_soon_threadsafe(work)
        is_locked.wait()
        assert not child_inherits_the_lock()
    """)


def test_a_child_does_not_inherit_a_lock_from_the_lookup_of_a_gateway():
    run("""
        import socket, paxos_ray
        socket.getaddrinfo = lambda *_: work() or []
        shop = paxos_ray.attach("shop", address="paxos-ray://localhost:1", secret="s" * 32)
        shop.actors("orders")["ann"].add  # starts connecting
        is_locked.wait()
        assert not child_inherits_the_lock()
    """)


def test_a_blocked_loop_does_not_prevent_a_fork():
    run("""
        event_loop.FORK_TIMEOUT_S = 0.05
        lock.acquire()
        loop.call_soon_threadsafe(lock.acquire)
        assert child_inherits_the_lock()
        lock.release()
    """)


@pytest.mark.parametrize(
    "start", ["loop.call_soon_threadsafe(fork)", "Thread(target=fork).start()"]
)
def test_any_thread_can_fork(start):
    run(f"""
        from threading import Semaphore, Thread
        forked = Semaphore(0)
        def fork():
            os.waitpid(os.fork() or os._exit(0), 0)
            forked.release()
        for _ in range(8):
            {start}
        for _ in range(8):
            forked.acquire()
    """)
