"""Runs `paxos-ray` in a separate process, and finds its child processes."""

import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

from tests.support.soon import until

LOCK_PROGRAM = """
import contextlib, sys
from paxos_ray import testing
from paxos_ray.cli import main
from paxos_ray.cli.commands import lock
island = testing.island()
lock.cluster.running, lock.secret.attach = lambda _: contextlib.nullcontext(), lambda _: island
lock.session_s = lambda _: float(sys.argv[1])
main(["lock", "shop", "till", "--grace", "0.2", "--", "sh", "-c", sys.argv[2]])
"""


class EndedProcess(NamedTuple):
    """The exit code and the output of a process, and the ids of its child processes."""

    code: int
    out: str
    children: list[int]


def run_and_signal(
    number: signal.Signals, children: int, *arguments: str, module: str = "paxos_ray.cli"
) -> EndedProcess:
    """Run `module` with `arguments`. Send it the signal `number` once it has `children` child
    processes."""
    command = [sys.executable, "-m", module, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as ran:
        listed = Path(f"/proc/{ran.pid}/task/{ran.pid}/children")
        until(lambda: len(listed.read_text().split()) == children)
        child_pids = [int(child) for child in listed.read_text().split()]
        ran.send_signal(number)
        assert ran.stdout is not None
        output = ran.stdout.read()
        return EndedProcess(ran.wait(60), output, child_pids)


def is_running(pid: int) -> bool:
    """Whether the process is running. A zombie has ended."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except FileNotFoundError, ProcessLookupError:
        return False
    return state != "Z"
