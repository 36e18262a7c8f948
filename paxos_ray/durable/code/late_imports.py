"""Finds the user modules that are imported inside functions.

Hosts import these modules from their own files. The deploying program does not need to be able to
import them.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType, FunctionType

from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.data.deployment_fields import Deployment, Parts, imports_of
from paxos_ray.machines.user_code.bytecode import global_names, imported_by, nested_code
from paxos_ray.machines.user_code.checks.class_survey import Survey
from paxos_ray.machines.user_code.checks.constant_identity import differs_from_copies

_digests: dict[str, tuple[object, str]] = {}  # (file stamp, code digest) by module


def late_modules(functions: Iterable[FunctionType]) -> dict[str, CodeType]:
    """Compile, without running, the modules that these functions transitively import."""
    waiting = [
        name
        for function in functions
        for name in imported_by(function.__code__, function.__globals__.get("__package__"))
    ]
    modules = dict[str, CodeType]()
    seen = {"", "__main__"}
    while waiting:
        name = waiting.pop()
        if name in seen:
            continue
        seen.add(name)
        package = name.rpartition(".")[0]
        waiting.append(package)  # importing a module imports its package, too
        with suppress(Exception):  # not a module, has no source or does not compile
            modules[name] = _compiled(name)
            waiting += imported_by(modules[name], _spec(name).parent)  # type: ignore[union-attr]
    return modules


def import_part(module: str, code: CodeType) -> tuple[str, str]:
    """Return an imported module's name and digest as an entry for `Parts`."""
    return part_name(module), digest_of(code)[:16]


def part_name(module: str) -> str:
    """Return an imported module's name in `Parts`."""
    return f"import {module}"


def file_digest(module: str) -> str:
    """Return the `import_part` digest of a module's current file.

    May raise any exception if the file is missing or does not compile.
    """
    stamp: object = _spec(module).origin  # type: ignore[union-attr]
    with suppress(OSError):  # the module is in an archive or is a namespace package
        status = os.stat(str(stamp))
        stamp = stamp, status.st_mtime_ns, status.st_size
    known = _digests.get(module)
    if known is None or known[0] != stamp:
        known = _digests[module] = stamp, import_part(module, _compiled(module))[1]
    return known[1]


def changed_file_alarms(modules: Iterable[str], parts: Parts) -> Iterator[str]:
    """Yield an alarm for each module whose code on this host differs from `parts`."""
    for module in modules:
        with suppress(Exception):  # the method will see the error when it imports the module
            if file_digest(module) != parts[part_name(module)]:
                yield (
                    f"a host's file of `{module}` differs from the one that was deployed, and a "
                    "function imports it in its body. Deploy the class again, or give the hosts "
                    "the deployed files with a working_dir"
                )


def outdated_imports(earlier: Deployment, current: Deployment) -> Iterator[str]:
    """Yield the modules imported by `earlier` that would differ on a host of `current`.

    The host may have imported a file before the file was reverted.
    """
    for module in imports_of(earlier):
        is_same = False
        with suppress(Exception):  # the file is gone or does not compile
            name = part_name(module)
            digest = file_digest(module)
            is_same = digest == earlier["parts"][name] == current["parts"].get(name, digest)
        if not is_same:
            yield module


def second_copy_warnings(survey: Survey) -> Iterator[str]:
    """Yield a warning for each function whose lookups by name bypass the deployed values."""
    modules = {cls.__module__ for cls in survey.classes}
    constant_ids = {id(value) for value, _ in survey.values if differs_from_copies(value)}
    for function in survey.functions:
        user = f"`{function.__qualname__}`"
        for name in imported_by(function.__code__, function.__globals__.get("__package__")):
            module, _, member = name.rpartition(".")
            members = getattr(sys.modules.get(module), "__dict__", {})
            if id(members.get(member)) in constant_ids:
                yield (
                    f"{user} imports `{name}` in its body, so it gets a different object than the "
                    "rest of the deployed code. Import it at the top of the module"
                )
        if "globals" in global_names(function.__code__):
            yield (
                f"{user} uses globals(), but hosts have only the variables that the code refers "
                "to by name. Put the values in a dict and refer to the dict instead"
            )
        for code in nested_code(function.__code__):
            if {"import_module", "modules"}.intersection(code.co_names):
                for module in sorted(modules.intersection(code.co_consts)):
                    yield (
                        f"{user} looks up the module `{module}` by name, so it gets different "
                        "classes than the deployed ones. Use an import statement"
                    )


def _compiled(module: str) -> CodeType:
    source: str = _spec(module).loader.get_source(module)  # type: ignore[union-attr]
    return compile(source, module, "exec", dont_inherit=True)


def _spec(name: str) -> ModuleSpec | None:
    """Find a module's spec. Unlike `find_spec`, this does not import any packages."""
    package = name.rpartition(".")[0]
    if not package or name in sys.modules:
        return find_spec(name)
    folders = getattr(_spec(package), "submodule_search_locations", None)
    return PathFinder.find_spec(name, folders) if folders else None
