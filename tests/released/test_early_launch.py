"""`launch` starts the citizens alongside the coordinator. An older coordinator does not expect
that, and finds them as it does after a restart."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.installed import (
    SERVED,
    Packages,
    assert_replicas_agree,
    cluster,
    release_of,
)


@pytest.mark.slow
def test_this_release_launches_an_island_on_nodes_with_an_older_one(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with cluster(packages) as start_client:
        new = start_client(packages.new)
        new.ask("str(island := paxos_ray.launch('shop', timeout_s=LIMIT_S, progress=False))")
        assert release_of(new, "coordinator") == SERVED
        assert new.ask("island.counter('sold').increment()") == 1
        assert_replicas_agree(new)
