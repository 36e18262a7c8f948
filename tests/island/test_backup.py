"""An island is restored from a backup, under any name, stored or not."""

import threading
from pathlib import Path

import pytest

from paxos_ray import (
    InvalidArgument,
    NameTaken,
    NotEnoughCitizens,
    SecretNeeded,
    StorageError,
    WrongSecret,
    islands,
    launch,
    restore,
)
from tests.machines.users import Inventory
from tests.support.soon import PAUSE_S, SOON_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("cluster"),
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]


@pytest.mark.usefixtures("patient_events")
def test_a_backup_has_what_was_acknowledged_before_it(name: str, tmp_path: Path) -> None:
    island = launch(name)
    counter, done = island.counter("visits"), threading.Event()
    answers = [0]

    def count() -> None:
        while not done.wait(PAUSE_S):
            answers.append(counter.increment(1, timeout_s=SOON_S))

    thread = threading.Thread(target=count)
    thread.start()
    island.map("prices").put("tea", "dreißig")
    stock = island.deploy("stock", Inventory)
    stock.add("rope", 3)
    before = answers[-1]
    made = island.backup(tmp_path)
    after = answers[-1] + 1
    done.set()
    thread.join()
    assert made.island == name and Path(made.url).parent == tmp_path
    assert any(e.kind == "backup" and made.url in e.text for e in island.events())

    with pytest.raises(NameTaken):
        restore(name, made.url)
    island.shutdown()
    again = restore(name, made.url, storage=tmp_path / "stored")
    assert before <= again.counter("visits").value() <= after
    assert again.map("prices").get("tea") == "dreißig"
    assert again.get("stock", Inventory).add("rope", 1) == 4
    assert len(again.settled().citizens) == 3
    assert again.events()[0].kind == "restored"

    again.shutdown()
    with pytest.raises(StorageError, match="is stored there already"):
        restore(name, made.url, storage=tmp_path / "stored")
    with pytest.raises(NotEnoughCitizens, match="3 voters"):
        launch(name, 1, storage=tmp_path / "stored")
    assert launch(name, storage=tmp_path / "stored").get("stock", Inventory).add("rope", 1) == 5


def test_what_is_no_backup_launches_nothing(name: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="must be a path or a URL"):
        restore(name, None)  # type: ignore[arg-type]
    with pytest.raises(StorageError, match="there is no archive in this folder"):
        restore(name, tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(StorageError, match="which has only one state"):
        restore(name, tmp_path / "file", at="5/1")
    assert name not in islands()


def test_a_backup_is_signed_with_the_secret(name: str, tmp_path: Path) -> None:
    secret = "known to its friends"
    launch(name, 1, secret=secret).backup(tmp_path / "shop")
    other = f"{name} again"
    with pytest.raises(SecretNeeded):
        restore(other, tmp_path / "shop", 1)
    with pytest.raises(WrongSecret):
        restore(other, tmp_path / "shop", 1, secret="known to nobody else")
    assert other not in islands()
    again = restore(other, tmp_path / "shop", 1, secret=secret)
    assert again.counter("visits").increment(1) == 1
    launch(f"{name} open", 1).backup(tmp_path / "open")
    with pytest.raises(WrongSecret, match="has no secret"):
        restore(f"{name} closed", tmp_path / "open", 1, secret=secret)
