"""Modules that a test installs, changes and removes, for itself and for Ray's workers."""

import importlib
import sys
import uuid
from pathlib import Path
from typing import Any

SITE = Path.home() / "site-packages"
"""A directory on the workers' path. Its name makes its contents count as installed packages."""


class Installed:
    """A uniquely named module. Only new processes see changes to it."""

    def __init__(self) -> None:
        self.name = f"installed_{uuid.uuid4().hex[:8]}"
        self._file = SITE / f"{self.name}.py"

    def install(self, source: str) -> Any:
        """Replace the module's code, and import it."""
        self.write(source)
        importlib.invalidate_caches()
        return importlib.import_module(self.name)

    def write(self, source: str) -> None:
        """Replace the module's code."""
        self.remove()
        self._file.write_text(source)

    def remove(self) -> None:
        sys.modules.pop(self.name, None)
        for file in SITE.glob(f"**/{self.name}.*"):
            file.unlink()
