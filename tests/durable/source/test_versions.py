"""The main version of a process, and the versions loaded alongside it."""

import builtins
import importlib
import importlib.metadata
import os
import sys
from types import ModuleType
from unittest import mock

import pytest

from paxos_ray.durable.source import modules
from paxos_ray.durable.source.modules import (
    MainVersion,
    PrefixedVersion,
    calling_version,
    prefixed_version,
    version_of_module,
)
from paxos_ray.durable.source.startup import sitecustomize
from paxos_ray.durable.source.startup.sitecustomize import (
    FOLDER_VARIABLE,
    OWN_FOLDER,
    PACKAGES_VARIABLE,
    PackageFinder,
)
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.system.process_changes import Hold
from tests.durable.source.versions import beside, running, stored

CALL = "def call(function, *args): return function(*args)\n"


def depot(price, **others):
    texts = {"__init__": "", "orders": f"PRICE = {price}\n{CALL}", "models": CALL} | others
    return {f"depot/{name}.py": text for name, text in texts.items()}


def metadata(version):
    return {"depot.dist-info/METADATA": f"Name: depot\nVersion: {version}\n"}


@pytest.mark.parametrize("inherited", [[], ["/inherited"]])
def test_the_main_version_hides_every_other_copy(install, tmp_path, monkeypatch, inherited):
    (tmp_path / "depot.py").touch()
    sys.modules["depot"] = ModuleType("depot")
    monkeypatch.setenv("PYTHONPATH", "".join(inherited))
    version = install(depot(1) | {"depot_tools.py": ""})
    folder = str(version.folder.path)
    assert (sys.path[0], Application.of_process) == (folder, version)
    assert os.environ["PYTHONPATH"].split(os.pathsep) == [OWN_FOLDER, folder, *inherited]
    assert os.environ[FOLDER_VARIABLE] == folder
    assert os.environ[PACKAGES_VARIABLE] == "depot depot_tools"
    modules.Hold.assert_called_once_with()
    finders = [type(each) for each in sys.meta_path if type(each) is not modules._BesideFinder]
    assert finders[0] is PackageFinder  # before that of an editable installation
    sys.path.insert(0, str(tmp_path))
    assert version.module("depot.orders").PRICE == 1


def test_the_finder_knows_only_the_applications_packages(install):
    version = install(depot(1) | metadata(1) | {"prices/all.csv": ""})
    finder = PackageFinder()
    assert finder.find_spec("depot", None).origin == f"{version.folder.path}/depot/__init__.py"
    assert finder.find_spec("prices", None) is None
    sys.path.remove(str(version.folder.path))
    assert importlib.metadata.version("Depot") == "1"
    assert not list(importlib.metadata.distributions(name="depot", path=[]))
    assert not finder.find_distributions(importlib.metadata.DistributionFinder.Context())


@pytest.mark.parametrize("has_other", [False, True])
def test_a_child_process_also_runs_the_sitecustomize_that_is_hidden(
    install, tmp_path, monkeypatch, has_other
):
    if has_other:
        (tmp_path / "sitecustomize.py").write_text("IS_OTHER = True")
    monkeypatch.setattr(sys, "meta_path", sys.meta_path.copy())
    monkeypatch.setitem(sys.modules, "sitecustomize", own := ModuleType("sitecustomize"))
    sys.path[:] = OWN_FOLDER, str(tmp_path)
    with open(sitecustomize.__file__) as file:
        exec(compile(file.read(), file.name, "exec"), vars(own) | {"__file__": file.name})
    assert sys.path == [str(tmp_path)]
    assert type(sys.meta_path[0]).__name__ == "PackageFinder"
    assert hasattr(sys.modules["sitecustomize"], "IS_OTHER") is has_other


def test_a_version_lists_its_files_without_caches():
    record, folder = stored(depot(1))
    (folder.path / "depot/__pycache__").mkdir()
    (folder.path / "depot/__pycache__/orders.pyc").touch()
    with Hold():
        assert sorted(MainVersion(record, folder).file_names) == sorted(depot(1))


def test_a_version_is_known_by_its_files_and_its_shared_modules(install, monkeypatch):
    monkeypatch.setattr(modules, "before_import", [prepare := mock.Mock()])
    version = beside(depot(1), "depot.a", "depot.b")
    again = version.record._replace(shared=["depot.b", "depot.a"], include=["other"])
    assert PrefixedVersion.of(again, pytest.fail) is version is prefixed_version(version.id)
    assert prepare.call_count == 2
    assert len({version.id, beside(depot(1)).id, beside(depot(2), "depot.a", "depot.b").id}) == 3
    assert prefixed_version("0" * 12) is None


def test_each_module_belongs_to_its_version(install):
    assert version_of_module("depot.orders") is None
    main = install(depot(1))
    earlier = beside(depot(2))
    assert version_of_module("depot.orders") is main
    assert version_of_module(earlier.module("depot.orders").__name__) is earlier
    assert [version_of_module(name) for name in ("json", None, "_paxos_ray_0.a")] == [None] * 3


