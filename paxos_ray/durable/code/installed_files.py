"""Computes digests of an installed application's Python files.

Installed code is pickled by name only, so hosts run whichever files are on their nodes. A
deployment records a digest of the files to protect pinned runs.
"""

import os
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from hashlib import blake2b
from importlib.util import find_spec
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

from paxos_ray.durable.data.deployment_fields import INSTALLED_PART, Parts
from paxos_ray.machines.pickling.user_modules import including_package_of, is_user_module


class Digests(NamedTuple):
    """Digests of a package's files: as they are on disk, and as this process imported them."""

    on_disk: str
    imported: str


class _Listing(NamedTuple):
    """A digest for each of a package's `modules`, and a combined digest.

    Valid as long as the `stamps` of the files and directories in `paths` are unchanged.
    """

    paths: list[str]
    stamps: list[object]
    modules: dict[str, bytes]
    digest: str


class _Import(NamedTuple):
    """The `digest` of a module's file when it was first seen imported with this `spec`."""

    spec: object
    digest: bytes


_listings: dict[tuple[str, ...], _Listing] = {}  # keyed by package locations
_imports: dict[str, _Import] = {}


def package_of(cls: type) -> str:
    """Return the name of the application package or module that contains a class.

    Returns "" for classes from Python or this library. Skips namespace packages, because other
    projects share them.
    """
    with including_package_of(cls):
        if not is_user_module(cls.__module__):
            return ""
    names = accumulate(cls.__module__.split("."), "{}.{}".format)
    package = next((n for n in names if getattr(sys.modules.get(n), "__file__", None)), "")
    is_lone_file = not hasattr(sys.modules.get(package), "__path__")
    return package.rpartition(".")[0] if is_lone_file and "." in package else package


def installed_parts(cls: type) -> Parts:
    """Return the digest of a class's package if the package is installed."""
    package = "" if is_user_module(cls.__module__) else package_of(cls)
    return {INSTALLED_PART + package: digests_of(package).on_disk} if package else {}


def digests_of(package: str) -> Digests:
    """Return a package's current digests.

    Call this after an import, because files may be reverted later.
    """
    listing = _listing_of(package)
    outdated = {}
    for module, digest in listing.modules.items():
        if (spec := getattr(sys.modules.get(module), "__spec__", None)) is not None:
            known = _imports.get(module)
            if known is None or known.spec is not spec:
                _imports[module] = _Import(spec, digest)
            elif known.digest != digest:
                outdated[module] = known.digest
    imported = _joined(listing.modules | outdated) if outdated else listing.digest
    return Digests(listing.digest, imported)


def _listing_of(package: str) -> _Listing:
    locations: tuple[str, ...] = ()
    with suppress(ImportError, ValueError):  # the package was removed
        if spec := find_spec(package):
            locations = tuple(spec.submodule_search_locations or [str(spec.origin)])
    known = _listings.get(locations)
    if known is None or known.stamps != list(map(_stamp, known.paths)):
        known = _listings[locations] = _read(package, locations)
    return known


def _read(package: str, locations: Iterable[str]) -> _Listing:
    stamps = {}
    modules = {}
    waiting = [(package, Path(each)) for each in locations]
    while waiting:
        name, path = waiting.pop()
        stamps[str(path)] = _stamp(str(path))  # before reading, since the file may be changing
        with suppress(OSError):
            if path.is_dir():
                waiting += [(f"{name}.{p.stem}", p) for p in path.iterdir() if _may_have_code(p)]
            elif path.suffix == ".py":
                text = path.read_bytes().replace(b"\r\n", b"\n")
                modules[name.removesuffix(".__init__")] = blake2b(text, digest_size=16).digest()
    return _Listing(list(stamps), list(stamps.values()), modules, _joined(modules))


def _may_have_code(path: Path) -> bool:
    return not path.name.startswith((".", "__pycache__")) and (
        path.suffix == ".py" or path.is_dir()
    )


def _stamp(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_ctime_ns, status.st_mtime_ns, status.st_size


def _joined(modules: Mapping[str, bytes]) -> str:
    return blake2b(repr(sorted(modules.items())).encode(), digest_size=8).hexdigest()
