"""Healthy holders keep their grants and never overlap, whatever happens to the others."""

import os
import sys
from pathlib import Path

import pytest

from tests.cluster.gateways import OUTSIDER, NodeGateways
from tests.cluster.grant_drill import Drill
from tests.cluster.nodes import Cluster

pytestmark = pytest.mark.slow

DEFAULT_CHECK_NODES = OUTSIDER  # see the fixture `lasting`

SEED = int(os.environ.get("DRILL_SEED", "1"))
ROUNDS = int(os.environ.get("DRILL_ROUNDS", "1"))


def test_healthy_holders_keep_their_grants(nodes: Cluster, name: str, tmp_path: Path) -> None:
    with (
        NodeGateways(nodes, name, tmp_path) as gateways,
        Drill(nodes, name, gateways, SEED) as drill,
    ):
        audit = drill.run(ROUNDS)
    counts = audit.counts()
    sys.stdout.write(f"seed {SEED}: {dict(counts)}\n")
    assert not audit.violations(), f"see {tmp_path}"
    assert counts["kept beyond a lease"] and counts["losses"], "the drill has shown nothing"
