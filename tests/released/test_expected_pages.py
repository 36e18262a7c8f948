"""The stored checksums of the pages in `state-file-2`."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from paxos_ray.storage.expected_pages import FORMAT, SUMS
from paxos_ray.storage.page_source import PAGE_BYTES
from paxos_ray.storage.state_file import SqliteStateFile
from tests.released.shop import HERE
from tests.storage.formats import databases_in


@pytest.mark.parametrize("version", range(1, FORMAT + 1))
def test_the_stored_checksums_describe_each_page(version: int, tmp_path: Path) -> None:
    _, stored = databases_in(HERE / "state-file-2/stored")
    path = Path(shutil.copy(stored, tmp_path / "state"))
    shutil.copy(HERE / f"expected-pages-{version}/sums", f"{path}{SUMS}")
    content = path.read_bytes()
    with closing(SqliteStateFile(path)) as file:
        for page, offset in enumerate(range(0, len(content), PAGE_BYTES)):
            assert file.expected.matches(page, content[offset : offset + PAGE_BYTES])
        assert file.scan(b"", b"\xff", False, 1).rows
