"""A pickled class cannot use an env file's variable that its module read at import time."""

import pytest

from paxos_ray import InvalidClass

ORDER = """
import os
from shop import settings
{}

class Order:
    def key(self):
        return {}
"""
READ = "KEY = os.getenv('SHOP_KEY')"


@pytest.fixture
def deploy(island, project, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "live")
    (tmp_path / "env").write_text("SHOP_KEY=live")

    def deploy(setting, use, **options):
        files = {"shop/settings.py": f"import os\n{READ}"}
        order = project.release(files | {"shop/orders.py": ORDER.format(setting, use)}).Order
        return island.actors("orders", order, hosts=1, **{"env_file": tmp_path / "env", **options})

    return deploy


@pytest.mark.parametrize("use", ["KEY", "settings.KEY"])
def test_the_value_is_not_stored(island, deploy, use):
    with pytest.raises(InvalidClass, match=r"SHOP_KEY.*source=True"):
        deploy(READ, use)
    assert not island.objects()
    assert deploy(READ, use, source=True)["a"].key() == "live"


def test_a_method_can_read_the_variable(deploy):
    assert deploy("KEY = 'SHOP_KEY'", "os.getenv(KEY)", source=False)["a"].key() == "live"


def test_deployed_code_passes(deploy):
    deploy(READ, "KEY", env_file=None)
    assert deploy(READ, "KEY")["a"].key() == "live"
