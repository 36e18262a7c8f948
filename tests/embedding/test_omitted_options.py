"""A start that omits an option does not weaken what protects the island's data."""

import shutil
from datetime import timedelta

import pytest

import paxos_ray
from paxos_ray import StorageError, ValuesMissing
from paxos_ray.cli import main
from paxos_ray.embedding import folder
from tests.support.backup_files import description_of, new_key
from tests.support.value_files import LOGO

pytestmark = pytest.mark.slow

KEY, NEW_KEY = new_key(), new_key()


@pytest.fixture
def archive(tmp_path):
    return tmp_path / "archive"


@pytest.fixture
def recipients(tmp_path):
    """Back an island up, stop it, and return the keys that the backup is encrypted to."""

    def recipients(island):
        island.backup(tmp_path / "latest")
        island.shutdown()
        return description_of(tmp_path / "latest").get("recipients", [])

    return recipients


def sell_and_stop(island):
    sold = island.counter("sold").increment()
    island.shutdown()
    return sold


def test_every_start_without_the_archive_has_to_say_so(embed, archive):
    sell_and_stop(embed(archive=archive))
    for sold in 2, 3:
        with pytest.raises(StorageError, match=f"{archive}.*archive=False"):
            embed()
        assert sell_and_stop(embed(archive=False)) == sold
    sell_and_stop(embed(archive=archive))
    assert embed("copy", from_backup=archive).counter("sold").value() == 4


def test_copies_visits_and_islands_without_an_archive_need_none(embed, archive, tmp_path):
    sell_and_stop(embed(archive=archive))
    with pytest.raises(SystemExit, match="0"):
        main(["status", "shop", "--address", str(tmp_path / "state")])
    with pytest.raises(StorageError, match="archive=False"):
        embed()
    sell_and_stop(embed("copy", from_backup=archive))
    assert sell_and_stop(embed("copy")) == 3
    sell_and_stop(embed("plain", archive=False))
    assert sell_and_stop(embed("plain")) == 2


def test_an_island_remembers_its_recipients_until_told_otherwise(embed, recipients):
    embed(encrypt_to=KEY.public).shutdown()
    assert embed() is embed()
    assert recipients(embed()) == [KEY.public]
    assert recipients(embed(encrypt_to=NEW_KEY.public)) == [NEW_KEY.public]
    assert recipients(embed()) == [NEW_KEY.public]
    assert recipients(embed(encrypt_to=False)) == []
    assert recipients(embed()) == []


def test_a_restored_island_inherits_the_recipients(embed, recipients, tmp_path):
    backup = embed(encrypt_to=KEY.public).backup(tmp_path / "backup")
    options = {"from_backup": backup.url, "decrypt_with": KEY.private}
    assert recipients(embed("copy", **options)) == [KEY.public]
    assert recipients(embed("copy", **options)) == [KEY.public]
    assert recipients(embed("plain", encrypt_to=False, **options)) == []


def test_an_archive_stays_encrypted_across_a_restart_and_a_lost_disk(embed, archive, tmp_path):
    options = {"archive": archive, "auto_restore": True, "decrypt_with": KEY.private}
    sell_and_stop(embed(encrypt_to=KEY.public, **options))
    sell_and_stop(embed(**options))
    assert len(paxos_ray.archived(archive)) == 1
    with pytest.raises(StorageError, match="the archive is encrypted"):
        embed(encrypt_to=False, **options)
    shutil.rmtree(tmp_path / "state")
    assert sell_and_stop(embed(**options)) == 3
    result = paxos_ray.verify(archive)
    assert result.is_intact and result.ciphertext_only == result.files


def test_a_restore_to_the_past_does_not_bring_a_retired_key_back(embed, archive):
    sell_and_stop(embed(archive=archive, encrypt_to=KEY.public))
    (span,) = paxos_ray.archived(archive)
    sell_and_stop(embed(archive=archive, encrypt_to=NEW_KEY.public))
    options = {"from_backup": archive, "at": span.last, "archive": archive, "hold": False}
    with pytest.raises(StorageError, match="the archive is encrypted"):
        embed("past", decrypt_with=KEY.private, **options)


def test_an_island_remembers_its_retention_period(embed, archive):
    def kept_days(**options):
        island = embed(**options)
        days = island._running.server.settings.keep_s / 86_400
        island.shutdown()
        return days

    assert kept_days(archive=archive) == 7
    assert kept_days(archive=archive, keep=timedelta(days=90)) == 90
    embed(archive=False).shutdown()
    assert embed(archive=archive) is embed(archive=archive)
    assert kept_days(archive=archive) == 90
    assert kept_days(archive=archive, keep=timedelta(days=7)) == 7


def test_a_restore_without_the_large_values_needs_accept_loss(embed, tmp_path):
    island = embed()
    island.large_map("files").put("logo", LOGO)
    url = island.backup(tmp_path / "backup").url
    shutil.rmtree(f"{url}.values")
    with pytest.raises(StorageError, match=r"logo.*accept_loss"):
        embed("copy", from_backup=url)
    with pytest.warns(ValuesMissing, match="logo"):
        embed("copy", from_backup=url, accept_loss=True)


def test_a_folder_in_memory_needs_storage_sync_off(embed, tmp_path, monkeypatch):
    monkeypatch.setattr(folder, "filesystem_of", lambda _: ("tmpfs", "source"))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    sell_and_stop(embed())
    (tmp_path / "temporary").mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temporary"))
    with pytest.raises(StorageError, match="storage_sync=False"):
        embed()
    assert sell_and_stop(embed(storage_sync=False)) == 2


def test_the_http_command_has_the_archive_options(embed, archive, tmp_path, monkeypatch):
    def serve(*options):
        words = "http shop orders tests.http.shop:Order --method=place --port=0"
        with pytest.raises(SystemExit) as ended:
            main([*words.split(), f"--embed={tmp_path / 'state'}", *options])
        return ended.value.code

    def sell(*_):
        island = paxos_ray.attach("shop")
        island.counter("sold").increment()
        kept_s.append(island._running.server.settings.keep_s)

    kept_s = []
    monkeypatch.setattr("paxos_ray.cli.commands.http._serve", sell)
    assert serve(f"--archive={archive}", "--keep=30", f"--encrypt-to={KEY.public}") == 0
    assert serve() == 4
    assert serve("--no-archive", f"--archive={archive}") == 2
    assert serve("--no-archive") == 0
    assert serve(f"--archive={archive}") == 0
    assert serve(f"--archive={archive}", "--no-encrypt") == 4
    assert kept_s == [30 * 86_400] * 3
    copy = embed("copy", from_backup=archive, decrypt_with=KEY.private)
    assert copy.counter("sold").value() == 3
