"""The pages for users: each Python example is run, and prints what its comments say."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray

import paxos_ray
import paxos_ray.testing
from paxos_ray import Island
from tests.shown import ROOT, not_printed, programs
from tests.support.guide_pages import ON_AN_ISLAND, run, run_on
from tests.support.logged_errors import python_path

DOCS = ROOT / "docs"


@pytest.fixture(scope="module")
def shop(cluster: str) -> Iterator[Island]:
    island = paxos_ray.launch("shop")
    yield island
    island.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize("page", ON_AN_ISLAND)
def test_examples_on_an_island(page: str, shop: Island, capsys: pytest.CaptureFixture[str]) -> None:
    run_on(shop, programs(f"docs/{page}.md"), capsys)


def run_alone(program: str, folder: Path) -> str:
    """The output of a program that runs in a process of its own, and must cause no warning."""
    command = [sys.executable, "-W", "error", "-c", program]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=120)


def test_the_first_page(tmp_path: Path) -> None:
    (program,) = programs("docs/index.md")
    assert not_printed(program, run_alone(program, tmp_path)) == []


def test_getting_started_keeps_its_state_for_the_next_start(tmp_path: Path) -> None:
    program = "\n".join(programs("docs/getting-started.md"))
    assert not_printed(program, run_alone(program, tmp_path)) == []
    assert "['rope', 'sail', 'rope', 'sail']" in run_alone(program, tmp_path)


@pytest.mark.slow
def test_getting_started_on_ray(
    shop: Island, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Runs after the other pages, and frees the island's name for the next tests."""
    monkeypatch.setattr(paxos_ray, "embed", lambda name, storage: shop)
    try:
        run(programs("docs/getting-started.md"), capsys)
    finally:
        shop.shutdown()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")
@pytest.mark.parametrize("page", ["backups", "storage"])
def test_islands_that_come_back(
    page: str,
    cluster: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Runs after the island of the other pages has stopped, because it has the same name."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(ray, "init", lambda: None)
    run(programs(f"docs/{page}.md"), capsys)
    paxos_ray.attach("shop").shutdown()


def test_the_guide_to_embedded_islands(tmp_path: Path) -> None:
    """The first example is a program of its own."""
    first, *others = programs("docs/embedded.md")
    code = first.partition("island = ")[0]
    for program in (first, "\n".join([code, *others])):
        assert not_printed(program, run_alone(program, tmp_path)) == []


@pytest.mark.slow
def test_the_application_of_its_guide(tmp_path: Path) -> None:
    module, *others = programs("docs/applications.md")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/orders.py").write_text(module)
    program = "\n".join(["import paxos_ray.testing; island = paxos_ray.testing.island()", *others])
    variables = {**os.environ, "PAYMENTS_URL": "http://127.0.0.1:9", "PAYMENTS_KEY": "key"}
    command = [sys.executable, "-c", program]
    printed = subprocess.check_output(command, cwd=tmp_path, env=variables, text=True, timeout=180)
    assert not_printed(program, printed) == []


@pytest.mark.slow
def test_the_examples_for_testing_an_application(cluster: str, tmp_path: Path) -> None:
    """Write the examples to a test file, and run it with pytest on the Ray cluster that the tests
    share."""
    path = tmp_path / "test_application.py"
    path.write_text("\n".join(programs("docs/testing-applications.md")))
    address = ray.get_runtime_context().gcs_address
    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", path],
        cwd=tmp_path,
        env={
            **os.environ,
            "RAY_ADDRESS": address,
            "PYTHONPATH": python_path(ROOT),
            "PYTEST_ADDOPTS": "",
        },
        capture_output=True,
        text=True,
        timeout=180,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert f"{path.read_text().count('def test_')} passed" in ran.stdout


def test_each_exception_and_warning_is_explained_once() -> None:
    explained = re.findall(r"^\| `(\w+)` \|", (DOCS / "errors.md").read_text(), re.MULTILINE)
    public = {
        name
        for package in (paxos_ray, paxos_ray.testing)
        for name in package.__all__
        if isinstance(getattr(package, name), type)
        and issubclass(getattr(package, name), BaseException)
    }
    bases = {"PaxosError", "IslandError", "MachineError", "NotAdmitted", "RemoteTraceback"}
    assert sorted(explained) == sorted(public - bases)
