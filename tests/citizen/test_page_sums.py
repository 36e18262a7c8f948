"""The checksums of pages: how earlier files get them, and what must not spoil them."""

import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import apsw
import pytest

from paxos_ray.storage import page_sums
from paxos_ray.storage.database import connect, value_of
from paxos_ray.storage.listing import fault
from tests.citizen.only_voter import OnlyVoter
from tests.citizen.requesting import report_of
from tests.storage.formats import databases_in, flip, has_page_sums, without_page_sums


@pytest.fixture
def earlier(voter, tmp_path):
    with without_page_sums():
        earlier = OnlyVoter(tmp_path / "earlier", voter._started)
        earlier.convert()
    return earlier


def check_goes_on(earlier, folder, has_sums):
    later = earlier.restart_from(folder)
    assert later.digest() == earlier.digest()
    assert report_of(later.endpoints).lacks_page_sums != has_sums
    later.open_session()
    later.add_keys(1)
    later.endpoints.save()
    paths = databases_in(later.copy_files())
    assert fault(str(paths[0])) is None
    assert list(map(has_page_sums, paths)) == [has_sums] * 2
    for path, version in zip(paths, (4, 2) if has_sums else (3, 1), strict=True):
        with closing(connect(path)) as db:
            assert value_of(db, "PRAGMA user_version") == version


def test_a_start_converts_both_files_and_a_check_does_not(earlier):
    folder = earlier.copy_files()
    assert fault(str(databases_in(folder)[0])) is None
    assert not any(map(has_page_sums, databases_in(folder)))
    check_goes_on(earlier, folder, has_sums=True)


def fill_the_disk(source, target, copy=page_sums._copy_pages):
    if not target.filename:
        return copy(source, target)
    with target.backup("main", source, "main") as backup:
        backup.step(2)
        raise apsw.exception_for(apsw.SQLITE_FULL)


@pytest.mark.parametrize(
    ("attribute", "value", "reason"),
    [
        ("MAX_CONVERTED_BYTES", 1_000, "too large"),
        ("usable_bytes", lambda _: 1_000, "not enough disk space"),
        ("_copy_pages", fill_the_disk, "not enough disk space"),
    ],
)
def test_files_that_cannot_be_converted_are_used_as_they_are(
    earlier, monkeypatch, caplog, attribute, value, reason
):
    monkeypatch.setattr(page_sums, attribute, value)
    check_goes_on(earlier, earlier.copy_files(), has_sums=False)
    assert caplog.text.count(reason) == 2


@pytest.mark.parametrize("damage", ["index", "row"])
def test_damage_gets_no_checksums(earlier, damage):
    _, path = databases_in(earlier.copy_files())
    with closing(connect(path)) as db:
        root = value_of(db, "SELECT rootpage FROM sqlite_master WHERE name = 'row_key'")
        if damage == "row":
            db.execute("DELETE FROM row WHERE number = 8")
    if damage == "index":
        flip(path, root * 4_096 - 3)
    earlier.restart_from(path.parent)
    assert not has_page_sums(path)


@pytest.mark.parametrize("which", [0, 1])
def test_a_bit_of_the_header_cannot_turn_the_checksums_off(voter, which):
    voter.convert()
    paths = databases_in(voter.copy_files())
    assert fault(str(paths[0])) is None
    flip(paths[which], 20, 8)
    assert page_sums.WRONG_HEADER in fault(str(paths[0]))


def crash_with_full_journals(voter):
    voter.add_keys(1)
    assert voter.has_answered_all()
    voter.persistence.disk.flush()
    voter.state.state_file.file.change_id()
    return voter.copy_files()


def test_an_earlier_release_that_rejects_the_files_does_not_spoil_them(voter, tmp_path):
    voter.convert()
    folder = crash_with_full_journals(voter)
    for path in databases_in(folder):
        with closing(sqlite3.connect(path)) as db:  # nothing else has this copy open
            db.execute("PRAGMA user_version")
    bare = shutil.copytree(folder, tmp_path / "bare", ignore=shutil.ignore_patterns("*-spare"))
    assert "is damaged" in fault(str(databases_in(bare)[0]))
    assert fault(str(databases_in(folder)[0])) is None
    assert voter.restart_from(folder).digest() == voter.digest()


def test_the_spare_journal_of_another_moment_is_not_put_back(voter):
    voter.convert()
    path, _ = databases_in(voter.copy_files())
    assert fault(str(path)) is None
    content = path.read_bytes()
    folder = path.parent.rename(path.parent.with_name("put-back"))
    for spare in crash_with_full_journals(voter).glob("*-spare"):
        shutil.copy(spare, folder)
    assert fault(str(folder / path.name)) is None
    assert (folder / path.name).read_bytes() == content


def test_an_application_keeps_its_own_defaults_of_apsw():
    program = """
import apsw
from paxos_ray.storage.database import connect
hooked = []
apsw.connection_hooks.append(hooked.append)
apsw.set_default_vfs("unix-none")
connect()
own = apsw.Connection("")
assert hooked == [own] and own.open_vfs == "unix-none"
"""
    subprocess.run([sys.executable, "-c", program], check=True)
