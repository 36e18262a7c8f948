"""The program imports a command only when it is used."""

import subprocess
import sys

import pytest

from paxos_ray.cli.commands.catalogue import COMMANDS
from paxos_ray.cli.commands.registration import Command

HELP_BUDGET = 20
"""The most modules of the package that `paxos-ray --help` may import."""

# The modules without a file only stand for those of earlier releases.
PROGRAM = """
import contextlib, io, sys
from paxos_ray.cli import main
with contextlib.redirect_stdout(io.StringIO()):
    try:
        main(sys.argv[1:])
    except SystemExit as end:
        assert end.code == 0
print(*(name for name, module in sys.modules.copy().items() if "__file__" in dir(module)))
"""


def imported_by(*arguments: str) -> set[str]:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, *arguments], text=True)
    return set(output.split())


def test_the_help_keeps_its_budget_of_modules() -> None:
    imported = imported_by("--help")
    own = sorted(name for name in imported if name.partition(".")[0] == "paxos_ray")
    assert "paxos_ray.cli.app" in own
    assert len(own) <= HELP_BUDGET, own
    assert not imported & {"ray", "pydantic", "apsw"}


def test_a_command_of_a_group_imports_no_other_commands() -> None:
    imported = imported_by("runs", "ls", "--help")
    assert "paxos_ray.cli.commands.runs" in imported
    others = {
        f"paxos_ray.cli.commands.{name}" for name in ("actors", "data", "run_check", "replay")
    }
    assert not imported & {"paxos_ray.simulation", "ray", *others}


@pytest.mark.parametrize("name", [name for name in COMMANDS if isinstance(COMMANDS[name], Command)])
def test_the_summary_in_the_catalogue_matches_the_docstring(name: str) -> None:
    assert COMMANDS[name].summary == COMMANDS[name].load(name).short_help
