"""The large values that one citizen keeps in files."""

import os
import random
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from paxos_ray import StorageError
from paxos_ray.citizen import value_store
from paxos_ray.citizen.value_store import LargeValues
from paxos_ray.storage.disk_space import RESERVE_BYTES
from paxos_ray.storage.large_values import ValueFiles, delete_values, folder_of
from paxos_ray.wire.large_values import Content, PackedValue
from tests.support.damage import flip


def packed(seed: int, pieces: int = 5) -> PackedValue:
    return PackedValue(random.Random(seed).randbytes(1_000 * pieces - 500), 1_000)


def citizen(folder: Path, name: str = "a") -> LargeValues:
    """A citizen of a stored island."""
    return LargeValues(ValueFiles(folder_of(folder / f"{name}-0123456789ab.citizen"), sync=True))


def give(values: LargeValues, value: PackedValue) -> None:
    for number, piece in enumerate(value.pieces()):
        values.hold(value.content, number, piece)


def read(values: LargeValues, content: Content) -> list[bytes | None]:
    return [values.piece(content, number) for number in range(content.pieces)]


def test_pieces_can_come_in_any_order_and_twice(tmp_path: Path) -> None:
    values, value = citizen(tmp_path), packed(1)
    pieces = list(enumerate(value.pieces()))
    assert len(pieces) == 5
    for number, piece in (*pieces[::-1][:3], *pieces[2:], pieces[0]):
        assert not values.has(value.content)
        assert values.piece(value.content, number) is None
        assert not values.hold(value.content, number, piece)
    assert values.hold(value.content, *pieces[1])
    assert read(values, value.content) == [piece for _, piece in pieces]
    assert values.hold(value.content, *pieces[3]), "it is complete already"


def test_a_value_that_arrives_damaged_is_not_kept(tmp_path: Path) -> None:
    values, value = citizen(tmp_path), packed(1)
    first, *others = value.pieces()
    for number, piece in enumerate([first[::-1], *others]):
        assert not values.hold(value.content, number, piece)
    assert not values.has(value.content)
    give(values, value)
    assert values.has(value.content)


def test_pieces_from_two_senders_are_one_value(tmp_path: Path) -> None:
    values, value = citizen(tmp_path), packed(1, 50)
    senders = [threading.Thread(target=give, args=(values, value)) for _ in range(4)]
    for sender in senders:
        sender.start()
    for sender in senders:
        sender.join()
    assert read(values, value.content) == list(value.pieces())
    (folder,) = tmp_path.iterdir()
    assert [file.name for file in folder.iterdir()] == [value.content.id]


def test_values_are_there_after_a_restart_but_no_half_ones(tmp_path: Path) -> None:
    values, whole, half = citizen(tmp_path), packed(1), packed(2)
    give(values, whole)
    values.hold(half.content, 1, list(half.pieces())[1])
    again = citizen(tmp_path)
    assert read(again, whole.content) == list(whole.pieces())
    assert again.lacking([whole.content, half.content]) == [half.content]
    give(again, half)
    assert again.lacking([whole.content, half.content]) == []


def test_a_value_without_a_reference_is_deleted_when_it_is_not_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    values, kept, other, half = citizen(tmp_path), packed(1), packed(2), packed(3)
    give(values, kept)
    give(values, other)
    values.hold(half.content, 0, next(half.pieces()))
    assert values.lacking([kept.content]) == []
    assert values.has(other.content), "its key may be about to come, or a client reads it"
    monkeypatch.setattr(value_store, "UNUSED_TIMEOUT_S", 0.0)
    assert values.lacking([kept.content]) == []
    assert not values.has(other.content)
    assert values.has(kept.content)
    assert len(list(tmp_path.glob("*/*"))) == 1
    give(values, other)
    assert values.has(other.content)


def test_a_value_stays_for_a_while_after_its_last_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [0.0]
    monkeypatch.setattr(value_store.time, "monotonic", lambda: now[0])
    values, value = citizen(tmp_path), packed(1)
    give(values, value)
    now[0] += 3_600
    values.lacking([value.content])
    now[0] += value_store.UNUSED_TIMEOUT_S - 1
    values.lacking([])
    assert file(tmp_path, "a", value).exists()
    now[0] += 2
    values.lacking([])
    assert not file(tmp_path, "a", value).exists()


