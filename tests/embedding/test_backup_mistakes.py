"""Configuration mistakes and archive damage must be reported before they cause data loss."""

import errno
import re
import shutil
from functools import partial
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray import InvalidArgument, StorageError, ValuesMissing, verify
from paxos_ray.cli import main
from paxos_ray.storage.archives.layout import ENCRYPTION_MARKER
from paxos_ray.storage.backups.encryption import parse_recipients
from paxos_ray.storage.locations import write_bytes
from tests.released.framed import BACKUPS
from tests.support.backup_files import new_key
from tests.support.value_files import LOGO

KEY, NEW_KEY = new_key(), new_key()


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def server(embed, archive):
    return partial(embed, archive=archive, auto_restore=True)


def test_a_changed_archive_is_reported(server, archive, caplog):
    server().shutdown()
    server(archive=f"{archive}/").shutdown()
    assert "last start" not in caplog.text
    server(archive=f"{archive}\r", create=False)
    assert f"'{archive}'" in caplog.text and f"'{archive}\\r'" in caplog.text


@pytest.mark.parametrize("auto_restore", [False, True])
def test_an_unmounted_archive_is_reported(server, archive, tmp_path, caplog, auto_restore):
    def warns(**options):
        caplog.clear()
        server(**{"auto_restore": auto_restore} | options).shutdown()
        return "is mounted" in caplog.text

    disk = tmp_path / "disk"
    hidden = tmp_path / "hidden"
    assert not warns()
    assert not warns()
    archive.rename(disk)
    assert warns()
    assert str(archive) in caplog.text
    assert not warns()

    archive.rename(hidden)
    disk.rename(archive)
    assert warns(), "the writes of two starts are hidden under the mount point"
    assert not warns()
    assert not warns(archive=False, auto_restore=False)
    assert not warns()

    archive.rename(disk)
    hidden.rename(archive)
    assert warns(), "the mount point is no longer empty"


@pytest.mark.parametrize("is_url", [False, True])
@pytest.mark.parametrize(
    "stray", [f"{ENCRYPTION_MARKER} (copy)", f"{ENCRYPTION_MARKER}.bak", "2026_01_notes.txt"]
)
def test_a_stray_file_in_an_archive_is_ignored(server, archive, tmp_path, stray, is_url):
    url = f"memory://{tmp_path.name}/archive" if is_url else archive
    server = partial(server, archive=url, encrypt_to=KEY.public, decrypt_with=KEY.private)
    island = server()
    island.counter("sold").increment(5)
    island.shutdown()
    write_bytes(f"{url}/{stray}", b"This archive is encrypted.\n")
    assert verify(url).is_intact
    server().shutdown()
    assert server(storage=tmp_path / "new", create=False).counter("sold").value() == 5


def test_auto_restore_reports_the_moment(server, archive, tmp_path, caplog):
    server().shutdown()
    (span,) = paxos_ray.archived(archive)
    server(storage=tmp_path / "new")
    assert f"{span.until.astimezone():%Y-%m-%d %H:%M:%S}" in caplog.text
    assert "is held" not in caplog.text


@pytest.mark.parametrize("pattern", ["*.key", "*-*"])
def test_auto_restore_needs_all_large_values(server, archive, tmp_path, pattern):
    server = partial(server, encrypt_to=KEY.public, decrypt_with=KEY.private)
    island = server()
    island.large_map("files").put("logo", LOGO)
    island.shutdown()
    shutil.rmtree(tmp_path / "state")
    (path,) = archive.glob(f"values/{pattern}")
    moved = path.rename(tmp_path / "moved")
    before = set(archive.rglob("*"))
    with pytest.raises(StorageError, match=r"logo.*hold=False") as caught:
        server(create=False)
    assert (path.name in str(caught.value)) == (pattern == "*.key")
    assert set(archive.rglob("*")) == before
    with pytest.warns(ValuesMissing):
        server("copy", from_backup=archive, archive=None, auto_restore=False, accept_loss=True)
    moved.rename(path)
    assert server(create=False).large_map("files").get("logo") == LOGO


