import importlib
import sys

import pytest

import paxos_ray


@pytest.fixture
def embed(tmp_path):
    """`paxos_ray.embed` for the island "shop" in `tmp_path / "state"`."""
    made = []

    def embed(name="shop", **options):
        made.append(paxos_ray.embed(name, **{"storage": tmp_path / "state", **options}))
        return made[-1]

    yield embed
    for island in made:
        island.shutdown()


@pytest.fixture
def application(tmp_path, monkeypatch):
    """Imports the package `edited_shop` anew, with this text."""
    package = tmp_path / "edited_shop"
    package.mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)

    def application(text):
        (package / "__init__.py").write_text(text)
        sys.modules.pop("edited_shop", None)
        importlib.invalidate_caches()
        return importlib.import_module("edited_shop")

    yield application
    sys.modules.pop("edited_shop", None)
