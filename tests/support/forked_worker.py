"""Replaces Ray's `setup_worker.py` with a fork server.

Each worker is forked from an origin: a process that has already imported the modules that all
workers need. The tests start more than a thousand workers, and these imports would otherwise take
most of their CPU time. Each node has `ORIGINS` origins, so that citizens on the same node still
differ in hash seeds and addresses.
"""

# This program runs once per worker, so it imports only modules that are built in or already loaded.
# Importing others would triple its run time.
import _socket
import marshal
import os
import sys
import time

ORIGINS = int(os.environ.get("WORKER_ORIGINS", "4"))
WITH_PACKAGE = os.environ.get("WORKER_ORIGINS_IMPORT_PACKAGE", "1") == "1"
"""False on a node where the package's release changes, so each worker must import it itself."""

TOOLS = {"__main__", "agents", "chaos", "cli", "pytest_plugin", "simulation", "testing"}
"""The parts of the package that island processes do not import."""

PATCH = os.environ.get("WORKER_PATCH")
"""A function, given as `module:name`, that patches the package for all of the node's workers."""

CONTEXT = "--serialized-runtime-env-context"
NODE_CHECK_INTERVAL_S = 1.0  # how often origins check whether their node has stopped


def main() -> None:
    """Ask an origin to fork this worker, then exit."""
    # A later node on the same machine can reuse a stopped node's name.
    raylet = f"{option(sys.argv, '--raylet-name')}.{os.environ['RAY_RAYLET_PID']}"
    path = f"{raylet}.{os.getpid() % ORIGINS}"
    listening = _socket.socket(_socket.AF_UNIX)
    try:
        listening.bind(path)
    except OSError:  # an origin already exists
        pass
    else:
        listening.listen()
        if not os.fork():
            serve(listening.detach())
    listening.close()
    connected(path).sendall(marshal.dumps((sys.argv[1:], dict(os.environ), os.getcwd())))
    os._exit(0)


def option(arguments: list[str], name: str) -> str:
    """Return the value of a command-line option, or an empty string."""
    return dict(each.split("=", 1) for each in arguments if "=" in each).get(name, "")


def connected(path: str) -> _socket.socket:
    """Connect to an origin, which may be bound to `path` but not yet listening."""
    while True:
        asking = _socket.socket(_socket.AF_UNIX)
        try:
            asking.connect(path)
            return asking
        except ConnectionRefusedError:
            asking.close()
            time.sleep(0.001)


def serve(descriptor: int) -> None:
    """Serve as an origin on the listening socket `descriptor` until the node stops."""
    import gc
    import signal
    import socket

    gc.disable()  # imports leave little garbage
    preload()
    gc.freeze()
    gc.enable()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # keep dead workers from becoming zombies
    listening = socket.socket(fileno=descriptor)
    listening.settimeout(NODE_CHECK_INTERVAL_S)
    while os.path.exists(f"/proc/{os.environ['RAY_RAYLET_PID']}"):
        try:
            asked, _ = listening.accept()
        except TimeoutError:
            continue
        with asked, asked.makefile("rb") as request:
            arguments, environment, folder = marshal.loads(request.read())
        if not os.fork():
            listening.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.setpgid(0, 0)
            os.chdir(folder)
            os.environ.clear()
            os.environ.update(environment)
            work(arguments)
            break
    os._exit(0)


def preload() -> None:
    """Do the imports common to all workers and the setup common to all coordinators."""
    import contextlib
    import pkgutil
    import runpy
    from unittest.mock import Mock

    from ray.util import serialization_addons

    # The `tests` package is not importable on every node.
    runpy.run_path(os.path.join(os.path.dirname(__file__), "lean_node.py"))["skip_disassembly"]()
    serialization_addons.apply(Mock())  # every worker calls this, which triggers more imports
    import_all("ray._common.usage")
    import_all("error_reporter")  # see `startup/sitecustomize.py`
    if "PAXOS_RAY_TEST_JITTER" in os.environ:
        import_all("jitter")
    if WITH_PACKAGE:
        import_all("pytest")
        import_all("paxos_ray")
        with contextlib.suppress(ImportError):  # the package may come with a runtime environment
            from paxos_ray.citizen.actor import CitizenActor
            from paxos_ray.citizen.endpoints import CONCURRENCY_GROUPS
            from paxos_ray.coordinator.deputy import DeputyActor
            from paxos_ray.transport.ray_calls import as_remote

            as_remote(CitizenActor, CONCURRENCY_GROUPS)  # caches its results
            as_remote(DeputyActor)
    if PATCH:
        pkgutil.resolve_name(PATCH)()


def import_all(name: str) -> None:
    """Import a module or a package and all its submodules, except for `TOOLS`."""
    import importlib
    import pkgutil

    try:
        module = importlib.import_module(name)
    except ImportError:  # missing optional dependency; a worker that needs it will report that
        return
    for part in pkgutil.iter_modules(getattr(module, "__path__", [])):
        if part.name not in TOOLS:
            import_all(f"{name}.{part.name}")


def work(arguments: list[str]) -> None:
    """Run as the worker with the given command line.

    If its runtime environment needs a new interpreter, start the worker the way Ray normally does.
    """
    import importlib
    import runpy
    import shlex

    from ray._private.runtime_env.context import RuntimeEnvContext
    from ray._private.utils import update_envs
    from ray.core.generated.common_pb2 import Language

    context = RuntimeEnvContext.deserialize(option(arguments, CONTEXT) or "{}")
    sys.argv[:] = [each for each in arguments if not each.startswith((CONTEXT, "--language"))]
    paths = context.env_vars.get("PYTHONPATH", "").split(os.pathsep)
    paths = [path for path in paths if path and path not in sys.path]
    if needs_interpreter(context, paths):
        context.exec_worker(sys.argv, Language.PYTHON)
    if context.command_prefix:
        os.chdir(*shlex.split(context.command_prefix[1]))
    update_envs(context.env_vars)
    sys.path[:1] = os.path.dirname(sys.argv[0]), *paths
    if not WITH_PACKAGE:
        importlib.invalidate_caches()
    runpy.run_path(sys.argv[0], run_name="__main__")


def needs_interpreter(context, paths: list[str]) -> bool:
    """Return whether a worker's runtime `context` requires a new interpreter.

    That is the case if the context does more than change directory, or if a variable or a module in
    the new `paths` could affect what is already imported.
    """
    import pkgutil

    variables = context.env_vars.keys() - {"RAY_worker_niceness", "PYTHONPATH"}
    return (
        context.py_executable != sys.executable
        or context.command_prefix[::2] not in ([], ["cd", "&&"])
        or any("RAY_" in name or name.startswith("PYTHON") for name in variables)
        or any(module.name in sys.modules for module in pkgutil.iter_modules(paths))
    )


if __name__ == "__main__":
    main()
