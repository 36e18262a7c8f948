"""Decides which of the program's own modules a stored version uses on an embedded island.

A program configures its modules at run time, as in `payments.configure("live")`, and a second copy
of a module would miss those changes. A stored version therefore uses the *live* module wherever it
runs the same code: its file is unchanged, and so is everything it depends on. The other modules are
imported again from the stored files. A live module never imports one of those, so each class still
exists only once within a version. Nor may it hold their code, as a registry of handlers does,
because one version would then run the other's. `LiveWatch` reports the cases that this choice
misses.
"""

import ast
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from paxos_ray.durable.source.changed_files import was_edited_since_import
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata
from paxos_ray.durable.source.second_import import defines_table
from paxos_ray.machines.user_code.applications import module_of, with_ordinary_names
from paxos_ray.machines.user_code.imports.import_effects import (
    PassedCode,
    code_held_by,
    modules_changed_by,
)
from paxos_ray.machines.user_code.imports.module_names import FINDS_DATA, ModuleNames, Name, path_of
from paxos_ray.system.logs import log

_IMPORT_FUNCTIONS: Final = frozenset(
    ("import_module", "__import__", "import_string", "resolve_name", "entry_points")
)
_READS_METADATA: Final = re.compile(rb"importlib.*metadata|pkg_resources")

_HELD_WARNING: Final = (
    "%s.%s holds the %s %s.%s, and both the current and a stored version of %r use that variable, "
    "so runs may execute the other version's code. To give each version its own copy, edit %s (a "
    "comment is enough) and restart the program"
)
_EDIT_WARNING: Final = (
    "%s was edited after this program started and before it was first imported, so the pinned runs "
    "of %r may execute the edited code. Restart the program to give them their stored file"
)


class ModuleChoice(NamedTuple):
    """Where a stored version gets its modules. A package stands for its `__init__.py` alone.

    Attributes:
        live: The modules it takes from the program.
        reimported: The other modules that its class needs, each with the reason.
        imported_names: For each live module that its class needs, the variables set by imports.

    """

    live: frozenset[str]
    reimported: dict[str, str]
    imported_names: dict[str, set[str]]


def choose_modules(
    stored: SourceFiles,
    class_module: str,
    changed_files: Collection[str],
    is_shared: Callable[[str], bool],
    importing: Collection[str],
) -> ModuleChoice:
    """Split the modules of a stored version into live and reimported ones.

    Args:
        stored: The version's files.
        class_module: The module that defines the actor class.
        changed_files: The names of the files that differ in the program.
        is_shared: Whether all versions use the current module of a name, even after an edit.
        importing: The modules that passed the class during their own import.

    """
    graph = _Graph(ModuleNames(stored.contents), changed_files, is_shared)
    needed = _reachable([class_module], graph.imported_with)
    # Importing a module on the program's behalf could start an island or deploy a class. A module
    # that is not imported yet is therefore live only if the program's code would import it anyway.
    imported = [module for module in graph.dependencies if module in sys.modules]
    for module in imported:
        spec = getattr(sys.modules.get(module), "__spec__", None)
        if getattr(spec, "_initializing", False) and module not in importing:
            graph.reasons.setdefault(module, "the program is still importing it")
    examined: set[str] = set()
    while True:
        graph.mark_importers()
        live = _reachable(set(imported) - graph.reasons.keys(), graph.dependencies.__getitem__)
        reimported = graph.dependencies.keys() - live
        if reimported <= examined:
            break
        for module in sorted(reimported - examined):
            examined.add(module)
            if module not in needed and module not in sys.modules:
                continue
            tree = graph.modules.scope(module).nodes[:1]
            for target in modules_changed_by(module, tree, graph.modules) & live:
                # The class does not import the startup code that configures its modules.
                is_configuration = module not in needed and target in needed
                if not is_configuration and _can_reimport(target):
                    graph.reasons.setdefault(target, f"importing {module} may modify it")
        for target, reason in _registries(graph.modules, live & needed, reimported & needed):
            if _can_reimport(target):
                graph.reasons.setdefault(target, reason)
    reasons = {
        module: graph.reasons.get(module, "the program has not imported it")
        for module in sorted(reimported & needed)
    }
    names = {module: _imported_names(module, graph.modules) for module in sorted(live & needed)}
    return ModuleChoice(frozenset(live), reasons, names)


def _registries(
    modules: ModuleNames, live: set[str], reimported: set[str]
) -> Iterator[tuple[str, str]]:
    """Yield the live modules that hold or may receive code of reimported ones, with the reasons."""
    for module in sorted(live):
        for held in code_held_by(module, reimported, _imported_names(module, modules)):
            yield module, f"its variable {held.variable} holds {held.name}"
    passed = PassedCode(modules, reimported)
    for module in sorted(reimported):
        for target in modules_changed_by(module, passed.receivers(module), modules) & live:
            yield target, f"{module} may store code in it"


def _imported_names(module: str, modules: ModuleNames) -> set[str]:
    scope = modules.scope(module)
    return scope.aliases.keys() - scope.variables


def _can_reimport(module: str) -> bool:
    return module not in sys.modules or not defines_table(module)


