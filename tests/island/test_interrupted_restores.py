"""A restore on Ray that is interrupted while it uploads its state can be run again."""

import pytest

from paxos_ray import StorageError, embed, restore
from paxos_ray.island.backups import restoring
from tests.support.value_files import LOGO

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]


def test_a_restore_into_a_new_archive_can_be_repeated(name, tmp_path, monkeypatch):
    original = embed(name, storage=tmp_path / "original")
    original.large_map("files").put("logo", LOGO)
    backup = original.backup(tmp_path / "backup").url
    original.shutdown()
    archive = tmp_path / "archive"

    def interrupt(*arguments, archive_state=restoring.archive_state):
        archive_state(*arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(restoring, "archive_state", interrupt)
        with pytest.raises(KeyboardInterrupt):
            restore(name, backup, 1, storage=tmp_path / "state", archive=archive)
    assert list(archive.glob("*/*.begin"))
    restore(name, backup, 1, storage=tmp_path / "state", archive=archive).shutdown()
    assert not list(archive.glob("unfinished-*"))
    with pytest.raises(StorageError, match="another island"):
        restore(name, backup, 1, archive=archive)
    copy = embed(name, storage=tmp_path / "copy", from_backup=archive)
    logo = copy.large_map("files").get("logo")
    copy.shutdown()
    assert logo == LOGO
