"""The open runs of an earlier release continue, whatever the functions and arguments of their
steps. `jobs.py` wrote the files."""

from __future__ import annotations

import json
import shutil
from functools import partial
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.durable.workflows import journal
from tests.released.jobs import RUN_ID, start, step_ids
from tests.released.old_python import has_old_code, may_log_refusal, stop_after_refusal
from tests.released.shop import HERE, shop_module
from tests.support.soon import SOON_S, until

STORED = sorted(HERE.glob("*/jobs"))

PINNED = [
    (1, HERE / "0.9.0", HERE / "0.9.0" / "jobs.json"),
    (2, HERE / "0.9.0", HERE / "journal-2" / "jobs.json"),
    (3, HERE / "0.9.0", HERE / "journal-2" / "jobs.json"),
    (4, HERE / "0.9.0", HERE / "journal-2" / "jobs.json"),
]
"""A version of journals, the release with the workflows, and the ids of their steps."""

ONLY_WHEN_STORED = {
    "messages": "the id of its child differs in each run",
    "ray": "it needs Ray",
    "running_step": "it waits for a restart of the island",
}


def stored_ids(stored: Path) -> dict[str, list[str]]:
    return json.loads(stored.with_suffix(".json").read_text())


@pytest.mark.parametrize(
    ("version", "release", "kind", "ids"),
    [
        pytest.param(version, release, kind, ids, id=f"{version}-{kind}")
        for version, release, file in PINNED
        for kind, ids in stored_ids(file).items()
        if kind not in ONLY_WHEN_STORED
    ],
)
@pytest.mark.slow
def test_steps_have_the_ids_that_they_had(
    version: int, release: Path, kind: str, ids: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also on other versions of Python: a run is replayed by them after a new deployment."""
    monkeypatch.setattr(journal, "VERSION", version)
    with testing.island() as island, shop_module(release, "jobs") as shop:
        assert step_ids(start(island, shop, kind)) == ids


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@may_log_refusal
@pytest.mark.parametrize("stored", STORED, ids=lambda path: path.parent.name)
def test_the_runs_continue_and_repeat_nothing(stored: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(stored, tmp_path / name)
    launch = partial(paxos_ray.launch, name, 1, storage=tmp_path)
    if has_old_code(stored.parent):
        stop_after_refusal(launch, name, tmp_path)
    island = launch()
    island.counter("restarts").increment()
    if has_old_code(stored.parent):
        with shop_module(stored.parent, "jobs") as shop:
            island.deploy("stock", shop.Stock)
            island.actors("jobs", shop.Job)
    jobs = island.actors("jobs")
    for kind, ids in stored_ids(stored).items():
        run = jobs.run(kind, RUN_ID)
        run.signal("go", kind)
        until(lambda run=run: (status := run.status()).has_ended or status.state == "paused")
        assert run.status().error is None
        assert run.result(SOON_S) == kind
        assert step_ids(run) == ids
        attempts = {len(step.attempts) for step in run.steps()}
        assert attempts == ({2} if kind == "running_step" else {1})
    assert island.counter("payments").value() == 5, "the second attempt has the key of the first"
    assert island.counter("a counter").value() == 3, "a step has added 2, and a message 1"
    assert island.counter("children").value() == 4
    assert jobs["other"].note("last") == 5, "after the first note, two steps and one message"
