"""Describes a source deployment, relative to the files that its group already has."""

import sys
from collections.abc import Iterator, Mapping
from functools import cached_property
from hashlib import blake2b
from pathlib import Path, PurePosixPath
from types import FunctionType
from typing import Any, Final

from paxos_ray.client.client import Client
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.code.code_reader import ActorCodeReader
from paxos_ray.durable.code.deployment import (
    check_size,
    describe_methods,
    functions_of,
    reduce_argument,
)
from paxos_ray.durable.data.deployment_fields import Code, Deployment, SourceRecord, source_of
from paxos_ray.durable.source.changed_files import record_files
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata
from paxos_ray.durable.source.selection import select_files
from paxos_ray.durable.source.sharing import sharing_of
from paxos_ray.durable.source.transfer import list_files
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Store, query_of
from paxos_ray.machines.classes.decorators import is_pinned
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import InvalidClass, format_error
from paxos_ray.machines.user_code.applications import Application, is_named, key_of, module_of
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.imports.module_names import FINDS_DATA, ModuleNames
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

_DJANGO_FOLDERS: Final = {"templates", "jinja2", "locale"}  # in any app


class SourceRelease:
    """The next source deployment of the group `name`. `current` is None for a new group."""

    def __init__(self, client: Client, name: str, current: Deployment | None) -> None:
        self._client = client
        self._name = name
        self._current = current
        self._record = None if current is None else source_of(current)

    @cached_property
    def deployed(self) -> dict[str, str]:
        """The digests of the group's current files, by name. Empty for pickled code."""
        return list_files(self._client, self._name, self._record.digest) if self._record else {}

    def describe(
        self,
        cls: type,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        options: Source,
        *,
        warns: bool = True,
    ) -> tuple[Code, SourceFiles]:
        """Return a class's code and files.

        Raises the same errors as `select_files` and `describe_source`.
        """

        def is_known(files: SourceFiles) -> bool:
            if (current := self._current) is None:
                return False
            forms = files, _without_metadata(files)
            own = {describe_source(cls, args, kwargs, options, f)["fingerprint"] for f in forms}
            return not own.isdisjoint((current["fingerprint"], *current["former"]))

        files = select_files(
            cls, options, warns=warns, is_deployed=lambda n: n in self.deployed, is_known=is_known
        )
        code = describe_source(cls, args, kwargs, options, files)
        record_files(self._name, files)
        bare = _without_metadata(files)
        if self._current is not None and bare != files:  # release 0.14 did not deploy metadata
            bare_code = describe_source(cls, args, kwargs, options, bare)
            is_former = code["fingerprint"] in self._current["former"]
            if not is_former and self._had_without_metadata(self._current, bare_code, bare):
                code = bare_code
                files = bare
        has_pinned_runs = options.shared or any(map(is_pinned, functions_of(cls).values()))
        if warns and has_pinned_runs and (record := source_of(code)) is not None:
            _warn_of_pinned_imports(record, files)
            self._warn_of_shared_code(record, files)
            self._warn_of_data(record, files)
        return code, files

    def _had_without_metadata(self, current: Deployment, code: Code, bare: SourceFiles) -> bool:
        """Return whether the group runs or previously ran this code without metadata.

        The code does not count if hosts cannot start it (perhaps because metadata is missing), or
        if it was replaced only to add metadata.
        """
        if code["fingerprint"] in current["former"]:
            return bare.digests != {n: d for n, d in self.deployed.items() if not is_metadata(n)}
        if code["fingerprint"] != current["fingerprint"]:
            return False
        summary = call_store(self._client, query_of(self._name, Store.summary), TIMEOUT_S)
        return summary["error"] is None

    def _warn_of_shared_code(self, record: SourceRecord, files: SourceFiles) -> None:
        """Warn about changed shared modules: a run check replays only what runs have done so
        far.
        """
        if self._record is None or self._record.digest == record.digest or not record.shared:
            return
        names = (name for name, old in self.deployed.items() if files.digests.get(name) != old)
        imported = sharing_of(record, ModuleNames(files.contents)).shared
        modules = filter(None, map(module_of, names))
        changed = sorted(each for each in modules if record.shares(each) or each in imported)
        if not changed:
            return
        summary = call_store(self._client, query_of(self._name, Store.summary), TIMEOUT_S)
        if summary.get("versions"):
            log.warning(
                "these shared modules have changed, which also affects the pinned runs of %r: "
                "%.1000s. The check cannot tell whether those runs still need a name that was "
                "removed. If a model has a new column, migrate the database first",
                self._name,
                ", ".join(changed),
            )

    def _warn_of_data(self, record: SourceRecord, files: SourceFiles) -> None:
        if self._record is None or self._record.digest == record.digest:
            return
        data = (name for name in self.deployed if not module_of(name) and not is_metadata(name))
        changed = [name for name in data if files.digests.get(name) != self.deployed[name]]
        readers = _shared_readers(record, files) if changed else []
        reasons = {
            "Django is set up once in a process": list(_django_data_files(changed)),
            f"the shared {', '.join(readers)} may read them": changed if readers else [],
            "their package is shared": [n for n in changed if record.shares(n.replace("/", "."))],
        }
        named: set[str] = set()
        for reason, names in reasons.items():
            if unnamed := sorted(set(names) - named):
                named.update(unnamed)
                log.warning(
                    "these changed templates or data files affect the pinned runs of %r, since "
                    "%s: %.1000s. Use a detached step, which sees the files from its run's "
                    "version, or leave the old files unchanged and give the new ones different "
                    "names",
                    self._name,
                    reason,
                    ", ".join(unnamed),
                )


