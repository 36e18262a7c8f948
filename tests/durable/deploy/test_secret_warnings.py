"""A deployment names the variables that bring secrets into its pickles."""

import pytest
from pydantic import SecretStr

HEAD = """
import types, pydantic
from pydantic import Secret, SecretBytes, SecretStr

class Settings(pydantic.BaseModel):
    model: str = "small"
    token: SecretStr = SecretStr("")
    keys: list[SecretStr]

settings = Settings(keys=["hunter2"])

def migrate(shop):
    shop.model = settings.model

class Shop:
    def __init__(self, *args, **kwargs):
        pass

    def ping(self):
        pass
"""


def warnings_in(caplog):
    assert "hunter2" not in caplog.text
    return [text for text in caplog.messages if "has a secret" in text]


@pytest.mark.parametrize(
    ("rest", "name"),
    [
        ("    def ask(self): return settings.model", "global `settings`"),
        ("    key = types.SimpleNamespace(deep={1: SecretBytes(b'hunter2')})", "`Shop.key`"),
        ("    def ask(self, key=Secret[str]('hunter2')): pass", "`key` of `Shop.ask`"),
        ("class Other:\n    def ask(self): return settings.model", "global `settings`"),
        ("class Other(Settings):\n    key: SecretStr = SecretStr('hunter2')", "class `Other`"),
        (
            "    def ask(self): return config.size\n"
            "config = types.ModuleType('shop_config')\nconfig.unused = settings",
            "global `unused` of module `shop_config`",
        ),
    ],
)
def test_a_pickled_secret_is_named(island, program, caplog, rest, name):
    island.actors("shops", program(HEAD + rest).Shop, hosts=1)
    (warning,) = warnings_in(caplog)
    assert name in warning
    assert "source=True" in warning


def test_a_secret_counts_only_once_code_uses_it(island, program, caplog):
    module = program(HEAD)
    island.actors("shops", module.Shop, hosts=1)
    assert warnings_in(caplog) == []
    island.actors("shops", module.Shop, migrate=module.migrate)
    (warning,) = warnings_in(caplog)
    assert "global `settings`" in warning


def test_source_is_no_remedy_for_arguments(island, program, caplog):
    module = program(HEAD)
    kwargs = {"key": SecretStr("hunter2")}
    island.actors("shops", module.Shop, hosts=1, args=[1, module.settings], kwargs=kwargs)
    first, second = warnings_in(caplog)
    assert "`args[1]`" in first
    assert "`kwargs['key']`" in second
    assert "source=True" not in first + second
