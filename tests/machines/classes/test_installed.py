"""An upgrade sends the code of installed classes, too, so that it is the same on all nodes."""

import importlib
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.machines.classes.deployed_class import fingerprints_of
from paxos_ray.machines.errors import AlreadyDeployed
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.user_code import user_modules
from tests.machines.classes.upgrades import upgrade
from tests.machines.programs import FIRST, SECOND
from tests.machines.shop import Shop

Install = Callable[[str], Any]


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Install]:
    """Install a package, in place of its earlier version, and import it."""
    site = tmp_path / "site-packages"
    package = site / "stalls"
    package.mkdir(parents=True)
    monkeypatch.syspath_prepend(str(site))
    for cache in (
        user_modules._is_user_module,
        user_modules._user_packages,
        user_modules._installed,
    ):
        cache.cache_clear()

    def install(source: str) -> Any:
        (package / "__init__.py").write_text("import paxos_ray\n" + source)
        sys.modules.pop("stalls", None)
        importlib.invalidate_caches()
        return importlib.import_module("stalls")

    sys.dont_write_bytecode, before = True, sys.dont_write_bytecode
    yield install
    sys.dont_write_bytecode = before
    sys.modules.pop("stalls", None)
    for cache in (
        user_modules._is_user_module,
        user_modules._user_packages,
        user_modules._installed,
    ):
        cache.cache_clear()


def test_all_replicas_run_the_code_that_an_upgrade_sent(install: Install, log: Any) -> None:
    log.append(encode_raise(LEVEL, ()))
    shop, first = Shop(log), install(FIRST)
    assert user_modules.is_user_module("stalls") is False
    shop.deploy(first.Stall)
    assert b"stalls" in shop.replica.deployed("x").code.packed[:60], "sent by its name"
    assert shop.call("add", "a", 2) == 2
    shop.call("place", first.Order(1))

    second = install(SECOND)
    assert upgrade(shop, second.Stall) is True
    newer = install(SECOND.replace("100", "7").replace("10 *", "9 *"))  # on the node of a newcomer
    shop.log.replica = shop.twin()
    assert shop.call("add", "a", 1) == 30
    assert shop.call("place", newer.Order(2)) == 200
    returned = shop.call("last")
    assert type(returned) is newer.Order, "callers get instances of their own classes"


def test_an_installed_class_is_recognised_after_an_upgrade(install: Install, log: Any) -> None:
    log.append(encode_raise(LEVEL, ()))
    shop, first = Shop(log), install(FIRST)
    shop.deploy(first.Stall)
    assert upgrade(shop, first.Stall) is True, "from now on its code does not depend on the nodes"
    assert upgrade(shop, first.Stall) is False
    present = shop.replica.query("", "describe", ("x",))["fingerprint"]
    assert present in fingerprints_of(first.Stall)
    assert present not in fingerprints_of(install(SECOND).Stall)
    with pytest.raises(AlreadyDeployed):
        shop.deploy(first.Stall)
