"""Commands exit without a traceback if they are interrupted, or if nobody reads their output."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from tests.recording import stories

ROOT = Path(__file__).resolve().parents[2]

# A program that sends SIGINT to itself just before it imports a certain module.
INTERRUPTED = """
import os, signal, sys

class Interrupter:
    def find_spec(self, name, path=None, target=None):
        if name == "{module}":
            sys.meta_path.remove(self)
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupter())
sys.argv = ["paxos-ray", *{arguments!r}]
from paxos_ray.cli import main
main()
"""
COMMANDS = {
    "status": ["status"],
    "launch": ["launch", "harbour", "--address", "local"],
    "scale": ["scale", "harbour", "3"],
    "log": ["log", "harbour"],
    "chaos": ["chaos", "harbour"],
    "increment": ["counter", "increment", "harbour", "ships"],
}


def start(*arguments: str, **options: Any) -> subprocess.Popen[str]:
    """Start `paxos-ray` in a separate process."""
    command = [sys.executable, "-m", "paxos_ray.cli", *arguments]
    return subprocess.Popen(command, cwd=ROOT, text=True, **options)


def interrupted(module: str, arguments: list[str]) -> tuple[int, str, str]:
    program = INTERRUPTED.format(module=module, arguments=arguments)
    ran = subprocess.run(
        [sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, timeout=120
    )
    return ran.returncode, ran.stdout, ran.stderr


@pytest.mark.parametrize("module", ["paxos_ray.cli.app", "typer", "rich.table", "paxos_ray.core"])
def test_ctrl_c_while_the_program_is_imported(module: str) -> None:
    assert interrupted(module, ["status"]) == (130, "", "")


@pytest.mark.slow
@pytest.mark.parametrize("module", ["ray", "ray._raylet"])
@pytest.mark.parametrize("command", COMMANDS)
def test_ctrl_c_while_ray_is_imported(module: str, command: str) -> None:
    address = [] if "--address" in COMMANDS[command] else ["--address", "127.0.0.1:1"]
    assert interrupted(module, [*COMMANDS[command], *address]) == (130, "", "")


# A program that prints RAY_AUTH_MODE as it is when Ray is imported, and exits.
ASKED_FOR_A_TOKEN = """
import os, sys

class Ray:
    def find_spec(self, name, path=None, target=None):
        if name == "ray":
            os.write(1, os.environ.get("RAY_AUTH_MODE", "none").encode())
            os._exit(0)

sys.meta_path.insert(0, Ray())
from paxos_ray.cli import cluster, main
cluster.local_clusters = lambda: {{"127.0.0.1:1": True}}
main({arguments!r})
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        *(each for name, each in COMMANDS.items() if name != "launch"),
        ["launch", "harbour"],
        ["demo", "--address", "auto"],
        ["recover", "harbour"],
    ],
    ids=lambda arguments: arguments[0],
)
def test_the_authentication_mode_is_set_before_ray_is_imported(arguments: list[str]) -> None:
    environment = {name: text for name, text in os.environ.items() if not name.startswith("RAY_")}
    program = ASKED_FOR_A_TOKEN.format(arguments=arguments)
    ran = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (ran.stdout, ran.stderr) == ("token", "")


@pytest.fixture
def recorded(tmp_path: Path) -> Path:
    stories.record(tmp_path, "found a")
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize("arguments", ["--help", "replay {}", "replay {} --json"])
def test_output_that_nobody_reads(arguments: str, recorded: Path) -> None:
    read, write = os.pipe()
    os.close(read)
    with start(*arguments.format(recorded).split(), stdout=write, stderr=subprocess.PIPE) as ran:
        os.close(write)
        assert ran.communicate(timeout=120)[1] == ""
        assert ran.returncode == 141


def test_output_that_is_closed() -> None:
    shell = f'"{sys.executable}" -m paxos_ray.cli --version >&-'
    ran = subprocess.run(shell, shell=True, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.parametrize("arguments", ["--version", "--help", "replay {} --json"])
def test_a_full_disk_is_reported(arguments: str, recorded: Path) -> None:
    with open("/dev/full", "w") as full:
        with start(*arguments.format(recorded).split(), stdout=full, stderr=subprocess.PIPE) as ran:
            errors = ran.communicate(timeout=120)[1]
            assert "a file could not be written: [Errno 28] No space left on device" in errors
        assert ran.returncode == 6


@pytest.fixture(scope="module")
def log_command(cluster: str) -> Iterator[tuple[str, ...]]:
    """The arguments that follow the log of an island, which the tests only read."""
    island = paxos_ray.launch("followed", 3, progress=False)
    yield "log", island.name, "--since", "earliest", "--address", cluster
    island.shutdown()


@pytest.mark.slow
def test_the_log_command_exits_when_its_reader_does(log_command: tuple[str, ...]) -> None:
    """This works even if there are no new entries to print."""
    with start(*log_command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ran:
        assert ran.stdout is not None and ran.stderr is not None
        assert ran.stdout.readline().startswith("1/0\t")
        ran.stdout.close()
        assert ran.wait(60) == 141
        assert ran.stderr.read() == ""


@pytest.mark.slow
def test_sigterm_stops_a_command_cleanly(log_command: tuple[str, ...]) -> None:
    with start(*log_command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as ran:
        assert ran.stdout is not None and ran.stderr is not None
        assert ran.stdout.readline()
        ran.send_signal(signal.SIGTERM)
        assert ran.wait(60) == 143
        assert ran.stderr.read() == ""


@pytest.mark.slow
def test_shutdown_asks_on_a_terminal(cluster: str, name: str) -> None:
    paxos_ray.launch(name, 3, progress=False)
    for answer, code in (("n", 4), ("", 4), ("y", 0)):
        assert name in paxos_ray.islands()
        output = answered("shutdown", name, "--address", cluster, answer=answer, code=code)
        assert f"Shut down the island {name} on the Ray cluster at {cluster}?" in output
    assert name not in paxos_ray.islands()


def answered(*arguments: str, answer: str, code: int) -> str:
    """Run the program on a terminal, and answer its question. Returns the output, and checks the
    exit code."""
    user, terminal = pty.openpty()
    output = ""
    with start(*arguments, stdin=terminal, stdout=terminal, stderr=terminal) as ran:
        os.close(terminal)
        while "[y/N]" not in output:
            output += os.read(user, 1_000).decode()
        os.write(user, f"{answer}\n".encode())
        assert ran.wait(60) == code
    os.close(user)
    return " ".join(output.split())


def test_another_broken_pipe_is_not_mistaken_for_a_closed_output() -> None:
    """As when the program of an embedded island exits while a command follows its log."""
    code = """
import os
from paxos_ray.cli.signals import until_pipe_closes

reads, writes = os.pipe()
os.close(reads)
with until_pipe_closes():
    try:
        os.write(writes, b"lost")
    except BrokenPipeError as error:
        print(error.strerror)
"""
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "Broken pipe\n"
