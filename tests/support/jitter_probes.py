"""Tests that record their processes' pauses. `tests/test_jitter.py` runs them with `--jitter`."""

import asyncio
import contextlib
import json
import subprocess
import sys
import threading
import traceback
from pathlib import Path

import pytest
import ray

from tests.support.fake_cluster import SimulatedLoop
from tests.support.forked_program import run_program

# This is a string so that any process can run it without importing the tests.
PROBE = """
import asyncio, contextlib, queue, sys, threading

def pauses_of(operation):
    "Repeat an operation, and return the repetition and the length of each pause."
    jitter, pauses = sys.modules["jitter"], []
    sleep, jitter.sleep = jitter.sleep, lambda seconds: pauses.append((repetition, seconds))
    for repetition in range(1_000):
        operation()
    jitter.sleep = sleep
    return pauses

def iterate(loop):
    loop.stop()
    loop.run_forever()

def run_thread():
    thread = threading.Thread()
    thread.start()
    thread.join()

def probe():
    if "jitter" not in sys.modules:
        return None
    with contextlib.closing(asyncio.SelectorEventLoop()) as loop:
        return {
            "iteration": pauses_of(lambda: iterate(loop)),
            "callback": pauses_of(lambda: loop.call_soon_threadsafe(int)),
            "event": pauses_of(threading.Event().set),
            "queue": pauses_of(lambda: queue.Queue().put(1)),
            "thread": pauses_of(run_thread),
        }
"""
PROGRAM = f"{PROBE}\nimport json; print(json.dumps(probe()))"


@pytest.fixture
def record(tmp_path):
    return lambda name, value: (tmp_path / f"{name}.json").write_text(json.dumps(value))


def evaluate(expression, **names):
    exec(PROBE, names)
    return eval(expression, names)


def test_in_a_subprocess(record):
    record("subprocess", json.loads(subprocess.check_output([sys.executable, "-c", PROGRAM])))


def test_in_pytest(record):
    record("pytest", evaluate("probe()"))


def test_in_a_forked_program(record):
    for name in ("forked_program", "second_fork"):
        record(name, json.loads(run_program(PROGRAM).stdout))


def test_in_virtual_time(record):
    with contextlib.closing(SimulatedLoop()) as loop:
        record("virtual_time", evaluate("pauses_of(lambda: iterate(loop))", loop=loop))


def test_the_stack(record):
    async def record_stack():
        record("stack", [Path(frame.filename).name for frame in traceback.extract_stack()])

    thread = threading.Thread(target=asyncio.run, args=[record_stack()])
    thread.start()
    thread.join()


def test_on_ray(cluster, record):
    task = ray.remote(lambda: evaluate("probe()"))
    record("forked_worker", ray.get(task.remote()))
    fresh = {"env_vars": {"PYTHONHASHSEED": "1"}}  # see `forked_worker.needs_interpreter`
    record("fresh_worker", ray.get(task.options(runtime_env=fresh).remote()))
