"""A citizen knows which pages to expect in its state file, however it got the file."""

from contextlib import closing

import pytest

from paxos_ray import StorageError
from paxos_ray.storage.expected_pages import SUMS
from paxos_ray.storage.page_source import PAGE_BYTES
from paxos_ray.storage.state_file import SqliteStateFile
from tests.storage.drawn_damage import copy_pages, copy_rows
from tests.storage.formats import databases_in, flip
from tests.storage.lost_writes import writes_between


def expects_every_page(file):
    return all(map(file.expected.is_known, range(file.path.stat().st_size // PAGE_BYTES)))


@pytest.mark.parametrize(("copy", "name"), [(copy_rows, "rows"), (copy_pages, "pages")])
def test_a_copy_expects_every_page(voter, copy, name):
    voter.convert()
    file = voter.state.state_file.file
    assert copy(file)
    with closing(SqliteStateFile(file.path.with_name(name))) as copied:
        assert expects_every_page(copied)


def test_unusable_checksums_are_replaced_after_a_check_of_the_whole_file(voter):
    voter.convert()
    folder = voter.copy_files()
    _, path = databases_in(folder)
    flip(path.with_name(path.name + SUMS), 9)
    restarted = voter.restart_from(folder)
    assert restarted.digest() == voter.digest()
    assert expects_every_page(restarted.state.state_file.file)


def test_unusable_checksums_hide_no_lost_write(voter):
    voter.convert()
    own = voter.state.state_file.path
    earlier = own.read_bytes()
    voter.add_keys(1)
    voter.endpoints.save()
    folder = voter.copy_files()
    _, path = databases_in(folder)
    flip(path.with_name(path.name + SUMS), 9)
    writes = writes_between(path.name, earlier, path.read_bytes(), PAGE_BYTES)
    index_leaf = 10  # SQLite's page type
    next(write for write in writes if write.replaced[0] == index_leaf).lose(folder)
    with pytest.raises(StorageError, match=r"its state file .* cannot be used"):
        voter.restart_from(folder)


def test_a_lost_write_of_the_head_is_not_mistaken_for_a_rollback(voter):
    voter.convert()
    earlier = voter.state.state_file.path.read_bytes()
    voter.add_keys(1)
    voter.endpoints.save()
    folder = voter.copy_files()
    _, path = databases_in(folder)
    for write in writes_between(path.name, earlier, path.read_bytes(), PAGE_BYTES)[1:]:
        write.lose(folder)
    with pytest.raises(StorageError, match=r"its state file .* cannot be used"):
        voter.restart_from(folder)
