"""Values of large maps that earlier releases have stored are read."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from paxos_ray.wire.large_values import Content, digest_of, unpack_value
from tests.released.storage import HERE

FOLDERS = sorted(HERE.glob("large-values-*"))


@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_a_large_value_is_read(folder: Path) -> None:
    mentions = json.loads((folder / "mentions.json").read_text())
    assert len(mentions) == 2
    for name, mention in mentions.items():
        content = Content.from_reference(mention)
        assert content is not None
        found = (folder / content.id).read_bytes()
        assert (len(found), digest_of([found])) == (content.size, content.id)
        value = unpack_value(bytearray(found))
        assert value["name"] == name
        assert bytes(value["table"]) == bytes(range(256)) * 300
