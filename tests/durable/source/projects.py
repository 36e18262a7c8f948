"""Applications in a temporary folder, which tests release again and again."""

import importlib
import pickle
import shutil
import sys
from pathlib import Path
from textwrap import dedent
from types import ModuleType

import pytest

from paxos_ray.machines.user_code.user_modules import _is_user_module, _user_packages


class Project:
    """The files in `folder`, which must be on `sys.path`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._packages: set[str] = set()

    def release(self, files: dict[str, str | None], module: str = "shop.orders") -> ModuleType:
        """`write` these files, and import a module as a new program would."""
        self.write(files)
        return importlib.import_module(module)

    def write(self, files: dict[str, str | None]) -> None:
        """Write these files, delete those that are None, and `forget` the modules."""
        self.forget()
        for name, text in files.items():
            path = self.folder / name
            self._packages.add(Path(name).parts[0].removesuffix(".py"))
            if text is None:
                path.unlink()
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(dedent(text))
            if path.suffix == ".py" and path.parent != self.folder:
                (path.parent / "__init__.py").open("a").close()
        self.forget()

    def forget(self) -> None:
        """Drop the imported modules, and their caches."""
        for name in [name for name in sys.modules if name.partition(".")[0] in self._packages]:
            del sys.modules[name]
        for cache in list(self.folder.rglob("__pycache__")):
            shutil.rmtree(cache)
        importlib.invalidate_caches()
        _is_user_module.cache_clear()
        _user_packages.cache_clear()

    def remove(self) -> None:
        """Become a program that lacks the application."""
        self.forget()
        shutil.rmtree(self.folder)
        self.folder.mkdir()


@pytest.fixture
def project(tmp_path, monkeypatch):
    project = Project(tmp_path / "project")
    project.folder.mkdir()
    monkeypatch.syspath_prepend(project.folder)
    yield project
    project.forget()


def stored_bytes(island) -> bytes:
    """The whole state of a test island."""
    with island._server._lock:
        return pickle.dumps(island._server._replica.snapshot())
