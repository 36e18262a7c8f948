"""Reduces the CPU usage of the Ray nodes that the tests start.

This module imports no other test code, so programs using any release can load it by path. To use a
lean node for a program that starts its own Ray, run:

    python tests/support/lean_node.py PROGRAM ARGUMENTS…
"""

import contextlib
import os
import runpy
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

HOOK = f"{__name__}.make_lean"
"""The value of the `RAY_START_HOOK` environment variable for `ray start`."""

PYTHON = "_build_python_executable_command_memory_profileable"
"""The function in `ray._private.services` that builds the command for a node's programs."""

HERE = Path(__file__).parent

LEAN_PYTHON = [sys.executable, __file__]
"""The command for running a program that starts its own Ray."""

QUIET = {
    "enable_metrics_collection": False,
    "event_stats": False,
    "task_events_report_interval_ms": 0,
}
"""Settings that stop Ray from collecting metrics for the dashboard, which is not running."""


def make_lean(parameters: Any, head: bool = True) -> None:
    """Configure a node to fork its workers and skip the dashboard and its agent.

    See `forked_worker` and `idle_agent`. `parameters` is the node's `RayParams`. Other nodes
    inherit their settings from the head.
    """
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
    # Even with `include_dashboard=False`, Ray starts the dashboard process for usage statistics.
    services.start_api_server = lambda *_, **__: ("", None)


@contextlib.contextmanager
def lean_init(head: bool = True) -> Iterator[None]:
    """Make `ray.init` start a lean node within the context. Ray has no public options for this."""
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
    """Stop Ray from disassembling every actor class that this process uses.

    Disassembly takes 0.1 s for a citizen and produces a hash that Ray stores but never reads.
    """
    manager: Any = import_module("ray._private.function_manager").FunctionActorManager
    manager.compute_collision_identifier = lambda *_: b""


if __name__ == "__main__":
    del sys.argv[0]
    sys.path[0] = os.path.dirname(os.path.realpath(sys.argv[0]))
    os.environ.setdefault("WORKER_ORIGINS", "1")  # one program has few workers
    os.environ.setdefault("RAY_prestart_worker_first_driver", "0")
    # At Ray's default niceness of 15, busy processes starve the workers of CPU.
    os.environ.setdefault("RAY_worker_niceness", "1")
    skip_disassembly()
    with lean_init():
        runpy.run_path(sys.argv[0], run_name="__main__")
