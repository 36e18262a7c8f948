"""The commands of the tutorial work on a real Ray, and print what their comments say."""

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.shown import ROOT, programs

PAGE = "docs/tutorial.md"
END_OF_COMMAND = "<end of command>"


@pytest.mark.slow
def test_the_tutorial(cluster: str, name: str, tmp_path: Path) -> None:
    """It leaves out the indented commands, which install the package and start Ray."""
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    for program in programs(PAGE):
        (tmp_path / program.split()[1]).write_text(program.replace('"shop"', repr(name)))
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    shown = "".join(re.findall(r"```sh\n(.*?)```", (ROOT / PAGE).read_text(), re.DOTALL))
    commands = re.sub(r" shop(?=\s)", f" {name}", shown.replace("8000", str(port))).splitlines()
    script = "trap 'kill $!' ERR\n" + f"\necho '{END_OF_COMMAND}'\n".join(commands)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    variables = {"PATH": path, "RAY_ADDRESS": cluster, "PYTEST_ADDOPTS": "", "no_proxy": "*"}
    done = subprocess.run(
        ["timeout", "600", "bash", "-ec", script],  # which also ends the server
        cwd=tmp_path,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    for command, printed in zip(commands, done.stdout.split(END_OF_COMMAND), strict=True):
        assert command.partition("  # ")[2] in printed.replace("\t", " "), command
