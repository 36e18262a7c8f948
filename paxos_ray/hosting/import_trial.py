"""The process in which `durable.source.second_import` imports an application twice."""

import json
import os
import sys
from contextlib import suppress
from pathlib import Path
from traceback import walk_tb
from types import CodeType
from typing import Any, NoReturn

import ray

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.loading import describe_failure
from paxos_ray.durable.source.modules import MainVersion, PrefixedVersion
from paxos_ray.machines.user_code.applications import refuse_in_import, with_ordinary_names
from paxos_ray.machines.user_code.bytecode import imported_by


def main(report: str, description: str) -> NoReturn:
    """Write whether the first import succeeded, and any problem, to the file `report`.

    `description` is a JSON-encoded `SourceRecord`.
    """
    record = SourceRecord(*json.loads(description))
    first = MainVersion(record, unpacked(record.digest, sys.exit))
    first.install()
    _keep_ray_from_starting()
    try:
        modules = _import_all(first)
    except BaseException as error:  # noqa: BLE001 - an import can raise anything
        result = False, describe_failure(error, first)
    else:
        Path(report).write_text(json.dumps((True, "the second import terminated its process")))
        result = True, _problem_of(first, modules)
    Path(report).write_text(json.dumps(result))
    os._exit(0)  # a module may have started threads


def _keep_ray_from_starting() -> None:
    def init(*_: Any, ignore_reinit_error: bool = False, **__: Any) -> None:
        if not ignore_reinit_error:  # otherwise it does nothing in a host
            refuse_in_import("ray.init")

    ray.init = init  # type: ignore[assignment]


def _import_all(version: MainVersion) -> list[str]:
    """Import the class's module and any that functions import lazily. Returns their names."""
    names = [version.record.module]
    version.module(version.record.module)
    read: set[str] = set()
    while unread := sorted(set(filter(version.owns, list(sys.modules))) - read):
        read.update(unread)
        for name in [late for module in unread for late in _late_imports(module)]:
            if version.owns(name) and name not in sys.modules:
                # Not a module, or the importing function will get the error.
                with suppress(BaseException):
                    version.module(name)
                    names.append(name)
    return names


def _late_imports(name: str) -> list[str]:
    with suppress(Exception):  # it has no code
        spec: Any = sys.modules[name].__spec__
        inner = (each for each in spec.loader.get_code(name).co_consts if type(each) is CodeType)
        return [module for code in inner for module in imported_by(code, spec.parent)]
    return []


def _problem_of(first: MainVersion, modules: list[str]) -> str:
    """Describe the modules that cannot be imported twice, or return an empty string."""
    record = first.record
    causes: dict[str, str] = {}
    while failure := _failure_of(PrefixedVersion.of(record, lambda: first.folder), modules):
        module, cause = failure
        record = record._replace(shared=[*record.shared, module])
        if record.shares(record.module) or module in causes:
            return (
                f"the module {module} cannot run twice in a process. Move the code that fails into "
                "a module of its own, and name that in source=paxos_ray.Source(shared=[…]). The "
                f"second import raises {cause}"
            )
        causes[module] = cause
    if not causes:
        return ""
    return (
        f"{' and '.join(causes)} cannot run twice in a process. Pass "
        f"source=paxos_ray.Source(shared={record.shared}), or --shared to a command, so that all "
        f"versions use the current one. The second import raises {next(iter(causes.values()))}"
    )


def _failure_of(second: PrefixedVersion, modules: list[str]) -> tuple[str, str] | None:
    """Return the innermost module that fails to import, and its error."""
    for module in modules:
        try:
            second.module(module)
        except BaseException as error:  # noqa: BLE001 - an import can raise anything
            frames = (frame for frame, _ in walk_tb(error.__traceback__))
            names = (f.f_globals.get("__name__") for f in frames if f.f_code.co_name == "<module>")
            culprit = [module, *filter(second.owns, names)][-1]
            return with_ordinary_names(str(culprit)), describe_failure(error, second)
    return None
