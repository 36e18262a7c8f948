"""Rows that are read ahead from a real state file."""

from contextlib import closing

from paxos_ray.machines.stored.tables import StoredTables
from paxos_ray.storage.state_file import SqliteStateFile

LARGE_BYTES = 300_000


def test_reading_ahead_stops_at_a_large_row_and_hides_none(tmp_path):
    """A table whose rows are small on average may still have many large ones."""
    values = {key: bytes(LARGE_BYTES if key > 4 else 1) for key in range(0, 40, 2)}
    with closing(SqliteStateFile(tmp_path / "state", create=True, sync=False)) as file:
        tables = StoredTables(file, cache_bytes=64 << 20)
        for key, value in values.items():
            tables.open("table").add(key, value)
        tables.write(tables.freeze(), [])
        rows = tables.load().open("table")
        rows.prefetch(range(40))
        assert 0 < tables.cache.size_bytes < 2 * LARGE_BYTES
        assert all(rows.get(key) == values.get(key) for key in range(40))
