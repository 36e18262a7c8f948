"""Scrub records of each format are readable, and an unreadable one only repeats work."""

from pathlib import Path

import pytest

from paxos_ray.core import Position
from paxos_ray.storage.scrub_record import FORMAT, ScrubRecord, read_record

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("version", range(1, FORMAT + 1))
def test_each_format_is_read(version: int) -> None:
    record = read_record(Path(__file__).with_name(f"scrub-{version}") / "founder.citizen")
    assert record == ScrubRecord(Position(3, 41), Position(2, 7), is_state_file_old=True)


@pytest.mark.parametrize("content", [b"", b"\xff", b"[]", b'{"version": 1}', b'{"version": 99}'])
def test_a_damaged_record_marks_no_file_as_clean(content: bytes, tmp_path: Path) -> None:
    (tmp_path / "founder.citizen-scrub").write_bytes(content)
    record = read_record(tmp_path / "founder.citizen")
    assert record == ScrubRecord(is_citizen_file_old=True, is_state_file_old=True)
