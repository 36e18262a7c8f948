"""Lets a child process import the same version of an application as its parent.

`PYTHONPATH` is not enough: `python -m` looks in the working directory first, which may contain
another copy. Every Python interpreter that the application starts runs this file, so it uses only
the standard library.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder

FOLDER_VARIABLE = "PAXOS_RAY_SOURCE_FOLDER"
PACKAGES_VARIABLE = "PAXOS_RAY_SOURCE_PACKAGES"
OWN_FOLDER = os.path.dirname(__file__)


class PackageFinder:
    """A `sys.meta_path` finder that loads the application's packages from its directory.

    Takes precedence over anything that Ray or the application puts first on `sys.path`.
    """

    def __init__(self) -> None:
        self._folder = os.getenv(FOLDER_VARIABLE, "")
        self._packages = os.getenv(PACKAGES_VARIABLE, "").split()

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        """Return the spec of a top-level application package, or None for other modules."""
        return PathFinder.find_spec(name, [self._folder]) if name in self._packages else None

    def find_distributions(self, context: object = None) -> list[object]:
        """Return the deployed metadata for a lookup by name from `importlib.metadata`."""
        return distributions_in(self._folder, context)


def distributions_in(folder: str, context: object, name: str | None = None) -> list[object]:
    """Find distributions by name in a directory, unless the search specifies its own path."""
    from importlib.metadata import DistributionFinder, MetadataPathFinder

    name = name or getattr(context, "name", None)
    if not name or getattr(context, "path", None) is not sys.path:
        return []
    search = DistributionFinder.Context(name=name, path=[folder])
    return list(MetadataPathFinder().find_distributions(search))


if __name__ == "sitecustomize":
    sys.meta_path.insert(0, PackageFinder())
    sys.path[:] = [path for path in sys.path if path != OWN_FOLDER]
    if PathFinder.find_spec(__name__):  # this file shadows another `sitecustomize`
        del sys.modules[__name__]
        __import__(__name__)
