"""A package with lazy names exports exactly what type checkers read in its `__init__`."""

import ast
import subprocess
import sys
import zipfile
from importlib import import_module
from pathlib import Path

import pytest

import paxos_ray

SOURCE = Path(paxos_ray.__file__).parent
LAZY_PACKAGES = ["paxos_ray", "paxos_ray.core"]


@pytest.mark.parametrize("name", LAZY_PACKAGES)
def test_the_exports_are_the_imports_for_type_checkers(name):
    package = import_module(name)
    source = Path(package.__file__).read_text()
    declared = {
        alias.name: statement.module
        for statement in ast.walk(ast.parse(source))
        if isinstance(statement, ast.ImportFrom)
        for alias in statement.names
        if alias.asname == alias.name
    }
    assert package.__all__ == sorted(declared)
    for exported, module in declared.items():
        assert getattr(package, exported) is getattr(import_module(module), exported)


@pytest.mark.parametrize("name", LAZY_PACKAGES)
def test_dir_lists_the_exports_without_importing_them(name):
    code = f"""
import sys, {name} as package
loaded = set(sys.modules)
assert set(dir(package)) >= {{"__doc__", *package.__all__}}
assert set(sys.modules) == loaded
"""
    subprocess.run([sys.executable, "-c", code], check=True)


def test_an_unknown_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="module 'paxos_ray' has no attribute 'Mapp'"):
        _ = paxos_ray.Mapp


def test_the_names_are_lazy_also_in_a_zip_file_without_sources(tmp_path):
    archive = tmp_path / "package.zip"
    with zipfile.PyZipFile(archive, "w") as file:
        for name in ("__init__", "lazy", "own_release", "released_names"):
            file.writepy(SOURCE / f"{name}.py", "paxos_ray")
        file.writepy(SOURCE / "durable/__init__.py", "paxos_ray/durable")
        file.writepy(SOURCE / "durable/source/__init__.py", "paxos_ray/durable/source")
    code = "import paxos_ray; print(paxos_ray.__file__, *paxos_ray.__all__)"
    output = subprocess.check_output(
        [sys.executable, "-c", f"import sys; sys.path.insert(0, sys.argv[1]); {code}", archive],
        text=True,
    )
    assert output.split() == [f"{archive}/paxos_ray/__init__.pyc", *paxos_ray.__all__]
