"""A sweep deletes what lost citizens have left in an island's directory, and nothing else."""

from pathlib import Path

import pytest

from paxos_ray.storage.directory import Citizens, sweep
from tests.support.files import store


@pytest.mark.parametrize("values", [True, False])
def test_only_the_files_of_former_citizens_are_swept(tmp_path: Path, values: bool) -> None:
    paths = {id: store(tmp_path, "shop", id) for id in ("a", "left", "damaged", "deleted", "odd")}
    paths["foreign"] = store(tmp_path, "shop", "foreign", republic="other")
    paths["newer"] = store(tmp_path, "shop", "newer", republic="r+1-heir")
    for path in paths.values():
        path.with_suffix(".values").mkdir()
        path.with_suffix(".citizen-applied").touch()
        path.with_suffix(".citizen-state").touch()
    for id in ("damaged", "odd"):
        paths[id].write_bytes(b"no database")
    paths["deleted"].unlink()
    (tmp_path / "shop" / "backup").touch()
    (tmp_path / "shop" / "backup.values").mkdir()
    copy = paths["left"].with_suffix(".citizen.bak")
    copy.touch()

    sweep(str(tmp_path / "shop"), Citizens("r", 3, {"a"}, {"damaged"}), values)

    def owners(pattern: str) -> set[str]:
        return {path.name.partition("-")[0] for path in (tmp_path / "shop").glob(pattern)}

    copy.unlink()  # an operator's own files stay
    (tmp_path / "shop" / "backup.values").rmdir()
    kept = {"a", "odd", "foreign", "newer"}
    assert owners("*.citizen*") == kept
    assert owners("*.values") == (kept if values else set(paths))