def test_the_advice_for_a_lost_log_works(embed, server, archive, tmp_path):
    island = server()
    island.counter("sold").increment()
    island.shutdown()
    shutil.rmtree(tmp_path / "state")
    max(archive.glob("*/*.log")).unlink()
    with pytest.raises(StorageError, match=r"hold=False.*auto_restore.*create=False") as caught:
        server(create=False)
    at = re.search("at='(.*?)'", str(caught.value))[1]
    embed(archive=archive, from_backup=archive, at=at, hold=False).shutdown()
    assert not server(create=False).status().held


@pytest.mark.parametrize("source", ["missing.key", __file__, KEY.private], ids=range(3))
def test_an_unusable_private_key_is_reported_at_the_start(server, caplog, source):
    for usable in None, NEW_KEY.private:
        server(encrypt_to=NEW_KEY.public, decrypt_with=usable).shutdown()
    assert "decrypt_with" not in caplog.text
    server(encrypt_to=NEW_KEY.public, decrypt_with=source)
    assert "decrypt_with" in caplog.text and KEY.private not in caplog.text


def test_verify_with_a_key_reports_plaintext():
    assert "not encrypted" in str(verify(BACKUPS / "plain.backup", decrypt_with=KEY.private).notes)
    assert "not encrypted" not in str(verify(BACKUPS / "plain.backup").notes)


@pytest.mark.filterwarnings("ignore::paxos_ray.NotStored")
def test_auto_restore_reports_a_hold(embed, server, archive, tmp_path, caplog):
    server().shutdown()
    embed(storage=tmp_path / "copy", from_backup=archive, archive=archive).shutdown()
    assert server(storage=tmp_path / "new").status().held
    assert "is held" in caplog.text and "release()" in caplog.text


def test_a_remote_folder_of_backups_is_not_an_archive(embed, tmp_path):
    url = f"memory://{tmp_path.name}/nightly/"
    write_bytes(f"{url}shop.backup", (BACKUPS / "plain.backup").read_bytes())
    with pytest.raises(StorageError, match="pass the path of its file"):
        verify(url)
    with pytest.raises(StorageError, match="pass the path of its file"):
        embed(from_backup=url)
    assert verify(f"{url}shop.backup").spans


@pytest.mark.parametrize("entry", ["missing.key", KEY.private[1:], KEY.private[:-1]], ids=range(3))
def test_a_bad_entry_is_identified_but_not_quoted(entry):
    with pytest.raises((StorageError, InvalidArgument), match="entry 2 of") as caught:
        verify(BACKUPS / "plain.backup", decrypt_with=[NEW_KEY.private, entry])
    assert entry not in str(caught.value)


def test_encrypt_to_accepts_the_contents_of_a_recipients_file():
    text = f"\ufeff# server\r\n{KEY.public}\r\n\r\n# offline\r\n{NEW_KEY.public}\r\n"
    assert set(parse_recipients(text)) == {KEY.public, NEW_KEY.public}
    for empty in "# no key", [KEY.public, ""]:
        with pytest.raises(InvalidArgument):
            parse_recipients(empty)


def test_the_advice_for_a_missing_slash_fits_the_type():
    with pytest.raises(InvalidArgument, match="start it with s3://"):
        verify("s3:/bucket")
    with pytest.raises(InvalidArgument, match="not as Path"):
        verify(Path("s3://bucket"))


def test_verify_shows_no_progress_without_a_terminal(capfd):
    with pytest.raises(SystemExit, match="0"):
        main(["verify", str(BACKUPS / "plain.backup")])
    assert "verifying" not in capfd.readouterr().err


def test_a_failed_encrypted_backup_leaves_no_values(embed, tmp_path, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    island = embed(encrypt_to=KEY.public)
    island.large_map("files").put("a", LOGO)
    island.backup(tmp_path / "backup")
    before = set((tmp_path / "backup.values").iterdir())
    monkeypatch.setattr("paxos_ray.island.backups.large_values.write_naming_key", interrupt)
    with pytest.raises(KeyboardInterrupt):
        island.backup(tmp_path / "backup")
    assert set((tmp_path / "backup.values").iterdir()) == before


def test_a_silent_store_is_not_blamed_on_the_folder(embed, monkeypatch):
    def time_out(url, *_):
        error = StorageError(url, "the store did not respond")
        error.errno = errno.ETIMEDOUT
        raise error

    monkeypatch.setattr("paxos_ray.storage.remote.requests.perform", time_out)
    with pytest.raises(StorageError, match=r"^memory://backups/shop: the store did not respond"):
        embed(from_backup="memory://backups/shop")