def test_the_calling_version_comes_from_the_step_or_else_the_innermost_code(install):
    imports = {"models": f"import depot.tools\n{CALL}", "tools": CALL}
    main = install(depot(1, **imports), "depot.models")
    earlier = beside(depot(2, **imports), "depot.models")
    call = earlier.module("depot.orders").call
    assert calling_version("json") is None
    assert calling_version("depot.orders") is main
    assert call(calling_version, "json") is earlier
    assert call(calling_version, "depot.orders") is main
    assert call(main.module("depot.orders").call, calling_version, "json") is main
    for shared in "depot.models", "depot.tools":
        assert call(main.module(shared).call, calling_version, shared) is earlier
    with running(main):
        assert call(calling_version, "json") is main


def test_an_import_by_name_has_the_version_of_the_innermost_code(install):
    main = install(depot(1))
    earlier = beside(depot(2))
    call = earlier.module("depot.orders").call
    current_call = main.module("depot.orders").call
    assert importlib.import_module("depot.orders").PRICE == 1
    assert call(importlib.import_module, "depot.orders").PRICE == 2
    assert call(importlib.import_module, ".orders", "depot").PRICE == 2
    assert call(importlib.import_module, "os") is os
    assert call(current_call, importlib.import_module, "depot.orders").PRICE == 1
    assert call(main.module, "depot.orders").PRICE == 1
    with running(earlier):
        assert importlib.import_module("depot.orders").PRICE == 2
        assert current_call(importlib.import_module, "depot.orders").PRICE == 1


def test_each_kind_of_import_statement_stays_in_its_version(install, monkeypatch):
    statements = """
import depot.orders, os.path
import depot.orders as alias
from depot.orders import PRICE
from .orders import PRICE as relative
PRICES = depot.orders.PRICE, alias.PRICE, PRICE, relative
def late(): return added_later
def from_c(): return __import__("depot.orders", {}, {}, [])
"""
    main = install(depot(1))
    earlier = beside(depot(2, all=statements))
    module = earlier.module("depot.all")
    assert (module.PRICES, module.os) == ((2, 2, 2, 2), os)
    assert module.from_c() is main.module("depot")
    monkeypatch.setattr(builtins, "added_later", 3, raising=False)
    assert module.late() == 3


def test_a_shared_package_is_the_current_one_with_all_its_modules(install):
    tools = {"tools/__init__": "", "tools/a": ""}
    main = install(depot(1, **tools), "depot.tools")
    earlier = beside(depot(2, **tools), "depot.tools")
    for name in "depot.tools", "depot.tools.a":
        assert earlier.module(name) is main.module(name)


def test_an_earlier_version_finds_the_modules_that_a_shared_one_has_gained(install):
    imports = "import depot.new, depot.tools"
    new = {"models": imports, "new": "", "other": "", "tools/__init__": "from .. import other as b"}
    main = install(depot(1, **new) | {"depot/unused.py": ""}, "depot.models")
    earlier = beside(depot(2, **{"tools/__init__": ""}), "depot.models")
    assert earlier.module("depot.new") is main.module("depot.new")
    assert earlier.module("depot.tools").__all__ == ["b"]
    with pytest.raises(ModuleNotFoundError):
        earlier.module("depot.unused")


def test_a_shared_package_file_gives_each_version_its_pinned_submodule(install):
    init = {"__init__": "from . import orders\n__all__ = ['orders']", "models": "import depot"}
    main = install(depot(1, **init), "depot.models")
    earlier = beside(depot(2, **init), "depot.models")
    package = earlier.module("depot")
    assert (package.orders.PRICE, package.__all__) == (2, ["orders"])
    assert main.module("depot").orders.PRICE == 1


@pytest.mark.parametrize(("own", "found"), [(metadata(2), "2"), ({}, "1")])
def test_an_earlier_version_without_metadata_has_the_current_number(install, own, found):
    main = install(depot(1) | metadata(1))
    earlier = beside(depot(2) | own)
    call = earlier.module("depot.orders").call
    for name in "depot", earlier.module("depot").__name__:
        assert call(importlib.metadata.version, name) == found
    assert call(main.module("depot.orders").call, importlib.metadata.version, "depot") == "1"


def test_pkg_resources_reads_the_files_of_its_caller(install):
    pkg_resources = pytest.importorskip("pkg_resources")
    install(depot(1) | {"depot/price.txt": "1"})
    earlier = beside(depot(2) | {"depot/price.txt": "2"})
    call = earlier.module("depot.orders").call
    assert call(pkg_resources.resource_string, "depot", "price.txt") == b"2"
    assert pkg_resources.resource_string("depot", "price.txt") == b"1"
