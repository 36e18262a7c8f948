"""Tests whether an application can be imported twice in one process, as pinned runs require.

The trial runs in a separate process, since modules can change library defaults.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from typing import Final

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.sharing import sharing_of
from paxos_ray.machines.errors import InvalidClass
from paxos_ray.machines.user_code.applications import module_of
from paxos_ray.machines.user_code.imports.module_names import ModuleNames
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import TimedOut

TIMEOUT_S: Final = 600.0
"""The default timeout for both imports combined."""

_PROGRAM: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop());"
    "from paxos_ray.hosting.import_trial import main; main(sys.argv.pop(), sys.argv.pop())"
)

_passed: set[str] = set()  # cached because every test redeploys the same files


def check_second_import(
    record: SourceRecord,
    files: SourceFiles,
    limit_s: float | None,
    variables: Mapping[str, str] | None = None,
) -> None:
    """Raise `InvalidClass` if an unshared module cannot be imported twice.

    The trial runs with the hosts' environment `variables`. May also raise `TimedOut`.
    """
    description = json.dumps(record)
    if description in _passed:
        return
    folder = unpacked(record.digest, lambda: files)
    with tempfile.NamedTemporaryFile() as report:
        arguments = description, report.name, json.dumps(list(map(str, sys.path)))
        try:
            ended = subprocess.run(
                [sys.executable, "-c", _PROGRAM, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={**os.environ, **(variables or {})},
                timeout=min(limit_s or TIMEOUT_S, 86_400),
            )
        except subprocess.TimeoutExpired as error:
            raise TimedOut(
                f"{record.qualname} was not deployed: importing {record.module} twice, as pinned "
                f"runs need, takes more than {error.timeout:g} s. Raise timeout_s"
            ) from None
        crash = False, f"its process exited with code {ended.returncode}"
        was_tried, problem = json.loads(report.read() or json.dumps(crash))
    del folder  # the reference kept the directory alive until now
    # Hosts may have different variables and packages, and they report their own errors.
    if not was_tried:
        log.warning("cannot test whether %s can be imported twice: %s", record.module, problem)
    elif problem:
        raise InvalidClass(
            f"{record.qualname} has pinned workflows, so after the next release hosts will import "
            f"this version alongside the new one. But {problem}"
        )
    else:
        _passed.add(description)


def unshared_models(record: SourceRecord, files: SourceFiles) -> list[str]:
    """Return the imported modules that define Django or SQLModel tables but are not shared."""
    modules = (name for name in map(module_of, files.contents) if name and sys.modules.get(name))
    with_models = [name for name in modules if not record.shares(name) and defines_table(name)]
    if not with_models:
        return []
    imported = sharing_of(record, ModuleNames(files.contents)).shared
    return sorted(name for name in with_models if name not in imported)


def warn_of_unshared_models(group: str, record: SourceRecord, files: SourceFiles) -> None:
    """Warn about Django or SQLModel tables instead of running a trial import.

    Such tables are the usual reason that a trial fails.
    """
    with_models = unshared_models(record, files)
    if not with_models:
        return
    others = [each for each in with_models if each != record.module]
    shared = [*record.shared, *others]
    advice = "Pass"
    if record.module in with_models:  # the class's module cannot be shared
        new_module = f"{record.module.rpartition('.')[0]}.models".removeprefix(".")
        shared = list(dict.fromkeys([*shared, new_module]))
        advice = f"Move the models out of {record.module}, for example to {new_module}, and pass"
    log.warning(
        "the pinned runs of %r will pause after an edit of the database models in %s, or of a "
        "module they import, because models cannot be imported twice. %s "
        "source=paxos_ray.Source(shared=%r) to island.actors",
        group,
        ", ".join(with_models),
        advice,
        shared,
    )


def defines_table(module: str) -> bool:
    """Return whether a loaded module defines Django or SQLModel tables, so cannot run twice."""
    for value in vars(sys.modules[module]).copy().values():
        if issubclass(type(value), type) and value.__module__ == module:
            library = type(value).__module__
            if library == "django.db.models.base":
                return True
            if library == "sqlmodel.main" and "__table__" in vars(value):
                return True
    return False
