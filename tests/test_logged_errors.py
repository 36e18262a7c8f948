"""An error that a process logs fails its test or tour, unless it was declared."""

import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest
import ray

from tests.conftest import ERROR_LOG
from tests.support.logged_errors import ErrorLog

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[1]
IMPORTS = "import logging, sys, threading, paxos_ray.retry; log = logging.getLogger('paxos_ray')"

TESTS = """
import logging, pytest

@pytest.mark.may_log("disk .* is full")
def test_declared():
    logging.getLogger("paxos_ray").error("disk 1 is full")

def test_undeclared():
    logging.getLogger("paxos_ray").error("disk 2 is full")

def test_quiet():
    pass
"""


@pytest.fixture
def log() -> Iterator[ErrorLog]:
    with patch.dict(os.environ), closing(ErrorLog()) as log:
        yield log


def program(source: str) -> list[str]:
    return [sys.executable, "-c", f"{IMPORTS}\n{source}"]


@pytest.mark.parametrize(
    ("source", "count"),
    [
        ("log.error('broken (%s)', 'a1')", 1),
        ("log.warning('odd', exc_info=KeyError(7))", 1),
        ("logging.getLogger('asyncio').error('never retrieved')", 1),
        ("sys.modules['ray.serve'] = sys; logging.getLogger('asyncio').error('of Serve')", 0),
        ("sys.modules['ray.serve'] = sys; log.error('in a replica of Serve')", 1),
        ("threading.Thread(target=paxos_ray.retry.Deadline, args='x').start()", 1),
        ("threading.Thread(target=int, args='x').start()", 0),
        ("log.error('Unhandled error: ray::HostActor.flush()')", 1),
        ("log.error('Unhandled error: ray::Clerk.serve()')", 0),
        ("log.warning('slow')", 0),
        ("logging.error('of a user')", 0),
        ("paxos_ray.__version__ = '0.13.0'; log.error('of an earlier release')", 0),
    ],
)
def test_only_our_errors_count(source: str, count: int, log: ErrorLog) -> None:
    assert subprocess.run(program(source), capture_output=True, check=True).stderr
    errors = log.take_unexpected()
    assert len(errors) == count
    assert all(re.search(error.pattern, error.summary) for error in errors)


def test_a_declaration_covers_late_errors_but_no_later_process(log: ErrorLog) -> None:
    late = program("print(flush=True); input(); log.error('broken')")
    with subprocess.Popen(late, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert not log.take_unexpected(["broken"])
        process.communicate(b"\n")
    assert not log.take_unexpected()
    subprocess.run(late, input=b"\n", check=True)
    assert log.take_unexpected()


def test_the_workers_of_ray_report(cluster: str, pytestconfig: pytest.Config) -> None:
    ray.get(ray.remote(lambda: logging.getLogger("paxos_ray").error("planted")).remote())
    errors = pytestconfig.stash[ERROR_LOG].take_unexpected()
    assert [error.summary for error in errors] == ["planted"]


@pytest.mark.parametrize(("source", "code"), [("", 0), ("log.error('broken')", 1), ("exit(3)", 3)])
def test_an_error_fails_a_tour(source: str, code: int) -> None:
    assert subprocess.call([sys.executable, "-m", "tests", *program(source)], cwd=ROOT) == code


def test_a_test_fails_and_names_its_missing_marker(tmp_path: Path) -> None:
    (tmp_path / "test_disks.py").write_text(TESTS)
    hooks = "from tests.conftest import pytest_runtest_teardown, pytest_sessionstart"
    (tmp_path / "conftest.py").write_text(hooks)
    command = [sys.executable, "-m", "pytest", str(tmp_path)]
    printed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout
    assert re.findall(r"ERROR at teardown of (\w+)", printed) == ["test_undeclared"]
    assert '@pytest.mark.may_log("disk .* is full")' in printed