class _Graph:
    """The `dependencies` among the unshared modules, and the `reasons` why some cannot be live."""

    def __init__(
        self, modules: ModuleNames, changed_files: Collection[str], is_shared: Callable[[str], bool]
    ) -> None:
        self.modules = modules
        changed = filter(None, map(module_of, changed_files))
        self._changed = {module for module in changed if not is_shared(module)}
        self._changed_data = sorted(name for name in changed_files if not module_of(name))
        self.dependencies: dict[str, set[str]] = {
            module: set() for module in sorted(modules.texts) if not is_shared(module)
        }
        self.reasons = dict.fromkeys(self._changed & self.dependencies.keys(), "changed")
        for module in self.dependencies:
            self._add_dependencies(module)
            self._check_data(module)

    def imported_with(self, module: str) -> set[str]:
        """Return the modules that a module imports, and its parent package."""
        return {*self.dependencies.get(module, ()), module.rpartition(".")[0]}

    def mark_importers(self) -> None:
        """Add a reason for each module that depends on one with a reason."""
        marked = set(self.reasons)
        while marked:
            importers = {
                module: f"imports {min(dependencies & marked)}"
                for module, dependencies in self.dependencies.items()
                if module not in self.reasons and not marked.isdisjoint(dependencies)
            }
            self.reasons |= importers
            marked = set(importers)

    def _add_dependencies(self, importer: str) -> None:
        modules = self.modules
        used = {name for start in set(self._names_in(importer)) for name in modules.follow(start)}
        for module, path in sorted(used):
            for changed in self._changed.intersection((module, ".".join((module, *path[:1])))):
                self.reasons.setdefault(importer, f"imports {changed}")
            # If a package only re-exports a name, its other imports do not matter.
            is_passed_on = (
                module in modules.packages
                and path
                and modules.meanings(module, path[0])
                and path[0] not in modules.scope(module).variables
            )
            if module in self.dependencies and not is_passed_on:
                self.dependencies[importer].add(module)

    def _names_in(self, module: str) -> Iterator[Name]:
        """Yield everything that a module imports, even in functions or by a computed name."""
        scope = self.modules.scope(module)
        yield from scope.imports
        owners = {node.value for node in scope.nodes if isinstance(node, ast.Attribute)}
        for node in scope.nodes:
            if isinstance(node, ast.Attribute) and node not in owners:
                # `import shop` also gives access to the submodules that other code has imported.
                path = path_of(node)
                if path and path[0] in scope.aliases:
                    yield Name(module, path)
            elif isinstance(node, ast.Call) and _IMPORT_FUNCTIONS & set(path_of(node.func)[-1:]):
                yield from self._imported_by_call(node)

    def _imported_by_call(self, call: ast.Call) -> Iterable[Name]:
        prefix = ""
        match call.args:
            case [ast.Constant(str(name))] if not call.keywords:
                package, *path = re.split("[.:]", name)
                return [Name(package, tuple(path))]
            case [ast.JoinedStr([ast.Constant(str(start)), *_])] if not call.keywords:
                prefix = start
        candidates = self.modules.texts.keys() | self._changed
        return [Name(module) for module in candidates if module.startswith(prefix)]

    def _check_data(self, module: str) -> None:
        text = self.modules.texts[module]
        reads_data = FINDS_DATA.search(text)
        reads_metadata = _READS_METADATA.search(text)
        for name in self._changed_data:
            if reads_metadata if is_metadata(name) else reads_data:
                self.reasons.setdefault(module, f"may read {name}")
                return


def _reachable(starts: Iterable[str], successors: Callable[[str], set[str]]) -> set[str]:
    found = set(starts)
    pending = list(found)
    while pending:
        new = successors(pending.pop()) - found
        found |= new
        pending += new
    return found


class LiveWatch:
    """Watches the live modules of a group's `stored` version. Not thread-safe."""

    def __init__(self, group: str, stored: SourceFiles, choice: ModuleChoice) -> None:
        self._group = group
        self._reimported = frozenset(choice.reimported)
        self._ignored = {module: set(names) for module, names in choice.imported_names.items()}
        self._unimported = {
            module: content
            for name, content in stored.contents.items()
            if (module := module_of(name)) and module in choice.live and module not in sys.modules
        }

    def check(self) -> None:
        """Log each problem that has not been reported yet."""
        self._check_variables()
        self._check_late_imports()

    def _check_variables(self) -> None:
        for holder, ignored in self._ignored.items():
            for variable, module, name in code_held_by(holder, self._reimported, ignored):
                ignored.add(variable)
                ordinary = with_ordinary_names(module)
                age = "current" if module == ordinary else "stored"
                log.warning(
                    _HELD_WARNING, holder, variable, age, ordinary, name, self._group, holder
                )

    def _check_late_imports(self) -> None:
        for name in list(self._unimported):
            if (module := sys.modules.get(name)) is None:
                continue
            content = self._unimported.pop(name)
            path = Path(getattr(module, "__file__", None) or "")
            with suppress(OSError):
                if path.read_bytes() != content and not was_edited_since_import(module, path):
                    log.warning(_EDIT_WARNING, name, self._group)
