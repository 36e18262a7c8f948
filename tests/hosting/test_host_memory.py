"""A host returns the memory that it needed only while it stored a large state."""

import asyncio

import pytest

from paxos_ray.hosting import host_actor


@pytest.mark.parametrize(
    ("sizes_mib", "returned_at"),
    [
        ([100, 101, 101, 99, 99], []),
        ([100, 150, 250, 250, 230, 230, 230], [250]),
        ([100, 250, 250, 230, 130, 110, 110], [250, 130]),
    ],
    ids=["steady", "grows", "grows and shrinks"],
)
def test_free_memory_is_returned_once_after_each_change(sizes_mib, returned_at, monkeypatch):
    seen, returned = [], []

    def resident_bytes():
        if len(seen) == len(sizes_mib):
            raise EOFError
        seen.append(sizes_mib[len(seen)])
        return seen[-1] << 20

    monkeypatch.setattr(host_actor, "_GROWTH_POLL_INTERVAL_S", 0)
    monkeypatch.setattr(host_actor, "resident_bytes", resident_bytes)
    monkeypatch.setattr(host_actor, "return_free_memory", lambda: returned.append(seen[-1]))
    with pytest.raises(EOFError):
        asyncio.run(host_actor._return_memory_at_rest())
    assert returned == returned_at