def file(folder: Path, name: str, value: PackedValue) -> Path:
    return folder / f"{name}-0123456789ab.values" / value.content.id


DAMAGES = {"flipped": flip, "cut": lambda path: os.truncate(path, 2_000), "gone": Path.unlink}


@pytest.mark.parametrize("damage", DAMAGES.values(), ids=list(DAMAGES))
@pytest.mark.parametrize("restarted", [False, True])
def test_a_damaged_copy_is_found_and_replaced(
    tmp_path: Path, damage: Callable[[Path], None], restarted: bool
) -> None:
    values, value = citizen(tmp_path), packed(1)
    give(values, value)
    damage(file(tmp_path, "a", value))
    values = citizen(tmp_path) if restarted else values
    values.scrub([value.content])
    assert values.lacking([value.content]) == [value.content]
    assert not values.has(value.content)
    assert read(values, value.content) == [None] * 5
    give(values, value)
    assert values.lacking([value.content]) == []
    assert read(values, value.content) == list(value.pieces())


def test_damage_that_the_filesystem_does_not_notice_is_not_passed_on(tmp_path: Path) -> None:
    values, value = citizen(tmp_path), packed(1)
    give(values, value)
    flip(file(tmp_path, "a", value), unnoticed=True)
    assert values.piece(value.content, 2) is None
    assert values.lacking([value.content]) == [value.content]


def test_a_copy_that_nobody_reads_is_verified_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    values, value = citizen(tmp_path), packed(1)
    give(values, value)
    flip(file(tmp_path, "a", value), unnoticed=True)
    monkeypatch.setattr(value_store, "VERIFY_INTERVAL_S", -1.0)
    values.scrub([value.content])
    assert values.lacking([value.content]) == [value.content]


@pytest.mark.parametrize("intact", "abc")
def test_a_recovered_island_gets_the_intact_copy_of_the_one_before(
    tmp_path: Path, intact: str
) -> None:
    value = packed(1)
    for earlier in [citizen(tmp_path, name) for name in "abc"]:
        give(earlier, value)
    for name in "abc".replace(intact, ""):
        flip(file(tmp_path, name, value))
    citizen(tmp_path, "d")
    for name in "abc":
        delete_values(tmp_path / f"{name}-0123456789ab.citizen")
    assert read(citizen(tmp_path, "d"), value.content) == list(value.pieces())
    assert list(tmp_path.glob("*/*")) == [file(tmp_path, "d", value)]


@pytest.mark.parametrize("linked", [False, True], ids=["new", "of an earlier release"])
def test_citizens_on_one_disk_have_copies_of_their_own(tmp_path: Path, linked: bool) -> None:
    value = packed(1)
    give(citizen(tmp_path, "a"), value)
    if linked:
        file(tmp_path, "b", value).parent.mkdir()
        os.link(file(tmp_path, "a", value), file(tmp_path, "b", value))
    second = citizen(tmp_path, "b")
    second.scrub([value.content])
    flip(file(tmp_path, "a", value))
    assert read(second, value.content) == list(value.pieces())


def test_a_value_does_not_use_the_reserve_of_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    values, value = citizen(tmp_path), packed(1)
    first, second, *_ = value.pieces()
    free = [RESERVE_BYTES + value.content.size]
    monkeypatch.setattr("shutil.disk_usage", lambda _: (1 << 40, 0, free[0]))
    values.hold(value.content, 0, first)
    free[0] -= len(first) + 1
    with pytest.raises(StorageError, match="the disk is full"):
        values.hold(value.content, 1, second)
    assert list(tmp_path.glob("*/*")) == []
    free[0] = 1 << 39
    give(values, value)
    assert values.has(value.content)


def test_a_new_folder_is_synced_in_its_parent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda file: synced.append(os.fstat(file).st_ino))
    give(citizen(tmp_path), packed(1))
    assert tmp_path.stat().st_ino in synced
