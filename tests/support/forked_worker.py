"""Runs in place of Ray's `setup_worker.py`, and forks each worker from a process that has already
imported what all workers import.

The tests start more than a thousand workers, and these imports would be most of their processor
time. There are `ORIGINS` such processes for each node, so that citizens on the same node still
differ in hash seeds and addresses.
"""

from __future__ import annotations

import gc
import json
import os
import pickle
import runpy
import signal
import socket
import sys
import time

ORIGINS = int(os.environ.get("WORKER_ORIGINS", "4"))
CONTEXT = "--serialized-runtime-env-context"
NODE_CHECK_INTERVAL_S = 1.0  # how often the origins check whether their node has ended


def main() -> None:
    """Have this worker forked, and end. A worker that needs more of its runtime environment than a
    priority is started in Ray's own way."""
    given = dict(each.split("=", 1) for each in sys.argv if "=" in each)
    context = json.loads(given.get(CONTEXT, "{}"))
    variables = context.get("env_vars", {})
    if context.get("command_prefix") or variables.keys() - {"RAY_worker_niceness"}:
        setup = os.path.join(os.path.dirname(sys.argv[1]), "setup_worker.py")
        os.execv(sys.executable, [sys.executable, setup, *sys.argv[1:]])
    arguments = [each for each in sys.argv[2:] if not each.startswith((CONTEXT, "--language"))]
    path = f"{given['--raylet-name']}.{os.getpid() % ORIGINS}"
    with socket.socket(socket.AF_UNIX) as listening:
        try:
            listening.bind(path)
        except OSError:  # there is an origin already
            pass
        else:
            listening.listen()
            if not os.fork():
                serve(listening)
    with connected(path) as asking, asking.makefile("wb") as request:
        pickle.dump((arguments, os.environ | variables, os.getcwd()), request)


def connected(path: str) -> socket.socket:
    """A connection to an origin, which may have been bound to `path`, but not listen yet."""
    while True:
        asking = socket.socket(socket.AF_UNIX)
        try:
            asking.connect(path)
            return asking
        except ConnectionRefusedError:
            asking.close()
            time.sleep(0.001)


def serve(listening: socket.socket) -> None:
    """Be an origin until the node ends."""
    import importlib
    import pkgutil
    from unittest.mock import Mock

    import pytest  # noqa: F401
    import ray._private.workers.default_worker as worker
    from ray.util import serialization_addons

    import paxos_ray

    for package in ("coordinator", "handles", "island"):
        for module in pkgutil.iter_modules([os.path.join(paxos_ray.__path__[0], package)]):
            importlib.import_module(f"paxos_ray.{package}.{module.name}")

    serialization_addons.apply(Mock())  # each worker does so, which imports more

    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # dead workers do not stay as zombies
    listening.settimeout(NODE_CHECK_INTERVAL_S)
    while os.path.exists(f"/proc/{os.environ['RAY_RAYLET_PID']}"):
        try:
            asked, _ = listening.accept()
        except TimeoutError:
            continue
        with asked, asked.makefile("rb") as request:
            arguments, environment, folder = pickle.load(request)
        if not os.fork():
            listening.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.setpgid(0, 0)
            os.chdir(folder)
            os.environ.clear()
            os.environ.update(environment)
            sys.argv[:] = [worker.__file__, *arguments]
            sys.path[0] = os.path.dirname(worker.__file__)
            runpy.run_path(worker.__file__, run_name="__main__")
            break
    os._exit(0)


if __name__ == "__main__":
    main()
