"""The program imports a command only when it is used."""

import subprocess
import sys

import pytest

import paxos_ray
from paxos_ray.cli.commands.catalogue import COMMANDS
from paxos_ray.cli.commands.registration import Command

HELP_BUDGET = 20
"""The most modules of the package that `paxos-ray --help` may import."""

FOLDER_BUDGET = 480
"""The same for a command that opens an embedded island which no program is running."""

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


@pytest.mark.slow
def test_a_command_on_a_folder_keeps_its_budget_of_modules(tmp_path) -> None:
    paxos_ray.embed("shop", storage=tmp_path).shutdown()
    imported = imported_by("status", "shop", "--address", str(tmp_path))
    own = {name.removeprefix("paxos_ray.") for name in imported if name.startswith("paxos_ray.")}
    assert 0.85 * FOLDER_BUDGET < len(own) <= FOLDER_BUDGET
    assert "ray" not in imported
    assert not own & {"durable.host.slots", "embedding.hosts", "citizen.archiver"}


@pytest.mark.slow
def test_an_applications_open_file_is_flushed_at_exit(tmp_path) -> None:
    """Commands skip the last garbage collection, which alone frees such a module's variables."""
    (tmp_path / "shop.py").write_text("log = open('log', 'w'); log.write('text')\ndef f(): pass")
    command = [sys.executable, "-m", "paxos_ray.cli", "runs", "check", "shop", "orders"]
    command += ["shop:Missing", "--address", "."]
    subprocess.run(command, cwd=tmp_path, capture_output=True, check=False)
    assert (tmp_path / "log").read_text() == "text"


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
