"""The files of the guide to FastAPI pass their tests, and work in development and in production."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import paxos_ray
from tests.support.guide_project import GuideProject, reserved_port, shell_blocks
from tests.support.soon import attempts, until

pytestmark = pytest.mark.slow

PAGE = "docs/fastapi.md"
DEVELOP, ORDER, CONFIRM, TEST, ONE_SERVER, DEPLOY = shell_blocks(PAGE)
STARTED = "Application startup complete"


class Project(GuideProject):
    started = STARTED
    stopped = "Application shutdown complete"

    def __init__(self, folder: Path, island: str, port: int) -> None:
        super().__init__(folder, island, port)
        (folder / "shop").mkdir()
        (folder / "shop/__init__.py").touch()
        self.add_files(PAGE)

    def payments(self, database: str) -> list[int]:
        with closing(sqlite3.connect(self.folder / database)) as connection:
            return [cents for (cents,) in connection.execute("SELECT cents FROM payments")]


@pytest.fixture
def port() -> Iterator[int]:
    with reserved_port() as port:
        yield port


def test_its_tests(tmp_path: Path, port: int) -> None:
    Project(tmp_path, "shop", port).run(TEST)


def test_a_run_continues_through_a_reload(tmp_path: Path, port: int) -> None:
    project = Project(tmp_path, "shop", port)
    module = tmp_path / "shop/orders.py"
    edited = module.read_text().replace("* 100", "* 2_500")
    with project.serving(DEVELOP, workers=1):
        project.request(ORDER)
        for attempt in attempts(lambda: project.log):
            if "Reloading" in project.log:
                break
            if attempt % 40 == 0:  # repeated, since the reloader may not be watching yet
                (tmp_path / "edited").write_text(edited)
                (tmp_path / "edited").replace(module)  # so that no import finds it empty
        until(lambda: project.log.count(STARTED) > 1, lambda: project.log)
        project.request(CONFIRM)
    assert project.payments("development.db") == [5_000]


def test_one_server(tmp_path: Path, port: int) -> None:
    project = Project(tmp_path, "shop", port)
    with project.serving(ONE_SERVER, workers=2):
        project.request(ORDER + CONFIRM)
    assert project.payments("server.db") == [200]


def test_production(cluster: str, name: str, tmp_path: Path, port: int) -> None:
    project = Project(tmp_path, name, port)
    project.variables["RAY_ADDRESS"] = cluster
    with project.serving(DEPLOY, workers=2):
        project.request(ORDER + CONFIRM)
    assert project.payments("production.db") == [200]

    paxos_ray.attach(name).shutdown()
    files = [path for path in (tmp_path / "production-state").rglob("*") if path.is_file()]
    stored = b"".join(path.read_bytes() for path in files)
    assert b"PAYMENT_KEY" in stored
    assert b"production-key" not in stored
