"""Warns if an earlier pickled version is configured differently from the program that runs it.

A pickle contains the values of variables, but not the files that assigned them. An edited constant,
which a pinned run must not see, looks the same as a setting that the program made at run time. The
run therefore keeps its stored values, and the user is told which ones differ.
"""

import logging
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import ModuleType
from typing import Any
from weakref import WeakKeyDictionary

from paxos_ray.durable.code.class_survey import Survey
from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.data.deployment_fields import Deployed
from paxos_ray.machines.pickling.applications import member_of
from paxos_ray.machines.pickling.bytecode import global_names, nested_code

log = logging.getLogger("paxos_ray")

_warned: WeakKeyDictionary[ProgramHosts, set[object]] = WeakKeyDictionary()


def warn_of_stored_variables(hosts: ProgramHosts, deployment: Deployed, survey: Survey) -> None:
    """Log the variables that differ, once per version. Values are omitted: they may be secrets."""
    version = deployment["id"], deployment["version"]
    warned = _warned.setdefault(hosts, set())
    if version in warned:
        return
    if names := sorted(set(_differing_variables(survey))):
        warned.add(version)
        log.warning(
            "runs pinned to version %s of %s use the values that these variables had when that "
            "version was deployed, which differ from this program's: %.1000s. To give the runs the "
            "current values, call move_runs. If your program sets them at run time, deploy with "
            "source=True, so that future pinned runs use its unchanged modules",
            deployment["version"],
            deployment["class"],
            ", ".join(names),
        )


def _differing_variables(survey: Survey) -> Iterator[str]:
    by_module: dict[str, dict[str, Any]] = {}
    for function in survey.functions:
        scope = function.__globals__
        used = {name: scope[name] for name in global_names(function.__code__) if name in scope}
        by_module.setdefault(scope.get("__name__", ""), {}).update(used)
        attributes = {name for code in nested_code(function.__code__) for name in code.co_names}
        for module in used.values():
            if type(module) is ModuleType:
                members = {name: vars(module)[name] for name in attributes if name in vars(module)}
                by_module.setdefault(module.__name__, {}).update(members)
    for name, variables in by_module.items():
        yield from _differences(name, variables, sys.modules.get(name))
    for cls in survey.classes:
        public = {
            name: value for name, value in vars(cls).copy().items() if not name.startswith("_")
        }
        live = member_of(sys.modules.get(cls.__module__), cls.__qualname__)
        yield from _differences(f"{cls.__module__}.{cls.__qualname__}", public, live)


def _differences(owner: str, stored: Mapping[str, Any], live: object) -> Iterator[str]:
    for name, value in stored.items():
        current = getattr(live, "__dict__", {}).get(name, value)
        is_code = callable(value) or type(value) is ModuleType or hasattr(type(value), "__get__")
        if current is not value and not is_code and not _is_equal(value, current):
            yield f"{owner}.{name}"


def _is_equal(stored: object, live: object) -> bool:
    with suppress(Exception):  # the live value cannot be pickled, unlike the stored one
        return digest_of(stored, deep_classes=False) == digest_of(live, deep_classes=False)
    return False
