"""The file that describes the owner of an embedded island."""

from __future__ import annotations

import shutil
from pathlib import Path

from paxos_ray.core.position import Position
from paxos_ray.embedding.ownership import Ownership
from paxos_ray.retry import Deadline
from paxos_ray.storage.owner import FORMAT, write_owner

HERE = Path(__file__).parent


def test_the_next_owner_reads_it(tmp_path):
    shutil.copy(HERE / "owner-1" / "owner", tmp_path / ".owner")
    ownership = Ownership(tmp_path, Deadline(0))
    ownership.release()
    before = ownership.predecessor
    assert str(before) == "process 4711 (app.py) on laptop"
    assert (before.is_ending, before.is_visitor, before.protocol) == (True, False, 1)
    assert before.sessions == (Position(3, 17),)
    with (tmp_path / "again").open("wb") as file:
        write_owner(file.fileno(), before)
    assert (tmp_path / "again").read_bytes() == (HERE / f"owner-{FORMAT}" / "owner").read_bytes()
