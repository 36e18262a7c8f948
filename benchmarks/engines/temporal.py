"""Temporal's development server on SQLite, with the client and the worker in this process.

The server listens on loopback. Its web UI and its online version check are disabled. SQLite uses a
write-ahead log and syncs every commit.
"""

import asyncio
import shutil
from contextlib import AsyncExitStack, ExitStack
from datetime import timedelta
from functools import cache, partial
from importlib import import_module
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from secrets import token_hex
from subprocess import check_output
from typing import Any

from benchmarks.engines.engine import Engine, with_coroutines
from benchmarks.peers.system import HOST, PATIENCE_S, Server, free_ports, wait_for

INSTALL = "pip install temporalio, and put the Temporal CLI on the PATH"

_TASK_QUEUE = "benchmark"


def installed() -> bool:
    """Return whether both the CLI and the Python SDK are installed."""
    return bool(shutil.which("temporal") and find_spec("temporalio"))


def versions() -> str:
    """Return the versions of the CLI, its server and the SDK."""
    cli = check_output(["temporal", "--version"], text=True).strip()
    return f"{cli}, SDK {version('temporalio')}"


def start(stack: ExitStack, directory: Path, _keep_s: float, local: bool) -> Engine:
    """Start Temporal with regular or `local` activities.

    Its shortest retention period is longer than the benchmark, so nothing expires.
    """
    runner = stack.enter_context(asyncio.Runner())
    server = Temporal(stack, directory, runner)
    return Engine(with_coroutines(runner, partial(server.run, local=local)))


async def echo(number: int) -> int:
    """The activity."""
    return number


class Chain:
    """The workflow. `_decorate` applies the decorators, because the SDK may not be installed."""

    async def run(self, steps: int, local: bool) -> None:
        """Execute `steps` activities sequentially."""
        workflow = import_module("temporalio.workflow")
        execute = workflow.execute_local_activity if local else workflow.execute_activity
        for number in range(steps):
            await execute(echo, number, start_to_close_timeout=timedelta(seconds=PATIENCE_S))


class Temporal:
    """A server, a client and a worker, which stop when `stack` is closed."""

    def __init__(self, stack: ExitStack, directory: Path, runner: asyncio.Runner) -> None:
        (port,) = free_ports(1)
        command = [
            *("temporal", "server", "start-dev", "--headless", "--log-level", "error"),
            *("--ip", HOST, "--port", str(port), "--db-filename", str(directory / "temporal.db")),
            *("--sqlite-pragma", "journal_mode=wal", "--sqlite-pragma", "synchronous=full"),
            *("--dynamic-config-value", "frontend.enableServerVersionCheck=false"),
            *("--dynamic-config-value", "system.enableActivityEagerExecution=true"),
            # The default polling rate would throttle task dispatch.
            *("--dynamic-config-value", "history.transferProcessorMaxPollRPS=1000"),
        ]
        server = Server(stack, directory, "temporal", command)
        self._client = wait_for(lambda: runner.run(_connect(port)), [server])
        worker_stack = AsyncExitStack()
        stack.callback(lambda: runner.run(worker_stack.aclose()))
        runner.run(self._start_worker(worker_stack))

    async def run(self, steps: int, local: bool) -> None:
        """Run one workflow to completion, with regular or `local` activities."""
        await self._client.execute_workflow(
            Chain.run,
            args=[steps, local],
            id=token_hex(16),
            task_queue=_TASK_QUEUE,
            request_eager_start=True,
        )

    async def _start_worker(self, stack: AsyncExitStack) -> None:
        _decorate()
        worker = import_module("temporalio.worker").Worker(
            self._client,
            task_queue=_TASK_QUEUE,
            workflows=[Chain],
            activities=[echo],
        )
        await stack.enter_async_context(worker)


@cache
def _decorate() -> None:
    """Declare the workflow and the activity, which the SDK allows only once."""
    workflow = import_module("temporalio.workflow")
    workflow.run(Chain.run)
    workflow.defn(sandboxed=False)(Chain)
    import_module("temporalio.activity").defn(echo)


async def _connect(port: int) -> Any:
    """Return a client, or None if the server is not ready yet."""
    try:
        return await import_module("temporalio.client").Client.connect(f"{HOST}:{port}")
    except RuntimeError:
        return None
