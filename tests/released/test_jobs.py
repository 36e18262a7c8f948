"""The open runs of an earlier release go on, whatever the functions and arguments of their steps.
`jobs.py` wrote the files."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.machines.classes.deployed_class import PYTHON
from tests.released.jobs import RUN_ID, start, step_ids
from tests.released.shop import HERE, shop_module
from tests.support.soon import SOON_S, until

STORED = sorted(HERE.glob("*/jobs"))

ONLY_WHEN_STORED = {
    "messages": "the id of its child differs in each run",
    "ray": "it needs Ray",
    "running_step": "it waits for a restart of the island",
}


def stored_ids(stored: Path) -> dict[str, list[str]]:
    return json.loads(stored.with_suffix(".json").read_text())


@pytest.mark.parametrize(
    ("stored", "kind"),
    [
        pytest.param(stored, kind, id=f"{stored.parent.name}-{kind}")
        for stored in STORED
        for kind in stored_ids(stored)
        if kind not in ONLY_WHEN_STORED
    ],
)
def test_steps_have_the_ids_that_they_had(stored: Path, kind: str) -> None:
    """Also on other versions of Python: a run is replayed by them after a new deployment."""
    with testing.island() as island, shop_module(stored.parent, "jobs") as shop:
        assert step_ids(start(island, shop, kind)) == stored_ids(stored)[kind]


@pytest.mark.slow
@pytest.mark.skipif(PYTHON != "3.11", reason="the stored code is for Python 3.11")
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@pytest.mark.parametrize("stored", STORED, ids=lambda path: path.parent.name)
def test_the_runs_go_on_and_repeat_nothing(stored: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(stored, tmp_path / name)
    island = paxos_ray.launch(name, 1, storage=tmp_path)
    island.counter("restarts").increment()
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
