"""A pickled class cannot use an env file's variable that its module read at import time."""

import pytest

from paxos_ray import InvalidArguments, InvalidClass

ORDER = """
import os
from shop import settings
{}

class Order:
    def __init__(self, *args):
        pass

    def key(self):
        return {}
"""
READ = "KEY = os.getenv('SHOP_KEY')"
OTHERS = {
    "SHOP_TOKEN": "sk-4f9c2e71d8ab",
    "SHOP_DB": "postgresql://shop:hunter2@db/shop",
    "SHOP_MODEL": "a-model-with-a-long-name",
    "SHOP_PASSWORD": "postgres",
}
SETTINGS = "config = dict(value=os.environ['SHOP_' + {!r}])"


@pytest.fixture
def deploy(island, project, tmp_path, monkeypatch):
    monkeypatch.setenv("SHOP_KEY", "live")
    for name, value in OTHERS.items():
        monkeypatch.setenv(name, value)
    lines = (f"{name}={value}" for name, value in {"SHOP_KEY": "live", **OTHERS}.items())
    (tmp_path / "env").write_text("\n".join(lines))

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


@pytest.mark.parametrize("name", ["TOKEN", "DB"])
def test_a_credential_is_not_stored_however_it_was_read(island, deploy, name):
    value = OTHERS[f"SHOP_{name}"]
    with pytest.raises(InvalidClass, match=f"SHOP_{name}") as refusal:
        deploy(SETTINGS.format(name), "config['value']", source=False)
    assert value not in str(refusal.value)
    with pytest.raises(InvalidArguments, match=f"SHOP_{name}"):
        deploy("", "None", args=([value],), source=True)
    assert not island.objects()
    assert deploy(SETTINGS.format(name), "config['value']", source=True)["a"].key() == value


@pytest.mark.parametrize("name", ["MODEL", "PASSWORD"])
def test_an_ordinary_or_short_value_is_stored(deploy, name):
    value = OTHERS[f"SHOP_{name}"]
    orders = deploy(SETTINGS.format(name), "config['value']", args=(value,), source=False)
    assert orders["a"].key() == value
