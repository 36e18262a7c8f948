"""Writing and reading snapshots in pieces, without Ray."""

from __future__ import annotations

from pickle import UnpicklingError
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray.citizen.snapshots import chunks as pieces
from paxos_ray.citizen.snapshots.chunks import Reader, Writer
from paxos_ray.wire.codec import LONG, MARK, VERSION, is_long, seal, seal_into, unseal
from paxos_ray.wire.errors import InvalidArgument, SecretNeeded, WrongSecret, WrongVersion
from paxos_ray.wire.signing import MARK as MARKED
from paxos_ray.wire.signing import OPEN, Credentials

SECRET = Credentials(b"k" * 32, "rome")
STATE = {"short": list(range(500)), "long": bytes(range(256)) * 600, "none": bytearray(b"b" * 300)}


@pytest.fixture(autouse=True)
def store(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace Ray's object store: each value is its own reference. Pieces are small."""
    store = SimpleNamespace(put=lambda held: held, get=lambda held, timeout: held)
    monkeypatch.setattr(pieces, "ray", store)
    monkeypatch.setattr(pieces, "SIZE", 1_000)


def written(credentials: Credentials, state: object = STATE) -> Writer:
    writer = Writer(credentials)
    seal_into(writer, state)
    writer.finish()
    return writer


@pytest.mark.parametrize("credentials", [OPEN, SECRET])
def test_a_snapshot_is_read_as_it_was_written(credentials: Credentials) -> None:
    references = written(credentials).followed_by("more")
    assert max(map(len, references)) < 1_100
    reader = Reader(references, credentials)
    assert reader.share == 0
    assert reader.next() == STATE
    assert 0.9 < reader.share < 1
    assert reader.next() == "more"
    assert reader.share == 1


@pytest.mark.parametrize("credentials", [OPEN, SECRET])
def test_a_snapshot_in_one_piece_can_be_read_too(credentials: Credentials) -> None:
    writer = Writer(credentials, in_pieces=False)
    seal_into(writer, STATE)
    writer.finish()
    (reference,) = writer.followed_by("is not told")
    assert Reader([reference], credentials).next() == STATE


@pytest.mark.parametrize("first", [0, MARKED[0]])
def test_no_random_id_makes_an_unsigned_snapshot_look_signed(
    first: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Signed data begins with a mark, and the pieces of a snapshot with a random id."""
    monkeypatch.setattr(pieces.os, "urandom", lambda size: bytes([first]) * size)
    references = written(OPEN).followed_by(())
    assert not any(reference.startswith(MARKED) for reference in references)
    assert Reader(references, OPEN).next() == STATE


def test_unsigned_pieces_of_earlier_releases_can_begin_with_the_mark() -> None:
    writer = Writer(OPEN)
    writer._state = MARKED * 16
    seal_into(writer, STATE)
    writer.finish()
    assert Reader(writer.followed_by(()), OPEN).next() == STATE


def test_pieces_of_different_snapshots_are_refused() -> None:
    one, other = (written(SECRET).followed_by(()) for _ in range(2))
    mixed: list[list[Any]] = [
        [one[0], other[1], *one[2:]],
        [one[0], *one[2:]],
        [one[1], one[0], *one[2:]],
        [b"", b""],
    ]
    for references in mixed[:3]:
        with pytest.raises(InvalidArgument):
            Reader(references, SECRET).next()
    with pytest.raises(SecretNeeded):
        Reader(mixed[3], SECRET).next()
    with pytest.raises(InvalidArgument):
        Reader(mixed[3], OPEN).next()


def test_pieces_with_another_secret_are_refused() -> None:
    with pytest.raises(WrongSecret):
        Reader(written(SECRET).followed_by(()), Credentials(b"o" * 32, "rome")).next()


def test_an_incomplete_snapshot_is_refused() -> None:
    with pytest.raises(UnpicklingError):
        Reader(written(OPEN).followed_by(())[:3], OPEN).next()


def test_a_snapshot_of_a_later_version_is_refused() -> None:
    writer = Writer(OPEN)
    writer.write(MARK + bytes([VERSION + 2]) + b"whatever")
    writer.finish()
    with pytest.raises(WrongVersion):
        Reader(writer.followed_by(()), OPEN).next()


def test_a_long_message_has_the_same_bytes_however_it_is_sealed() -> None:
    message = (7, "done", b"x" * (3 * LONG))
    assert is_long(message[2]) and not is_long(message[2][: LONG - 1])
    assert seal(message, long=True) == seal(message)
    assert unseal(seal(message, long=True)) == message
