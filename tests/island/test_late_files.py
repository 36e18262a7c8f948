"""An island is launched before the nodes that have its files are back."""

import logging
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import MissingFiles, embed, islands, launch
from paxos_ray.coordinator.membership import nodes, stored_files

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk"),
]


@pytest.mark.parametrize("selector", [None, {"pool": "late"}])
def test_without_files_nothing_is_created(name: str, tmp_path: Path, selector: Any) -> None:
    with pytest.raises(MissingFiles, match=f"no node has files .* in {tmp_path}"):
        launch(name, storage=tmp_path, create=False, timeout_s=0.5, label_selector=selector)
    assert name not in islands()
    assert not list(tmp_path.iterdir())


def test_the_launch_waits_for_the_node(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    stored = embed(name, storage=tmp_path)
    stored.counter("sold").increment(1857)
    stored.shutdown()
    real, before_return = nodes.living_nodes(), iter([[]] * 3)
    for module in (nodes, stored_files):
        monkeypatch.setattr(module, "living_nodes", lambda: next(before_return, real))
    assert launch(name, 1, storage=tmp_path, create=False).counter("sold").value() == 1857


def test_a_new_island_reports_its_path(
    name: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "paxos_ray")
    island = launch(name, 1, storage=tmp_path)
    assert f"new, empty island {name!r} in {tmp_path}" in caplog.text
    (launched,) = (event for event in island.events() if event.kind == "launched")
    assert f"started empty in {tmp_path}" in launched.text
