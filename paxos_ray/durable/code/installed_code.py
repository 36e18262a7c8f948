"""Checks whether the installed application matches the one a class was deployed with.

Installed code is pickled by name only, so hosts run whichever files are on their nodes. A
deployment records a digest of the files to protect pinned runs.
"""

import ast
import inspect
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import blake2b
from importlib.util import find_spec
from itertools import accumulate
from pathlib import Path
from types import CodeType
from typing import Any, Final, NamedTuple

from paxos_ray.durable.code.code_reader import ActorCodeReader
from paxos_ray.durable.code.reach import Reach
from paxos_ray.durable.code.versions import differences, fingerprint_in
from paxos_ray.durable.data.deployment_fields import (
    INSTALLED_PART,
    Deployed,
    Parts,
    has_related,
    source_of,
)
from paxos_ray.machines.classes.deployed_class import companion_classes
from paxos_ray.machines.user_code.digests.fingerprint import fingerprints
from paxos_ray.machines.user_code.loader import was_sent
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS

Arguments = tuple[tuple[Any, ...], dict[str, Any]]

_OTHER_FILES: Final = ""  # never matches a digest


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


_listings: dict[tuple[str, ...], _Listing] = {}  # keyed by package locations
_imports: dict[str, tuple[object, bytes]] = {}
"""Each module's spec, and its file's digest when it was first seen imported with that spec."""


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
            known_spec, known_digest = _imports.get(module, (None, b""))
            if known_spec is not spec:
                _imports[module] = spec, digest
            elif known_digest != digest:
                outdated[module] = known_digest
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


class InstalledCode(NamedTuple):
    """An installed `package` and two digests of its files.

    `deployed` covers the files at deployment. `loaded` covers the files that this process loaded
    the class from.
    """

    package: str
    deployed: str
    loaded: str

    def has_changed(self) -> bool:
        """Return whether the files on disk or already imported differ from the deployed ones."""
        return {self.loaded, *digests_of(self.package)} != {self.deployed}


def recorded_code(deployment: Deployed) -> InstalledCode | None:
    """Return the installed package recorded in a deployment, if any."""
    if source_of(deployment) is None and has_related(deployment):
        later = deployment.get("installed", {}).get(deployment["fingerprint"], {})
        for name, digest in (later | deployment["parts"]).items():
            if name.startswith(INSTALLED_PART):
                package = name.removeprefix(INSTALLED_PART)
                return InstalledCode(package, digest, digests_of(package).imported)
    return None


def installed_code(
    deployment: Deployed, cls: type, load: Callable[[bytes], Arguments], is_own: bool
) -> InstalledCode | None:
    """Return the installed package of a class that was just loaded.

    Returns None unless the class has workflows and was pickled by name. `load` unpickles arguments.
    `is_own` means that the class was not loaded: the program passed it as this deployment's code.
    """
    if source_of(deployment) is not None or not deployment.get("workflows"):
        return None
    if recorded := recorded_code(deployment):
        return recorded
    if is_own or was_sent(cls) or not (package := package_of(cls)):
        return None
    loaded = digests_of(package).imported
    # Examining the deployed code worked, so an error means different code.
    with suppress(Exception):
        if _fits_digests(deployment, cls, load(deployment["arguments"])):
            return InstalledCode(package, loaded, loaded)
    return InstalledCode(package, _OTHER_FILES, loaded)


def _fits_digests(deployment: Deployed, cls: type, arguments: Arguments) -> bool:
    """Return whether a class could match a pre-0.14 deployment, which has no file digest.

    The digests in such a deployment mix code with variable values. If a digest covers a value that
    can differ between processes, a mismatch proves nothing unless a deploying program also saw a
    change.
    """
    args, kwargs = arguments
    roots = cls, args, kwargs
    companions = companion_classes(cls)
    with including_package_of(cls):
        reach = Reach(roots, companions)
        changed = differences(deployment["parts"], reach.parts())
        suspects = [(name, value) for name, value in reach.candidates() if name in changed]
        own = fingerprints(roots, ActorCodeReader)
        has_fingerprint = fingerprint_in(deployment["fingerprint"]) in own
        if has_fingerprint and not suspects:
            return True
        if deployment.get("has_newer_code"):
            return False
        # A copy of an object can have a different digest than the original.
        if not has_fingerprint and all(type(each) in ATOMS for each in (*args, *kwargs.values())):
            suspects.append((cls.__name__, cls))
        computed = _computed_in(package_of(cls))
        return all(computed & _NameReader(part, value).names for part, value in suspects)


class _NameReader(ActorCodeReader):
    """Collects the `names` in everything that a part's digest covers."""

    def __init__(self, part: str, value: Any) -> None:
        super().__init__()
        self.names = {part.rpartition(":")[2]}
        self.of(value)
        self.names.update(cls.__name__ for cls in self.classes)

    def _code(self, code: CodeType) -> bytes:
        self.names.update((code.co_name, *code.co_names))
        return super()._code(code)


def _computed_in(package: str) -> set[str]:
    """Return the names in a package's imported modules whose values are not literals."""
    names = {"__file__"}
    for name, module in sys.modules.copy().items():
        if f"{name}.".startswith(f"{package}."):
            with suppress(OSError, TypeError):  # the module is empty or has no source
                tree = ast.parse(inspect.getsource(module))
                names.update(_computed_names(tree))
                for node in ast.walk(tree):
                    if isinstance(node, ast.Global):
                        names.update(node.names)
                    elif isinstance(node, ast.ImportFrom):
                        names.update(each.asname for each in node.names if each.asname)
    return names


def _computed_names(scope: ast.Module | ast.ClassDef) -> Iterator[str]:
    """Yield the names to which a module or class body may assign a non-literal value."""
    for statement in scope.body:
        match statement:
            case ast.ClassDef():
                if any(_computed_names(statement)):
                    yield statement.name
            case ast.FunctionDef(args=args) | ast.AsyncFunctionDef(args=args):
                if not all(map(_is_literal, (*args.defaults, *args.kw_defaults))):
                    yield statement.name
            case ast.Assign(value=value) | ast.AnnAssign(value=value) if _is_literal(value):
                pass
            case ast.Assign(value=ast.Call(func=ast.Attribute(attr="getLogger"))):
                pass
            case _:
                yield from (node.id for node in ast.walk(statement) if isinstance(node, ast.Name))


def _is_literal(value: ast.expr | None) -> bool:
    if isinstance(value, ast.Dict) and not value.keys:  # a cache or a registry, to be filled later
        return False
    return value is None or not any(isinstance(node, ast.Name) for node in ast.walk(value))
