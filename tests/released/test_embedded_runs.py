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
from paxos_ray.remote_clients.stored_folder import StoredFolder
from tests.released.embedded_runs import PAYMENTS, RUN_ID, SIGNALED
from tests.released.old_python import has_old_code
from tests.support.forked_program import run_program
from tests.support.soon import SOON_S

ISLANDS = sorted(Path(__file__).parent.glob("*/embedded/*.tar.xz"))

pytestmark = pytest.mark.slow

PROGRAM = """
import json, os, sys
import paxos_ray

os.chdir(sys.argv[1])
sys.path.insert(0, os.path.abspath("app"))
{opening}
if {moves}:
    assert group.move_runs(group.run("pinned", {run_id!r})).moved == 1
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
from deliveries import Delivery

island = paxos_ray.embed("shop", storage="state", archive="archive")
group = island.actors("deliveries", Delivery, source={source})
"""

FROM_ARCHIVE = """
island = paxos_ray.embed("shop", storage="restored", from_backup="archive", hold=False)
group = island.actors("deliveries", __import__("deliveries").Delivery if {deploys} else None)
"""


@pytest.fixture(params=ISLANDS, ids=lambda path: f"{path.parts[-3]}-{path.name.split('.')[0]}")
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A released tar file, which is unpacked into `tmp_path`."""
    with tarfile.open(request.param) as tar:
        tar.extractall(tmp_path)
    return request.param


def needs_new_code(stored: Path) -> bool:
    """Whether the island's code is bytecode of Python 3.11, to which a run may be pinned."""
    return stored.name.startswith("pickled") and has_old_code(stored.parents[1])


def write_application(stored: Path, folder: Path, carrier: str) -> None:
    source = (stored.parents[1] / "classes" / "deliveries.py").read_text()
    (folder / "app").mkdir()
    (folder / "app" / "deliveries.py").write_text(source.replace('"post"', f'"{carrier}"'))


def finish_runs(folder: Path, opening: str, moves: bool) -> dict[str, Any]:
    """Open the island in a new process, let its runs finish, and report the results.

    If `moves` is true, the pinned run is first moved to the current code.
    """
    program = PROGRAM.format(
        opening=opening, moves=moves, signaled=SIGNALED, run_id=RUN_ID, timeout_s=SOON_S
    )
    ran = run_program(program, str(folder))
    assert ran.returncode == 0, ran.stderr.decode()
    return json.loads(ran.stdout)


def expected_report(carrier: str, is_moved: bool = False) -> dict[str, Any]:
    """The report when the current code ships with `carrier`. The stored code uses the post."""
    return {
        **{key: ["post", "Oslo", carrier] for key in ("signal", "parent", "child")},
        "pinned": ["post", "Oslo", carrier if is_moved else "post"],
        "large": True,
        "step": "half packed",
        "detached": "half packed",
        "short sleep": carrier,
        "long sleep": "waiting",
        "payments": PAYMENTS,  # no recorded step was repeated
        "parent of child": "parent",
    }


def test_runs_resume_with_edited_code_and_extend_the_archive(stored: Path, tmp_path: Path) -> None:
    write_application(stored, tmp_path, "courier")
    moves = needs_new_code(stored)
    opening = WITH_EDITED_CODE.format(source=stored.name.startswith("source"))
    assert finish_runs(tmp_path, opening, moves) == expected_report("courier", moves)

    copy = paxos_ray.embed("shop", storage=tmp_path / "copy", from_backup=tmp_path / "archive")
    try:
        runs = copy.actors("deliveries").runs()
        assert [run.key for run in runs if run.state != "completed"] == ["long sleep"]
    finally:
        copy.shutdown()


def test_runs_resume_from_the_archive(stored: Path, tmp_path: Path) -> None:
    if deploys := needs_new_code(stored):  # otherwise, the stored code runs
        write_application(stored, tmp_path, "post")
    opening = FROM_ARCHIVE.format(deploys=deploys)
    assert finish_runs(tmp_path, opening, moves=deploys) == expected_report("post")


def test_a_command_finds_all_runs_open(stored: Path, tmp_path: Path) -> None:
    with closing(StoredFolder(str(tmp_path / "state"))) as folder:
        runs = folder.attach("shop", None).actors("deliveries").runs()
    assert len(runs) == 9
    assert {run.state for run in runs} == {"running", "waiting"}
