"""Which of the loaded modules are pickled with their code."""

import sys
from types import ModuleType
from unittest.mock import Mock

import pydantic

from paxos_ray.machines.user_code import user_modules
from paxos_ray.machines.user_code.applications import Application


def loaded():
    return {module.__name__ for module in user_modules.loaded_user_modules()}


def test_modules_are_examined_again_only_after_an_import(monkeypatch):
    before = loaded()
    monkeypatch.setattr(
        user_modules, "is_user_module", ask := Mock(wraps=user_modules.is_user_module)
    )
    assert loaded() == before
    ask.assert_not_called()
    for name in ("bakery.ovens", "bakery", "pydantic.own_plugin"):
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        module.__file__ = __file__
    monkeypatch.setitem(sys.modules, "other_name", sys.modules["bakery.ovens"])
    assert loaded() - before == {"bakery", "pydantic.own_plugin"}


def test_an_installed_package_counts_only_while_it_is_deployed(monkeypatch):
    with user_modules.including_package_of(pydantic.BaseModel):
        assert "pydantic" in loaded()
    assert "pydantic" not in loaded()
    monkeypatch.setattr(Application, "of_process", Application(["pydantic"]))
    assert "pydantic" in loaded()
