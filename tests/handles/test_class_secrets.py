"""A replicated class does not bring the pydantic secrets in its variables onto the island."""

import pytest

from paxos_ray import InvalidClass, testing
from paxos_ray.handles import objects
from tests.machines.programs import program

SHOP = """
import types, pydantic
settings = types.SimpleNamespace(limit=3, key=pydantic.SecretStr("hunter" + str(2)))
LIMIT = settings.limit

@paxos_ray.replicated
class Shop:
    def limit(self):
        return {}

def migrate(shop):
    shop.first_limit = settings.limit
"""


@pytest.fixture
def island():
    with testing.island() as made:
        yield made


def test_new_code_cannot_have_a_secret(island):
    leaking = program(SHOP.format("settings.limit"))
    with pytest.raises(InvalidClass, match="secret"):
        island.deploy("shop", leaking.Shop)
    assert not island.objects()
    assert island.deploy("shop", program(SHOP.format("LIMIT")).Shop).limit() == 3
    with pytest.raises(InvalidClass, match="secret"):
        island.upgrade("shop", program(SHOP.format("settings.limit")).Shop)
    second = program(SHOP.format("LIMIT + 1"))
    with pytest.raises(InvalidClass, match="secret"):
        island.upgrade("shop", second.Shop, second.migrate)
    assert island.upgrade("shop", second.Shop).limit() == 4


def test_deployed_code_may_have_a_secret(island, monkeypatch):
    cls = program(SHOP.format("settings.limit")).Shop
    with monkeypatch.context() as patch:
        patch.setattr(objects, "has_secret", lambda *_: False)  # as in 0.18
        island.deploy("shop", cls)
    assert island.deploy("shop", cls).limit() == island.upgrade("shop", cls).limit() == 3
