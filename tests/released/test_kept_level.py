"""Both copies of a kept feature level stay readable."""

from pathlib import Path

import pytest

from paxos_ray.storage.file import decode_options
from paxos_ray.transport.ray_internals import KeptLevel, store_kept_level, stored_kept_level

TEMPORARY = Path(__file__).with_name("kept-level-2") / "value"


def test_the_level_in_a_citizen_file_is_read() -> None:
    options = decode_options(
        Path(__file__).with_name("kept-level-1").joinpath("about").read_bytes()
    )
    assert options is not None and options[0].kept_level == 20


def test_the_level_in_ray_is_read_even_after_a_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = {b"paxos_ray:kept-level-1:rome": b"20"}
    monkeypatch.setattr("ray.experimental.internal_kv._internal_kv_get", stored.get)
    found = [stored_kept_level(id) for id in ("rome", "rome+1-x", "troy")]
    assert found == [KeptLevel(20), KeptLevel(20), None]


def test_a_temporary_level_keeps_its_format(monkeypatch: pytest.MonkeyPatch) -> None:
    stored: dict[bytes, bytes] = {}
    kv = "ray.experimental.internal_kv"
    monkeypatch.setattr(f"{kv}._internal_kv_get", stored.get)
    monkeypatch.setattr(f"{kv}._internal_kv_put", lambda key, value, _: stored.update({key: value}))
    kept = KeptLevel(21, is_temporary=True)
    store_kept_level("rome", kept)
    assert stored == {b"paxos_ray:kept-level-1:rome": TEMPORARY.read_bytes()}
    assert stored_kept_level("rome") == kept
