"""A restore may take over an archive only from restores that never started their island."""

import pytest

from paxos_ray import StorageError
from paxos_ray.island.archives.access import check_archive
from paxos_ray.storage.archives.layout import mark_unfinished
from paxos_ray.wire.settings import Settings
from tests.storage.archives import begun, entries


def test_a_log_file_outweighs_a_leftover_marker(tmp_path):
    url = str(tmp_path / "archive")

    def check_restore():
        check_archive(Settings(archive=url), source=tmp_path / "backup", on_nodes=False)

    writer = begun(url)
    with pytest.raises(StorageError, match="another island"):
        check_restore()
    mark_unfinished(url, "abc")
    check_restore()
    writer.append(entries(1, 1), "1")
    with pytest.raises(StorageError, match="another island"):
        check_restore()
