"""Prevents a pinned run from using a file that changed after its code was deployed.

A file usually changes before the next deployment, and can do so at any point in a run. Files are
therefore checked before a run wakes up, before each step attempt and on each import.
"""

import sys
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import NoReturn

from paxos_ray.durable.code.installed_code import InstalledCode
from paxos_ray.durable.code.late_imports import file_digest, part_name
from paxos_ray.durable.data.deployment_fields import Deployed, imports_of
from paxos_ray.machines.context import current_context

_imports: dict[str, tuple[object, str | None]] = {}
"""Each module's spec, and its file's digest when deployed code first saw it imported.

The spec changes if the module is imported again. All versions in a process share its modules.
"""


class ImportGuard:
    """Guards the imports of one run that is pinned to a deployment.

    `installed` is set if the class comes from an installed package.
    """

    def __init__(self, deployment: Deployed, installed: InstalledCode | None) -> None:
        self._installed = installed
        self._version = deployment["version"]
        self._deployed = {m: deployment["parts"][part_name(m)] for m in imports_of(deployment)}
        self.refusal = ""
        """Why the run must pause, once a check has failed. User code may catch the error."""
        self.refused: set[object] = set()
        """The contexts in which a failed check raised an error."""

    def check_files(self) -> None:
        """Raise `ImportError` if a file has changed, since Ray workers would import it too.

        Missing files are allowed: they cannot cause silent errors and may be needed only on other
        nodes.
        """
        if self._installed is not None and self._installed.has_changed():
            self._refuse(
                f"the installed package `{self._installed.package}` has changed, whose code only "
                "a deployment with source=True keeps",
                "put the package back, end any host that has imported it since, and retry it",
            )
        self.check_imported()
        for module in self._deployed:
            self.check_import(module, _digest_on_disk(module))

    def check_imported(self) -> None:
        """Raise `ImportError` if this process has imported a changed file."""
        for module, digest in note_imported(self._deployed).items():
            self._compare(
                module, digest, "put the file back, and end the host that has imported it"
            )

    def check_import(self, module: str, digest: str | None) -> None:
        """Raise `ImportError` if a module is about to be imported from a changed file."""
        if module in self._deployed:
            self._compare(module, digest, "put the file back, and retry it")

    def _compare(self, module: str, digest: str | None, way_back: str) -> None:
        if digest not in (None, self._deployed[module]):
            self._refuse(
                f"the file of `{module}` has changed, which its functions import in their bodies",
                way_back,
            )

    def _refuse(self, change: str, way_back: str) -> NoReturn:
        self.refusal = (
            f"it is pinned to version {self._version}, but {change}. Deploy the class again, and "
            f"move the run with move_runs or `paxos-ray runs move`; or {way_back}"
        )
        self.refused.add(current_context.get())
        raise ImportError(self.refusal)


import_guard: ContextVar[ImportGuard | None] = ContextVar("paxos_ray import guard", default=None)
"""The current run's import guard, if the run is pinned and its code imports files."""


def note_imported(modules: Iterable[str]) -> dict[str, str | None]:
    """Record and return the digests of the given modules that this process has imported.

    Call this after each import, because the file may be reverted later.
    """
    digests = {}
    for module in modules:
        if (spec := getattr(sys.modules.get(module), "__spec__", None)) is not None:
            known_spec, digest = _imports.get(module, (None, None))
            if known_spec is not spec:
                digest = _watch.digests.pop(module, None) or _digest_on_disk(module)
                _imports[module] = spec, digest
            digests[module] = digest
    return digests


class _ImportWatch:
    """A `sys.meta_path` finder that only observes when imports of `modules` start."""

    def __init__(self) -> None:
        self.modules: set[str] = set()
        self.digests: dict[str, str | None] = {}
        """Each file's digest at the time its import started."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Raise `ImportError` if the current run must not use the file that is on disk."""
        if name in self.modules and not _is_reading.get():
            digest = self.digests[name] = _digest_on_disk(name)
            if (guard := import_guard.get()) is not None:
                guard.check_import(name, digest)


_watch = _ImportWatch()
_is_reading = ContextVar("paxos_ray reads a module's file", default=False)


def watch_imports(modules: Iterable[str]) -> None:
    """Guard imports of these modules in the program's own functions.

    Only functions that a host has unpickled have a guarded `__import__`.
    """
    _watch.modules.update(modules)
    if _watch.modules and _watch not in sys.meta_path:
        sys.meta_path.insert(0, _watch)


def _digest_on_disk(module: str) -> str | None:
    with _is_reading.set(True), suppress(Exception):  # importing the module would fail too
        return file_digest(module)
    return None
