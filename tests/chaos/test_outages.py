"""Transfers between durable actors survive the loss of all processes of a stored island."""

from pathlib import Path

import pytest

from tests.island.outages import transfer_through_outages


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk")
def test_hosts_come_back_by_themselves_and_each_transfer_counts_once(
    name: str, tmp_path: Path
) -> None:
    checks = transfer_through_outages(name, str(tmp_path), rounds=2, seed=1, most_s=0.5)
    assert [check for check in checks if not check.good] == []
