"""A small value that an earlier release stored with a large map's key is read."""

from pathlib import Path

from paxos_ray import testing

FILE = Path(__file__).parent / "inline-values-1" / "value"
VALUE = {"name": "rope", "lengths": [1, 2.5]}


def write() -> None:
    """Store what the key holds."""
    with testing.island() as island:
        files = island.large_map("files")
        files.count()
        files.put("a", VALUE)
        FILE.write_bytes(files._map.get("files/a"))


def test_an_inline_value_is_read(paxos_island: testing.LocalIsland) -> None:
    files = paxos_island.large_map("files")
    files._map.put("files/a", FILE.read_bytes())
    assert files.get("a") == VALUE
    assert files.sizes() == {"a": FILE.stat().st_size}
