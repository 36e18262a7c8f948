"""Makes the nodes of Ray that the tests start take less processor time.

It imports nothing else of the tests, so that programs with any release can load it by its path.

    python tests/support/lean_node.py PROGRAM ARGUMENTS…

runs a program that starts its own Ray, on a lean node.
"""

from __future__ import annotations

import contextlib
import os
import runpy
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

HOOK = f"{__name__}.make_lean"
"""For `ray start`, as the environment variable `RAY_START_HOOK`."""

PYTHON = "_build_python_executable_command_memory_profileable"
"""The function of `ray._private.services` that says how to run the programs of a node."""

HERE = Path(__file__).parent

LEAN_PYTHON = [sys.executable, __file__]
"""The command that runs a program with a Ray of its own."""

QUIET = {
    "enable_metrics_collection": False,
    "event_stats": False,
    "task_events_report_interval_ms": 0,
}
"""Settings that stop Ray from collecting figures for the dashboard, which does not run."""


def make_lean(parameters: Any, head: bool = True) -> None:
    """Have a node fork its workers, see `forked_worker`, and start neither the dashboard nor its
    agent, see `idle_agent`. `parameters` are the `RayParams` of the node. The other nodes get their
    settings from the `head`."""
    from ray._private import ray_constants, services

    if sys.platform == "linux":  # macOS's system libraries are not safe to use after a fork
        parameters.setup_worker_path = str(HERE / "forked_worker.py")
    parameters.ray_client_server_port = None  # with grpcio, `ray start --head` would serve one
    if head:
        parameters._system_config = QUIET | (parameters._system_config or {})
    python = getattr(services, PYTHON)

    def command(component: str, *arguments: Any, **options: Any) -> list[str]:
        if component == ray_constants.PROCESS_TYPE_DASHBOARD_AGENT:
            return ["sh", str(HERE / "idle_agent.sh")]
        return list(python(component, *arguments, **options))

    setattr(services, PYTHON, command)
    # With `include_dashboard=False`, Ray still starts its process, only for usage statistics.
    services.start_api_server = lambda *_, **__: ("", None)


@contextlib.contextmanager
def lean_init(head: bool = True) -> Iterator[None]:
    """A context in which `ray.init` starts a lean node. Ray has no public options for this."""
    parameter: Any = import_module("ray._private.parameter")
    services: Any = import_module("ray._private.services")
    made, python, server = parameter.RayParams, getattr(services, PYTHON), services.start_api_server

    def lean(**given: Any) -> Any:
        parameters = made(**given, include_log_monitor=False, no_monitor=True)
        make_lean(parameters, head)
        return parameters

    parameter.RayParams = lean
    try:
        yield
    finally:
        parameter.RayParams, services.start_api_server = made, server
        setattr(services, PYTHON, python)


def skip_disassembly() -> None:
    """Stop Ray from disassembling each class of actors that this process uses. That takes a tenth
    of a second for a citizen, and gives a hash that Ray stores and never reads."""
    manager: Any = import_module("ray._private.function_manager").FunctionActorManager
    manager.compute_collision_identifier = lambda *_: b""


if __name__ == "__main__":
    del sys.argv[0]
    sys.path[0] = os.path.dirname(os.path.realpath(sys.argv[0]))
    os.environ.setdefault("WORKER_ORIGINS", "1")  # one program has few workers
    os.environ.setdefault("RAY_prestart_worker_first_driver", "0")
    # At Ray's default of 15, workers get almost no time beside busy processes.
    os.environ.setdefault("RAY_worker_niceness", "1")
    skip_disassembly()
    with lean_init():
        runpy.run_path(sys.argv[0], run_name="__main__")
