"""`launch` never returns an island that has less data or protection than its caller expects."""

import shutil

import pytest

import paxos_ray
from paxos_ray import MissingFiles, NameTaken, StorageError, embed, launch, restore
from paxos_ray.cli import main
from paxos_ray.island.shutdown import kill_actors
from paxos_ray.transport.ray_internals import record_storage
from tests.support.backup_files import description_of, new_key
from tests.support.soon import SOON_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
]

KEY = new_key()


def exit_code(*words):
    with pytest.raises(SystemExit) as ended:
        main([str(word) for word in words])
    return ended.value.code


def test_get_if_exists_rejects_an_island_without_the_requested_protection(
    name, tmp_path, cluster, monkeypatch, capsys
):
    monkeypatch.setattr("paxos_ray.cli.commands.http._serve", lambda *_: None)
    launch(name, 1)
    wanted = {"storage": tmp_path, "archive": tmp_path / "archive", "encrypt_to": KEY.public}
    for option, value in wanted.items():
        with pytest.raises(NameTaken, match=f"{option}.*Shut it down"):
            launch(name, get_if_exists=True, **{option: value})
    http = "http", name, "orders", "tests.http.shop:Order", "--method=place", "--port=0"
    assert exit_code(*http, "--storage", tmp_path, "--address", cluster) != 0
    assert "Shut it down" in " ".join(capsys.readouterr().err.split())
    launch(name, get_if_exists=True).shutdown()

    launch(name, 1, **wanted).counter("sold").increment()
    for options in wanted, {}, {"storage": tmp_path, "create": False}:
        assert launch(name, get_if_exists=True, **options).counter("sold").value() == 1


def test_a_restart_keeps_the_archive_and_its_encryption(name, tmp_path):
    storage, archive = tmp_path / "state", tmp_path / "archive"
    launch(name, 1, storage=storage, archive=archive, encrypt_to=KEY.public).shutdown()
    with pytest.raises(StorageError, match="archive=False"):
        launch(name, 1, storage=storage)
    island = launch(name, 1, storage=storage, archive=False)
    backup = island.backup(tmp_path / "backup")
    island.shutdown()
    assert description_of(tmp_path / "backup")["recipients"] == [KEY.public]
    with pytest.raises(StorageError, match="archive=False"):
        launch(name, 1, storage=storage)

    restore(name, backup.url, 1, decrypt_with=KEY.private).backup(tmp_path / "second")
    assert description_of(tmp_path / "second")["recipients"] == [KEY.public]


def test_files_older_than_the_archive_are_rejected(name, tmp_path):
    storage, old, archive = tmp_path / "state", tmp_path / "old", tmp_path / "archive"
    embed(name, storage=storage, archive=archive).shutdown()
    shutil.copytree(storage, old)
    island = launch(name, 1, storage=storage, archive=archive)
    island.counter("sold").increment(7)
    island.shutdown()
    with pytest.raises(StorageError, match="the folder is an old copy"):
        launch(name, 1, storage=old, archive=archive)
    with pytest.raises(StorageError, match="the folder is an old copy"):
        paxos_ray.recover(name, storage=old)
    assert launch(name, 1, storage=storage, archive=archive).counter("sold").value() == 7


@pytest.mark.parametrize("way", ["get_if_exists", "recover"])
def test_an_island_that_was_not_launched_here_is_missed_after_a_crash(name, tmp_path, way):
    island = launch(name, 1, storage=tmp_path)
    if way == "recover":
        island.shutdown()
    record_storage(str(tmp_path / name), False)  # as with an earlier release or another cluster
    if way == "recover":
        paxos_ray.recover(name, storage=tmp_path)
    else:
        launch(name, 1, storage=tmp_path, get_if_exists=True)
    kill_actors(name, paxos_ray.attach(name)._client.coordinator, SOON_S)
    shutil.rmtree(tmp_path / name)
    with pytest.raises(MissingFiles):
        launch(name, 1, storage=tmp_path, get_if_exists=True)


def test_an_island_whose_directory_vanished_does_not_start_empty(name, tmp_path, cluster, capsys):
    storage = tmp_path / "state"
    launch(name, 1, storage=storage).shutdown()
    shutil.rmtree(storage)
    with pytest.raises(MissingFiles, match="create=True"):
        launch(name, 1, storage=storage, get_if_exists=True)
    assert exit_code("launch", name, "-n", 1, "--storage", storage, "--address", cluster) != 0
    assert "--create" in capsys.readouterr().err

    launch(name, 1, storage=storage, create=True).shutdown()
    paxos_ray.erase(name, storage)
    assert launch(name, 1, storage=storage).counter("sold").value() == 0

    (link := tmp_path / "link").symlink_to(storage)
    launch(name, get_if_exists=True).shutdown()
    shutil.rmtree(storage / name)
    with pytest.raises(MissingFiles, match="create=True"):
        launch(name, 1, storage=link)
    launch(name, 1, storage=storage, create=True).shutdown()
    paxos_ray.erase(name, link)
    assert launch(name, 1, storage=storage).counter("sold").value() == 0
