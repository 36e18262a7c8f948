"""Pages of maps and sets are limited by bytes."""

import pytest

from paxos_ray import InvalidArguments, testing
from paxos_ray.machines.standard.base import PAGE_BYTES

VALUES = [bytes([n]) * size for n, size in enumerate([10, 9_000, 9_000, 50_000, 10, 10])]
LARGE = [bytes([n]) * (PAGE_BYTES // 3) for n in range(5)]


def test_a_page_of_a_map_ends_at_its_size() -> None:
    with testing.island() as island:
        values = island.map("m")
        assert values.page() == ([], None)
        for n, value in enumerate(VALUES):
            values.put(f"a{n}", value)
        values.put("b", 1)
        pages = [values.page("a", cursor, 20_000) for cursor in (None, "a3", "a4")]
        assert [(len(entries), cursor) for entries, cursor in pages] == [
            (3, "a3"),
            (1, "a4"),
            (2, None),
        ]
        assert [value for entries, _ in pages for _, value, _ in entries] == VALUES
        with pytest.raises(InvalidArguments, match="'page' is not a method that it can call"):
            values.transaction([], [("page",)])  # citizens of earlier releases refuse it, too


def test_a_page_of_a_set_ends_at_its_size() -> None:
    with testing.island() as island:
        values = island.set("s")
        values.add_many(VALUES)
        assert values.page(limit_bytes=20_000) == (VALUES[:3], 3)
        assert values.page(cursor=3, limit_bytes=20_000) == (VALUES[3:4], 4)
        assert values.page(1, 4, 20_000) == (VALUES[4:5], 5)


def test_a_scan_reads_page_after_page() -> None:
    with testing.island() as island:
        by_key, members = island.map("m", of=bytes), island.set("s", of=bytes)
        for n, value in enumerate(LARGE):
            by_key.put(str(n), value)
            members.add(value)
        scans = (value for _, value, _ in by_key.scan()), members.scan()
        assert [next(scan) for scan in scans] == [LARGE[0], LARGE[0]]
        by_key.delete("4")
        members.remove(LARGE[4])
        assert [list(scan) for scan in scans] == [LARGE[1:4], LARGE[1:4]]
