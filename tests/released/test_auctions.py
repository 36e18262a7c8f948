"""A released island answers its open requests and catches up on its schedule, both from its folder
and from its encrypted archive. `auctions.py` wrote the files."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray import Island
from tests.released.auctions import BIDS, FIRST_REPORT, public_key
from tests.released.framed import KEY_FILE, SECRET
from tests.support.soon import SOON_S, until

ISLANDS = sorted(Path(__file__).parent.glob("*/auctions/*.tar.xz"))
DAY = timedelta(days=1)

pytestmark = pytest.mark.slow


@pytest.fixture(params=ISLANDS, ids=lambda path: f"{path.parts[-3]}-{path.name.split('.')[0]}")
def stored(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A directory with a released island's `state` and `archive`."""
    with tarfile.open(request.param) as tar:
        tar.extractall(tmp_path)
    return tmp_path


@contextmanager
def embedded(storage: Path, **options: Any) -> Iterator[Island]:
    island = paxos_ray.embed("shop", storage=storage, secret=SECRET, **options)
    try:
        yield island
    finally:
        island.shutdown()


def finish_auction(island: Island) -> None:
    run = island.actors("auctions")["vase"].sell.options(if_open="join").start()

    def bid(key: str) -> Any:
        return run.ask("bid", BIDS[key], idempotency_key=key, timeout_s=SOON_S)

    assert bid("accepted") == "accepted"
    with pytest.raises(ValueError, match="too low"):
        bid("rejected")
    run.signal("go")
    run.signal("close")
    # The run finishes before either open request is repeated, so both were stored.
    assert run.result(SOON_S) == [20, 30]
    assert [bid("read"), bid("unread")] == [40, 60]


def check_schedule(island: Island) -> None:
    group = island.actors("auctions")
    until(lambda: group.inspect("clock").timers[0].due > datetime.now(UTC))
    until(lambda: len(group["clock"].reports()) >= 3)
    (timer,) = group.inspect("clock").timers
    assert (timer.name, timer.cron, timer.catch_up) == ("nightly", "0 3 * * *", 2)
    reports = [datetime.fromtimestamp(time, UTC) for time in group["clock"].reports()]
    last_skipped = timer.skipped[-1]
    assert reports[:3] == [FIRST_REPORT, last_skipped + DAY, last_skipped + 2 * DAY]
    assert island.counter("reports").value() == len(reports)


def test_the_island_resumes_and_extends_its_encrypted_archive(stored: Path) -> None:
    archive = stored / "archive"
    with embedded(stored / "state", archive=archive, encrypt_to=public_key()) as island:
        finish_auction(island)
        check_schedule(island)

    verified = paxos_ray.verify(archive, secret=SECRET)
    assert verified.is_intact and verified.ciphertext_only == verified.files
    with embedded(stored / "copy", from_backup=archive, decrypt_with=KEY_FILE) as copy:
        runs = copy.actors("auctions").runs()
        assert [run.state for run in runs if run.key == "vase"] == ["completed"]


def test_the_island_resumes_from_its_encrypted_archive(stored: Path) -> None:
    options = {"from_backup": stored / "archive", "hold": False}
    with pytest.raises(paxos_ray.PaxosError, match="encrypted"):
        paxos_ray.embed("shop", storage=stored / "without key", secret=SECRET, **options)
    with embedded(stored / "restored", decrypt_with=KEY_FILE, **options) as island:
        finish_auction(island)
        check_schedule(island)


@pytest.mark.ray
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
def test_the_island_resumes_on_ray(stored: Path, cluster: str) -> None:
    # The files are signed for this name, so the test cannot use a random one.
    options: dict[str, Any] = {"archive": stored / "archive", "encrypt_to": public_key()}
    island = paxos_ray.launch("shop", 1, storage=stored / "state", secret=SECRET, **options)
    try:
        finish_auction(island)
        check_schedule(island)
    finally:
        island.shutdown()
