"""Groups on one replica. Each test also shows that snapshots lose nothing of what it has done."""

from collections.abc import Callable, Iterator

import pytest

from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.replica.replica import Replica
from tests.machines.actors.methods.played import Group, restored
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


@pytest.fixture
def new_group(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Group]]:
    """It depends on `monkeypatch`, so that patched limits still apply to its replay."""
    shop = Shop(ScriptedLog())
    yield lambda name="jobs", level=LEVEL, **fields: Group(shop, name, level, **fields)
    if shop.replica.is_held:  # that is no entry of the log
        return
    entries = shop.log.entries
    twin = Replica()
    for index, entry in enumerate(entries):
        if index in (2 * len(entries) // 3, len(entries) - 1):
            twin = restored(twin)
        twin.apply(entry)
    assert twin.digests() == shop.replica.digests()
    assert twin.due() == shop.replica.due()


@pytest.fixture
def group(new_group: Callable[..., Group]) -> Group:
    return new_group()