def _without_metadata(files: SourceFiles) -> SourceFiles:
    return SourceFiles({n: each for n, each in files.contents.items() if not is_metadata(n)})


def _warn_of_pinned_imports(record: SourceRecord, files: SourceFiles) -> None:
    if pinned := sharing_of(record, ModuleNames(files.contents)).pinned:
        log.warning(
            "shared modules import these modules, which stay pinned because they have the class, "
            "workflows or steps: %s. So a pinned run has its own classes and enums from there, "
            "which are not equal to those of the shared code. Move what the shared code needs "
            "into a module of its own",
            ", ".join(f"{module} (imported by {pinned[module]})" for module in sorted(pinned)),
        )


def _shared_readers(record: SourceRecord, files: SourceFiles) -> list[str]:
    modules = ModuleNames(files.contents)
    shared = [*filter(record.shares, modules.texts), *sharing_of(record, modules).shared]
    return sorted(module for module in shared if FINDS_DATA.search(modules.texts[module]))


def _django_data_files(names: list[str]) -> Iterator[str]:
    """Yield the templates and translations among these files if Django is configured."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not settings.configured:
        return
    engines: list[Mapping[str, Any]] = settings.TEMPLATES
    given = [*settings.LOCALE_PATHS, *(path for each in engines for path in each.get("DIRS", ()))]
    folders = _DJANGO_FOLDERS | {Path(path).name for path in given}
    yield from (name for name in names if not folders.isdisjoint(PurePosixPath(name).parent.parts))


def describe_source(
    cls: type, args: tuple[Any, ...], kwargs: dict[str, Any], options: Source, files: SourceFiles
) -> Code:
    """Return the deployment fields for these source files.

    Raises `InvalidClass`, `InvalidArgument`, `InvalidArguments` or `TooLarge`.
    """
    module, name = key_of(cls)
    lists = list(options.include), list(options.exclude), list(options.shared)
    record = SourceRecord(files.digest, files.packages, module, name, *lists)
    if record.shares(module):
        raise InvalidArgument(
            f"the module {module} cannot be shared, since pinned runs need their own {name}. Move "
            "the code that must run only once into a module of its own, and share that"
        )
    application = Application(files.packages)
    reader = _ArgumentReader(application)
    try:
        arguments = pack((args, kwargs), Catalogue({}, application), reduce_argument)
        digest, _ = examine_class((args, sorted(kwargs.items())), reader)  # type: ignore[arg-type]
    except Exception as error:
        raise InvalidClass(
            f"the arguments of {name} cannot be pickled: {format_error(error)}. Create such a "
            "value at the top of a module instead"
        ) from error
    check_size(name, len(arguments))
    outline = _digest_of(files.digest, module, name)
    fingerprint = _digest_of(outline, digest)
    description = describe_methods(cls, fingerprint)
    for _, defaults in description["signatures"].values():
        for parameter in [each for each in defaults if _may_be_secret(defaults[each], files)]:
            del defaults[parameter]
    return {
        **description,
        "source": {fingerprint: tuple(record)},
        "arguments": arguments,
        "ray_actors": list(reader.ray_actors),
        "outlines": [outline],
        "python": PYTHON,
        # These replace the fields of pickled code.
        "code": b"",
        "companions": [],
        "related": [],
        "imports": [],
        "parts": {},
        "names": [],
    }


def _may_be_secret(default: object, files: SourceFiles) -> bool:
    """Return whether a parameter default is a string that appears in none of the files."""
    text = default.encode(errors="replace") if isinstance(default, str) else default
    return isinstance(text, bytes) and not any(text in each for each in files.contents.values())


def _digest_of(*texts: str) -> str:
    return blake2b(ascii(texts).encode(), digest_size=16).hexdigest()


class _ArgumentReader(ActorCodeReader):
    """Reads arguments, identifying the application's classes and functions by name."""

    def __init__(self, application: Application) -> None:
        super().__init__()
        self._application = application

    def _class(self, cls: type) -> bytes:
        return self._name_of(cls) or super()._class(cls)

    def _function(self, function: FunctionType) -> bytes:
        return self._name_of(function) or super()._function(function)

    def _name_of(self, value: Any) -> bytes:
        is_own = self._application.owns(value.__module__) and is_named(value)
        return self.of(key_of(value)) if is_own else b""
