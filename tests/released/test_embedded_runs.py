"""The open runs of a released embedded island resume, both from its folder and from its archive.
`embedded_runs.py` wrote the files."""

from __future__ import annotations

import json
import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.remote_clients.stored_folder import StoredFolder
from tests.released.embedded_runs import PAYMENTS, RUN_ID, SIGNALED
from tests.support.forked_program import run_program
from tests.support.soon import SOON_S

ISLANDS = sorted(Path(__file__).parent.glob("*/embedded/*.tar.xz"))

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(PYTHON != "3.11", reason="the stored code is for Python 3.11"),
]

PROGRAM = """
import json, os, sys
import paxos_ray

os.chdir(sys.argv[1])
{opening}
for key in {signaled}:
    group.run(key, {run_id!r}).signal("address", "Oslo")
runs = {{status.key: group.run(status.key, status.id) for status in group.runs()}}
sleeper = runs.pop("long sleep")
report = {{key: run.result({timeout_s}) for key, run in runs.items()}}
report["long sleep"] = sleeper.status().state
report["payments"] = island.counter("payments").value()
report["parent of child"] = runs["child"].parent().key
island.shutdown()
print(json.dumps(report))
"""

WITH_EDITED_CODE = """
sys.path.insert(0, os.path.abspath("app"))
from deliveries import Delivery

island = paxos_ray.embed("shop", storage="state", archive="archive")
group = island.actors("deliveries", Delivery, source={source})
"""

FROM_ARCHIVE = """
island = paxos_ray.embed("shop", storage="restored", from_backup="archive", hold=False)
group = island.actors("deliveries")
"""


@pytest.fixture(params=ISLANDS, ids=lambda path: f"{path.parts[-3]}-{path.name.split('.')[0]}")
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A released tar file, which is unpacked into `tmp_path`."""
    with tarfile.open(request.param) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # new in Python 3.11.4
        tar.extractall(tmp_path)
    return request.param


def finish_runs(folder: Path, opening: str) -> dict[str, Any]:
    """Open the island in a new process, let its runs finish, and report the results."""
    program = PROGRAM.format(opening=opening, signaled=SIGNALED, run_id=RUN_ID, timeout_s=SOON_S)
    ran = run_program(program, str(folder))
    assert ran.returncode == 0, ran.stderr.decode()
    return json.loads(ran.stdout)


def expected_report(carrier: str) -> dict[str, Any]:
    """The report when the current code ships with `carrier`. The stored code uses the post."""
    return {
        **{key: ["post", "Oslo", carrier] for key in ("signal", "parent", "child")},
        "pinned": ["post", "Oslo", "post"],
        "large": True,
        "step": "half packed",
        "detached": "half packed",
        "short sleep": carrier,
        "long sleep": "waiting",
        "payments": PAYMENTS,  # no recorded step was repeated
        "parent of child": "parent",
    }


def test_runs_resume_with_edited_code_and_extend_the_archive(stored: Path, tmp_path: Path) -> None:
    source = (stored.parents[1] / "classes" / "deliveries.py").read_text()
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "deliveries.py").write_text(source.replace('"post"', '"courier"'))
    opening = WITH_EDITED_CODE.format(source=stored.name.startswith("source"))
    assert finish_runs(tmp_path, opening) == expected_report("courier")

    copy = paxos_ray.embed("shop", storage=tmp_path / "copy", from_backup=tmp_path / "archive")
    try:
        runs = copy.actors("deliveries").runs()
        assert [run.key for run in runs if run.state != "completed"] == ["long sleep"]
    finally:
        copy.shutdown()


def test_runs_resume_from_the_archive_with_stored_code(stored: Path, tmp_path: Path) -> None:
    assert finish_runs(tmp_path, FROM_ARCHIVE) == expected_report("post")


def test_a_command_finds_all_runs_open(stored: Path, tmp_path: Path) -> None:
    with closing(StoredFolder(str(tmp_path / "state"))) as folder:
        runs = folder.attach("shop", None).actors("deliveries").runs()
    assert len(runs) == 9
    assert {run.state for run in runs} == {"running", "waiting"}
