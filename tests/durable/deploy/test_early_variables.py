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
    "SHOP_DB_PASS": "correct-horse-battery",
    "SHOP_API_KEY_2": "sk-0b1d6a93c5e7",
    "SHOP_SECRET_KEY_BASE": "9e107d9d372bb682",
    "SHOP_SORT_KEY": "customer_number",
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


@pytest.mark.parametrize(
    ("setting", "use"),
    [
        (f"class Settings:\n    {READ}", "Settings.KEY"),
        ("def key(value=os.environ['SHOP_KEY']): return value", "key()"),
        (
            "class Shop:\n    def key(self, *, key=os.getenv('SHOP_KEY')): return key",
            "Shop().key()",
        ),
    ],
    ids=["attribute", "default", "method"],
)
def test_an_attribute_or_a_default_does_not_store_the_value(deploy, setting, use):
    with pytest.raises(InvalidClass, match=r"SHOP_KEY.*source=True"):
        deploy(setting, use, source=False)
    assert deploy(setting, "None", source=False)["a"].key() is None


@pytest.mark.parametrize(
    ("setting", "use"),
    [
        ("KEY = 'SHOP_KEY'", "os.getenv(KEY)"),
        ("key = lambda: os.getenv('SHOP_KEY')", "key()"),
        ("class Settings:\n    key = property(lambda _: os.getenv('SHOP_KEY'))", "Settings().key"),
        ("import functools\nkey = functools.partial(os.getenv, 'SHOP_KEY')", "key()"),
    ],
    ids=["name", "lambda", "property", "partial"],
)
def test_a_method_can_read_the_variable(deploy, setting, use):
    assert deploy(setting, use, source=False)["a"].key() == "live"


def test_deployed_code_passes(deploy):
    deploy(READ, "KEY", env_file=None)
    assert deploy(READ, "KEY")["a"].key() == "live"


@pytest.mark.parametrize("name", ["TOKEN", "DB", "DB_PASS", "API_KEY_2", "SECRET_KEY_BASE"])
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


def test_a_value_that_is_written_in_the_code_is_no_credential(deploy):
    orders = deploy("", "{'customer_number': 7}[os.environ['SHOP_SORT_KEY']]", source=False)
    assert orders["a"].key() == 7


def test_a_migration_does_not_store_a_credential(island, deploy, project, tmp_path):
    migrate = "def migrate(state): state['key'] = len(config['value'])"
    deploy("", "None", source=False)
    files = {"shop/orders.py": ORDER.format(f"{SETTINGS.format('TOKEN')}\n{migrate}", "1")}
    orders = project.release(files)
    options = {"migrate": orders.migrate, "source": False}
    with pytest.raises(InvalidClass, match=r"migration.*SHOP_TOKEN"):
        island.actors("orders", orders.Order, env_file=tmp_path / "env", **options)
    island.actors("orders", orders.Order, **options)  # without the file, it cannot be recognized
    island.actors("orders", orders.Order, env_file=tmp_path / "env", **options)
