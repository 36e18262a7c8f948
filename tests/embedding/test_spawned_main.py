"""Importing `multiprocessing` makes `__mp_main__` an alias of the main program, which is installed
under `python -m uvicorn` or `python -m pytest`. A user's script can run under that name, too."""

import sys
from types import ModuleType

import pytest

from paxos_ray.machines.user_code.user_modules import (
    _is_user_module,
    _user_packages,
    loaded_user_modules,
)

pytestmark = pytest.mark.slow

SCRIPT = """
class Item:
    pass

def shout(text):
    return text.upper()

class Cart:
    def add(self):
        self.item = Item()
        self.format = shout

    def has_own_values(self):
        return type(self.item) is Item and self.format is shout
"""


def run_script(monkeypatch, name):
    script = ModuleType(name)
    monkeypatch.setitem(sys.modules, name, script)
    exec(SCRIPT, vars(script))
    return script


def start_installed_launcher(monkeypatch):
    launcher = ModuleType("__main__")
    launcher.__file__ = pytest.__file__
    monkeypatch.setitem(sys.modules, "__mp_main__", launcher)
    _is_user_module.cache_clear()
    _user_packages.cache_clear()
    list(loaded_user_modules())  # as any deployment does


def test_a_script_that_replaces_the_alias_is_user_code(embed, monkeypatch):
    start_installed_launcher(monkeypatch)
    embed().actors("carts", run_script(monkeypatch, "__mp_main__").Cart)[1].add()
    assert embed().actors("carts", run_script(monkeypatch, "shop_app").Cart)[1].has_own_values()
