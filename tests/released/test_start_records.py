"""What a start records for later starts stays readable."""

from pathlib import Path

import pytest

from paxos_ray.storage.file import decode_options
from paxos_ray.transport.ray_internals import is_storage_recorded


def test_the_paused_archive_in_a_citizen_file_is_read() -> None:
    options = decode_options(
        Path(__file__).with_name("start-records-1").joinpath("about").read_bytes()
    )
    assert options is not None and options[0].paused_archive == "s3://bucket/shop"


def test_the_directories_in_ray_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = {b"paxos_ray:stored-1:/data/shop": b"1", b"paxos_ray:stored-1:/data/erased": b"0"}
    monkeypatch.setattr("ray.experimental.internal_kv._internal_kv_get", stored.get)
    found = [is_storage_recorded(f"/data/{name}") for name in ("shop", "erased", "new")]
    assert found == [True, False, False]
