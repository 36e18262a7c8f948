"""A replay of the log never changes the outcome of a call, whatever was installed meanwhile."""

from pathlib import Path

import pytest

from paxos_ray import (
    InvalidClass,
    RecoveryRefused,
    StorageError,
    attach,
    context,
    islands,
    launch,
    prospect,
    query,
    recover,
    replicated,
    restore,
)
from tests.island.stored_files import await_archive
from tests.support.crash import crash
from tests.support.soon import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk"),
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens"),
]

PRICES = "def price(article):\n    return len(article)\n"
CHANGED = "def price(article, currency):\n    return len(article)\n"


def till_with(prices):
    @replicated
    class Till:
        def __init__(self):
            self.sold = []

        def sell(self, article):
            if not article:
                raise ValueError("no article")
            self.sold.append(prices.price(article))

        def note(self):
            self.sold.append(0)

        def sell_later(self, article):
            context().after(1, self.sell, article)

        @query
        def count(self):
            return len(self.sold)

    return Till


def launch_archived(*arguments, **options):
    """Returns when the archive has its first state, so that a restore replays all later calls."""
    island = launch(*arguments, **options)
    await_archive(island)
    return island


@pytest.mark.may_log("this citizen cannot start: .*'till'")
def test_a_start_without_a_module_is_rejected(name, installed, tmp_path: Path) -> None:
    places = {"storage": tmp_path / "files", "archive": tmp_path / "archive"}
    island = launch_archived(name, **places)
    till = island.deploy("till", till_with(installed.install(PRICES)))
    for _ in range(20):
        till.sell("tea")
    with pytest.raises(ValueError, match="no article"):
        till.sell("")
    backup = island.backup(tmp_path / "backup")
    await_archive(island)
    crash(name)
    installed.remove()
    with pytest.raises(StorageError, match=installed.name):
        launch(name, **places)
    for source in (places["archive"], backup.url):
        with pytest.raises(StorageError, match=installed.name):
            restore(name, source, 1)
    assert name not in islands()
    installed.install(PRICES)
    island = launch(name, **places)
    assert island.get("till").count() == 20

    island.shutdown()  # now the object is in the checkpoints
    installed.remove()
    with pytest.raises(StorageError, match=installed.name):
        launch(name, **places)


@pytest.mark.may_log("this citizen cannot start: .*'till'")
def test_a_call_that_would_fail_now_needs_consent(name, installed, tmp_path: Path) -> None:
    """It is the very last call, which no file knows to be committed."""
    storage, archive = tmp_path / "files", tmp_path / "archive"
    island = launch_archived(name, storage=storage, archive=archive)
    till = island.deploy("till", till_with(installed.install(PRICES)))
    till.note()
    till.sell("tea")
    await_archive(island)
    crash(name)
    installed.install(CHANGED)
    with pytest.raises(StorageError, match=r"sell of 'till'.*currency.*paxos-ray recover"):
        launch(name, storage=storage, archive=False)
    with pytest.raises(StorageError, match=r"sell of 'till'.*currency.*accept_loss"):
        restore(name, archive, 1)
    restored = restore(f"{name} restored", archive, 1, accept_loss=True)
    assert restored.get("till").count() == 1

    assert any("currency" in loss for loss in prospect(name, storage=storage).losses)
    until(lambda: name not in islands())
    with pytest.raises(RecoveryRefused, match="currency"):
        recover(name, storage=storage)
    recover(name, storage=storage, accept_loss=True)
    assert attach(name).get("till").count() == 1


@pytest.mark.may_log("this citizen cannot start: .*'till'")
def test_a_timer_that_would_fail_now_is_noticed(name, installed, tmp_path: Path) -> None:
    island = launch(name, 1, storage=tmp_path)
    till = island.deploy("till", till_with(installed.install(PRICES)))
    till.sell_later("tea")
    until(till.count)
    crash(name)
    installed.install(CHANGED)
    with pytest.raises(StorageError, match=r"timer.*currency"):
        launch(name, 1, storage=tmp_path)


def test_a_call_that_has_failed_stays_undone(name, installed, tmp_path: Path) -> None:
    """Its caller was told so, and may have made it again."""
    storage, archive = tmp_path / "files", tmp_path / "archive"
    island = launch_archived(name, 1, storage=storage, archive=archive)
    cls = till_with(installed.install(CHANGED))
    till = island.deploy("till", cls)
    with pytest.raises(TypeError, match="currency"):
        till.sell("tea")
    till.note()
    await_archive(island)
    crash(name)
    installed.install(PRICES)
    assert launch(name, 1, storage=storage, archive=False).get("till").count() == 1
    assert restore(f"{name} restored", archive, 1).get("till").count() == 1


def test_a_deployment_that_has_failed_blocks_no_start(name, installed, tmp_path: Path) -> None:
    island = launch(name, 1, storage=tmp_path)
    only_here = installed.install(PRICES)
    for file in Path(only_here.__file__).parent.glob(f"**/{installed.name}.*"):
        file.unlink()
    with pytest.raises(InvalidClass, match=installed.name):
        island.deploy("till", till_with(only_here))
    island.counter("visits").increment(1)
    crash(name)
    assert launch(name, 1, storage=tmp_path).counter("visits").value() == 1
