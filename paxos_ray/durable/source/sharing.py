"""Finds the modules that are implicitly shared because a shared module imports them.

A shared module uses the current classes from everything it imports. If a pinned run had its own
copies of those classes, their instances would never compare equal. The result depends only on the
files and the user's list, so deployments do not store it.
"""

import ast
from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.machines.user_code.imports.module_names import ModuleNames, Name, path_of

_WORKFLOW_NAMES: Final = "paxos_ray.workflow.", "paxos_ray.step.", "paxos_ray.agents."


class Sharing(NamedTuple):
    """The modules that shared modules transitively import, each mapped to one importer.

    A package name means only its `__init__.py`.
    """

    shared: dict[str, str]
    pinned: dict[str, str]
    """The modules that stay with their version because they contain workflows or steps."""


def sharing_of(record: SourceRecord, modules: ModuleNames) -> Sharing:
    """Follow the imports of the modules that the record lists as shared."""
    sharing = Sharing({}, {})
    pending = deque(sorted(filter(record.shares, modules.texts)))
    pinned = pinned_modules(record, modules) if pending else set()
    while pending:
        importer = pending.popleft()
        for module in sorted(_imported_by(importer, modules)):
            if record.shares(module) or module in sharing.shared:
                continue
            if module in pinned:
                sharing.pinned.setdefault(module, importer)
            else:
                sharing.shared[module] = importer
                pending.append(module)
    return sharing


def pinned_modules(record: SourceRecord, modules: ModuleNames) -> set[str]:
    """Return the class's module and the modules that contain workflows or steps.

    All workflows count, because any run can be pinned later.
    """
    pinned = {record.module}
    for module, text in modules.texts.items():
        if b"async" in text and _has_workflow_code(module, modules):
            pinned.add(module)
            pinned.update(name.module for name in _steps_of(module, modules))
    return pinned


def _imported_by(importer: str, modules: ModuleNames) -> set[str]:
    """Return the modules that `importer` imports, skipping packages that only re-export."""
    return {
        module
        for imported in modules.scope(importer).imports
        for module, path in modules.follow(imported)
        if module in modules.texts
        and not (module in modules.packages and path and modules.meanings(module, path[0]))
    }


def _has_workflow_code(module: str, modules: ModuleNames) -> bool:
    paths = set(map(path_of, modules.scope(module).nodes))
    return any(_is_in(_WORKFLOW_NAMES, modules.follow(Name(module, path))) for path in paths)


def _is_in(prefixes: tuple[str, ...], names: list[Name]) -> bool:
    return any(".".join((name.module, *name.path, "")).startswith(prefixes) for name in names)


def _steps_of(module: str, modules: ModuleNames) -> Iterator[Name]:
    """Yield the functions that a module passes as the first argument to `step`.

    Functions can also reach `step` through variables and helpers, so this includes every function
    that an `async` function mentions without calling it.
    """

    def follow(node: ast.AST) -> list[Name]:
        return modules.follow(Name(module, path_of(node)))

    for function in modules.scope(module).nodes:
        if not isinstance(function, ast.AsyncFunctionDef):
            continue
        nodes = [node for statement in function.body for node in ast.walk(statement)]
        calls = [node for node in nodes if isinstance(node, ast.Call)]
        for call in calls:
            if call.args and _is_in(("paxos_ray.step.",), follow(_origin_of(call.func))):
                yield from follow(_origin_of(call.args[0]))
        for names in map(follow, set(nodes) - {call.func for call in calls}):
            if any(path and path[-1] in modules.scope(owner).functions for owner, path in names):
                yield from names


def _origin_of(node: ast.AST) -> ast.AST:
    """Return the name in `a.b`, `a[key]`, `a().b`, `step.options(...)` or `lambda: a()`."""
    while not path_of(node):
        match node:
            case ast.Call(func=inner) | ast.Lambda(body=inner):
                node = inner
            case ast.Attribute(value=inner) | ast.Subscript(value=inner):
                node = inner
            case _:
                break
    return node
