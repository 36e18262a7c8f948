"""Fixtures for the groups that earlier releases stored."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from tests.released.contents import module_with


@pytest.fixture
def source_of(monkeypatch: pytest.MonkeyPatch) -> Callable[..., ModuleType]:
    """Imports the source next to a stored group's `file`, with `old` replaced by `new`."""

    def load(file: Path, old: str = "", new: str = "") -> ModuleType:
        monkeypatch.setitem(sys.modules, file.stem, None)
        return module_with(old, new, file)

    return load
