"""The log that a citizen keeps for those that return after a long absence."""

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

from paxos_ray.core import Entry, Position
from paxos_ray.storage.database import connect
from paxos_ray.storage.kept_log import BATCH_BYTES, KeptLog

LIMIT = 8 * BATCH_BYTES


def entries(first: int, last: int, fill: bytes = b"x") -> list[Entry]:
    """Entries of which four fill a batch."""
    numbers, size = range(first, last + 1), BATCH_BYTES // 4
    return [Entry(Position(1, n), Position(1, n - 1), n, fill * size) for n in numbers]


def opened(folder: Path, state_bytes: int = 10 * LIMIT) -> KeptLog:
    kept = KeptLog(folder / "a.citizen", absence_bytes=BATCH_BYTES)
    kept.set_limit(state_bytes)
    return kept


def killed(kept: KeptLog) -> None:
    assert kept._db is not None
    kept._db.close()


def write(kept: KeptLog, written: Sequence[Entry]) -> None:
    kept.add(written)
    kept.write()


def read(kept: KeptLog, number: int) -> list[Entry]:
    """All entries that follow this one without a gap."""
    found: list[Entry] = []
    while batch := kept.after(found[-1].position if found else Position(1, number)):
        assert len(batch) <= 4
        found += batch
    return found


def test_it_continues_from_any_position_that_it_has(tmp_path: Path) -> None:
    kept = opened(tmp_path)
    write(kept, entries(3, 12))
    kept.add(entries(13, 16))
    for number in range(2, 18):
        assert read(kept, number) == entries(number + 1, 16)
    assert read(kept, 1) == []
    assert kept.path.stat().st_mode & 0o777 == 0o600


def test_it_is_a_tenth_of_the_checkpoint_and_the_state_file(tmp_path: Path) -> None:
    with (tmp_path / "a.citizen-state").open("wb") as state_file:
        state_file.truncate(6 * LIMIT)
    kept = opened(tmp_path, 4 * LIMIT)
    write(kept, entries(1, 200))
    assert read(kept, 172) == entries(173, 200)
    assert read(kept, 167) == []
    assert kept.path.stat().st_size < LIMIT + 2 * BATCH_BYTES


def test_a_small_state_has_none(tmp_path: Path) -> None:
    kept = opened(tmp_path, 10 * BATCH_BYTES)
    write(kept, entries(1, 8))
    kept.flush()
    assert not list(tmp_path.iterdir())
    kept.set_limit(10 * LIMIT)
    write(kept, entries(9, 16))
    assert read(kept, 8) == entries(9, 16)
    kept.set_limit(0)
    kept.write()
    assert not list(tmp_path.iterdir())


def test_no_read_crosses_a_gap(tmp_path: Path) -> None:
    kept = opened(tmp_path)
    write(kept, [*entries(1, 6), *entries(9, 14)])
    assert read(kept, 0) == entries(1, 6)
    assert read(kept, 7) == []
    assert read(kept, 8) == entries(9, 14)


def test_a_restart_adds_the_entries_that_a_kill_has_lost(tmp_path: Path) -> None:
    kept = opened(tmp_path)
    write(kept, entries(1, 6))
    killed(kept)
    kept = opened(tmp_path)
    kept.resume(entries(3, 9))
    assert read(kept, 0) == entries(1, 9)


def test_a_restart_drops_the_entries_of_another_history(tmp_path: Path) -> None:
    """The citizen's file was replaced by an earlier copy."""
    kept = opened(tmp_path)
    write(kept, entries(1, 12))
    killed(kept)
    kept = opened(tmp_path)
    kept.resume(entries(3, 6))
    assert read(kept, 0) == entries(1, 6)
    write(kept, entries(7, 12, b"y"))
    assert read(kept, 6) == entries(7, 12, b"y")


@pytest.mark.parametrize("damaged", ["row", "file"])
def test_it_starts_over_after_damage(damaged: str, tmp_path: Path) -> None:
    kept = opened(tmp_path)
    write(kept, entries(1, 8))
    killed(kept)
    if damaged == "file":
        kept.path.write_bytes(b"no database" * 1000)
    else:
        with closing(connect(kept.path)) as db, db:
            (content,) = db.execute("SELECT content FROM batch WHERE number = 4").fetchone()
            changed = content.replace(b"xxxx", b"xyxx", 1)
            db.execute("UPDATE batch SET content = ? WHERE number = 4", (changed,))
    kept = opened(tmp_path)
    kept.resume(entries(8, 8))
    assert read(kept, 0) == []
    write(kept, entries(9, 16))
    assert read(kept, 8) == entries(9, 16)
