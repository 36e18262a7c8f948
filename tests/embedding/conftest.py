from __future__ import annotations

import pytest

import paxos_ray


@pytest.fixture
def embed(tmp_path):
    """`paxos_ray.embed` for the island "shop" in `tmp_path / "state"`."""
    made = []

    def embed(name="shop", **options):
        made.append(paxos_ray.embed(name, **{"storage": tmp_path / "state", **options}))
        return made[-1]

    yield embed
    for island in made:
        island.shutdown()
