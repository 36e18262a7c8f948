"""`embed(create=False)` never starts an empty island."""

import logging
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.storage.directory import FOUNDING
from paxos_ray.storage.file import SUFFIX


def test_a_missing_folder_is_rejected_and_not_created(tmp_path: Path) -> None:
    with pytest.raises(paxos_ray.MissingFiles, match=f"{tmp_path}/volume/shop.*create=False"):
        paxos_ray.embed("shop", storage=tmp_path / "volume", create=False)
    assert not list(tmp_path.iterdir())


def test_an_interrupted_first_start_is_not_an_island(tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    for name in (FOUNDING, f"founder{SUFFIX}"):
        (tmp_path / "shop" / name).touch()
    with pytest.raises(paxos_ray.MissingFiles):
        paxos_ray.embed("shop", storage=tmp_path, create=False)
    paxos_ray.embed("shop", storage=tmp_path).shutdown()


def test_only_the_first_start_logs_the_path(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "paxos_ray")
    for starts, create in enumerate((True, False, True), 1):
        island = paxos_ray.embed("shop", storage=tmp_path, create=create)
        try:
            assert island.counter("starts").increment() == starts
        finally:
            island.shutdown()
        assert caplog.text.count(f"new, empty island 'shop' in {tmp_path}/shop") == 1


@pytest.mark.parametrize("start", [paxos_ray.embed, paxos_ray.launch])
@pytest.mark.parametrize("options", [{"create": "no"}, {"from_backup": "a"}, {"storage": None}])
def test_bad_arguments(start: Any, options: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(paxos_ray.InvalidArgument, match=next(iter(options))):
        start("shop", **{"storage": tmp_path, "create": False, **options})
