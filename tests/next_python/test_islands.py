"""An embedded island with every kind of stored code is stopped during a step and changes Python."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.released.installed import ROOT, unpacked
from tests.support.logged_errors import python_path

pytestmark = pytest.mark.slow

VALUES = {
    "timer": 21,
    "message": 31,
    "default": 7,
    "closure": 3,
    "partial": 4,
    "local class": 8,
    "item": 11,
    "large": 61,
}


def result_with(fee):
    return [41, 8, -49, 3, f"Entry(money=Money(cents={fee}, tags=()), note='none')", "cash"]


class Bank:
    """Runs `programs/bank.py` in one directory."""

    def __init__(self, folder):
        self.folder = folder
        self.log = ""
        shutil.copy(Path(__file__).with_name("programs") / "bank.py", folder)

    def run(self, python, *calls, release=None, fee=1):
        package = ROOT if release is None else unpacked(release)
        done = subprocess.run(
            [python, "bank.py", *calls],
            cwd=self.folder,
            env={**os.environ, "PYTHONPATH": python_path(package), "FEE": str(fee)},
            capture_output=True,
            text=True,
            timeout=200,
        )
        assert done.returncode == 0, done.stderr
        self.log = done.stderr
        return json.loads(done.stdout)

    def resume(self):
        """Let the interrupted steps, the timer and the message finish."""
        (self.folder / "resumed").touch()


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """Return a function that copies a stopped island, which is written once for each writer."""
    folders = {}

    def copy(target, python, release=None):
        if (python, release) not in folders:
            folder = tmp_path_factory.mktemp("bank")
            Bank(folder).run(python, "write", release=release)
            folders[python, release] = folder
        shutil.copytree(folders[python, release], target, dirs_exist_ok=True)
        return Bank(target)

    return copy


@pytest.fixture(params=["3.11 to 3.14", "3.14 to next"])
def pythons(request, next_python):
    """The Python on which 0.18 stored an island, and the one that opens it."""
    if request.param == "3.14 to next":
        return sys.executable, next_python
    old = os.environ.get("PAXOS_RAY_OLD_PYTHON") or pytest.skip("set PAXOS_RAY_OLD_PYTHON")
    return old, sys.executable


def test_everything_continues_without_a_deployment(written, tmp_path, next_python):
    bank = written(tmp_path, sys.executable)
    bank.resume()
    calls = "status", "values", "plain_run", "pinned_run", "balance", "saver", "ledger"
    assert bank.run(next_python, *calls) == {
        "status": [23, []],
        "values": VALUES,
        "plain_run": result_with(1),
        "pinned_run": result_with(1),
        "balance": 200,  # once for each run
        "saver": 10,
        "ledger": [6, 0],
    }
    assert bank.log == ""


def test_an_unchanged_program_continues_and_can_go_back(written, tmp_path, next_python):
    bank = written(tmp_path, sys.executable)
    assert bank.run(next_python, "deploy", "upgrade")["upgrade"] == [6, 0]
    assert "migration" not in bank.log
    bank.resume()
    results = bank.run(sys.executable, "deploy", "upgrade", "values", "pinned_run", "saver")
    assert list(results.values()) == [None, [7, 0], VALUES, result_with(1), 10]


def test_a_pinned_run_finishes_on_its_own_code(written, tmp_path, next_python):
    bank = written(tmp_path, sys.executable)
    bank.resume()
    results = bank.run(next_python, "deploy_accounts", "plain_run", "pinned_run", "balance", fee=2)
    assert list(results.values()) == [None, result_with(2), result_with(1), 200]


def test_an_island_from_0_18_gains_text_when_it_is_deployed(written, tmp_path, next_python):
    bank = written(tmp_path, sys.executable, "0.18.0")
    assert bank.run(sys.executable, "deploy", "status")["status"] == [23, []]
    bank.resume()
    results = bank.run(next_python, "status", "pinned_run", "balance", "saver", "ledger")
    assert results["status"] == [23, []]
    assert results["pinned_run"][3:] == result_with(1)[3:]
    assert (results["saver"], results["ledger"][1]) == (10, 0)


def test_code_without_text_keeps_the_level_until_its_remedies(written, tmp_path, pythons):
    old, new = pythons
    bank = written(tmp_path, old, "0.18.0")
    bank.resume()
    results = bank.run(new, "status", "raise_level", "call_waiting_group")
    level, alarms = results["status"]
    assert level == 22 and "stays at feature level 22" in results["raise_level"]
    remedies = "island.deploy('ledger'", "runs move bank accounts --version 1", "add_interest"
    assert all(remedy in alarm for remedy, alarm in zip(remedies, alarms, strict=True))
    assert "calls to the actors 'savers' are waiting" in bank.log and "deploy it again" in bank.log

    calls = "deploy_accounts", "values", "plain_run", "move_pinned_run", "pinned_run", "balance"
    results = bank.run(new, *calls, "status", fee=3)
    values = results["values"]
    assert values.pop("default") == 8  # a migration has replaced it
    assert "function local_value.<locals>.Local.doubled was compiled" in values.pop("local class")
    assert all("function adder.<locals>.<lambda> was compiled" in each for each in values.values())
    assert results["plain_run"][3:] == results["pinned_run"][3:] == result_with(3)[3:]
    assert results["balance"] == 200
    assert results["status"][0] == 22

    results = bank.run(new, "deploy", "await_level", "status", "saver", fee=3)
    assert (results["status"], results["saver"]) == ([23, []], 10)


def test_0_18_reopens_the_files_and_runs_the_same_functions(written, tmp_path, pythons):
    old, new = pythons
    bank = written(tmp_path, old, "0.18.0")
    assert "cannot run" in bank.run(new, "deploy_accounts", "touch")["touch"]
    bank.resume()
    results = bank.run(old, "deploy", "values", "pinned_run", "saver", release="0.18.0")
    assert list(results.values()) == [None, VALUES, result_with(1), 10]
