"""The check with which a renewal starts. `tests/released/test_window.py` has real old islands."""

from unittest.mock import Mock

import pytest

from paxos_ray.island.checks import check_releases
from paxos_ray.machines.level import FIRST, OLDEST_SERVED
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import UpgradeNeeded


def client_of_upgraded_island(closed_by: Exception | None) -> Mock:
    client = Mock(island="shop", level=FIRST, closed_by=closed_by)
    client.link.citizens.return_value = ["citizen-0"]
    client.link.citizen().introduce.remote().wait().level = OLDEST_SERVED
    return client


def test_a_client_that_the_island_has_rejected_starts_no_renewal() -> None:
    """It would replace the citizens, and then fail to replace the hosts."""
    check_releases(client_of_upgraded_island(None), Deadline(None))
    with pytest.raises(UpgradeNeeded, match="attach to it again"):
        check_releases(client_of_upgraded_island(UpgradeNeeded("too old")), Deadline(None))
