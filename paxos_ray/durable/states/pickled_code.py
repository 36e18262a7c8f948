"""The code of a pickled deployment.

A pickle contains the values of variables, but not the files that assigned them. An edited constant,
which a pinned run must not see, looks the same as a setting that the program made at run time. The
run therefore keeps its stored values, and the user is told which ones differ.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any, override
from weakref import WeakKeyDictionary

from paxos_ray.client.client import Client
from paxos_ray.client.home import home
from paxos_ray.durable.code.code_reader import digest_of
from paxos_ray.durable.code.deployment import ACTOR_CLASS
from paxos_ray.durable.code.late_imports import changed_file_alarms
from paxos_ray.durable.code.program_code import undefined_globals
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.code.ray_ids import RayIds
from paxos_ray.durable.code.versions import can_run
from paxos_ray.durable.data.deployment_fields import (
    Deployed,
    has_related,
    imports_of,
    is_guarded,
    layouts_of,
)
from paxos_ray.durable.states.class_table import ClassTable
from paxos_ray.durable.states.loaded_code import LoadedCode, check_not_moved, describe_removed
from paxos_ray.durable.states.state_pickling import (
    has_finalizer,
    named_functions,
    reduce_named,
)
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import (
    InvalidClass,
    format_error,
)
from paxos_ray.machines.user_code.applications import Key, key_of, member_of
from paxos_ray.machines.user_code.by_value import Catalogue, class_of_caller
from paxos_ray.machines.user_code.bytecode import global_names, names_in
from paxos_ray.machines.user_code.checks.class_survey import Survey, survey_of
from paxos_ray.machines.user_code.checks.shared_values import ClassGuard, GlobalValueWatch
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.layouts import Layout
from paxos_ray.machines.user_code.loader import loads
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.user_code.outlines import error_stand_in, is_outline, is_stand_in
from paxos_ray.machines.user_code.pickled_names import lend_names
from paxos_ray.machines.user_code.text_loading import load_migration
from paxos_ray.machines.user_code.user_modules import MAIN_MODULES
from paxos_ray.system.logs import log

_warned: WeakKeyDictionary[ProgramHosts, set[object]] = WeakKeyDictionary()


class PickledCode(LoadedCode):
    """Code loaded from a deployment's pickles. Raises `InvalidClass` if loading fails."""

    def __init__(self, client: Client, deployment: Deployed, warn: Callable[[str], None]) -> None:
        self._deployment = deployment
        name = deployment["class"]
        if not can_run(deployment):
            raise InvalidClass(
                f"{name} was compiled by Python {deployment['python']}, this is Python {PYTHON}, "
                f"and {missing_functions(deployment['code'])[0]} has no source text: "
                "deploy it again with island.actors. The states are kept"
            )
        imports = imports_of(deployment)
        self.alarms = list(changed_file_alarms(imports, deployment.get("parts", {})))
        label = f" (version {deployment['version']})" if deployment.get("is_earlier") else ""
        self._table = ClassTable(imports, warn, label)
        # On a restored island, the same code has different handles, and later versions diverge.
        place = client.island, client.credentials.root, deployment["id"], deployment["version"]
        self._ids = RayIds(repr(place).encode() + deployment["code"], label)
        try:
            with home.set(client):
                self.cls = self._table.load(deployment["code"], self._ids)
                own = self._load_other_classes()
        except BaseException as error:  # noqa: BLE001 - unpickling can raise anything
            advice = "" if label else ". If a global variable is the cause, deploy with source=True"
            raise InvalidClass(f"{name} cannot be loaded: {format_error(error)}{advice}") from None
        self.renamed = {}
        self.catalogue = Catalogue(own)
        self.catalogue.find_successor = self._current_class
        self._by_last_name = {name: cls for (_, name), cls in own.items()}
        self._former_modules = {*MAIN_MODULES, *deployment["modules"]} - {
            module for module, _ in own
        }
        survey = survey_of(self.cls)
        if isinstance(client.link.hosts, ProgramHosts):
            _add_later_globals(survey.functions)
            if deployment.get("is_earlier"):
                warn_of_stored_variables(client.link.hosts, deployment, survey)
        self.shared = ClassGuard(survey, is_guarded(deployment))
        self.globals = GlobalValueWatch(survey)
        for value, label in survey.values:
            self._table.add_constant(value, label)
        self.constants = self._table.constants
        self._named_functions = named_functions(survey.functions)
        self.has_finalizers = any(map(has_finalizer, self._table.classes.values()))

    @override
    def layouts(self) -> Mapping[Key, Layout]:
        return layouts_of(self._deployment)[-1].unpack()

    @override
    def find_class(self, key: Key) -> type | None:
        return self._table.find(key)

    @override
    def known_class(self, key: Key) -> type | None:
        return self._table.classes.get(key)

    @override
    def find_function(self, key: Key) -> FunctionType | None:
        return self._named_functions.get(key)

    @override
    def has_namesake(self, cls: type) -> bool:
        is_other = self._table.classes.get(key_of(cls), cls) is not cls
        return is_other and not self._ids.is_of_other_code(cls)

    @override
    def reduce_for_step(self, value: Any) -> tuple[Any, ...] | None:
        return reduce_named(value, self._named_functions)

    @override
    def load_function(self, packed: bytes) -> Any:
        return load_migration(packed, self._table.load, self._table.builtins)

    @override
    def lend_names(self) -> None:
        lend_names(self._table.functions | self._table.classes, self._table.imports)

    def _load_other_classes(self) -> dict[Key, type]:
        """Load the deployment's classes and return the ones that states refer to by name."""
        deployment = self._deployment
        table = self._table
        _, covered = examine_class(self.cls)
        own = _named(covered, deployment["names"])
        table.classes.update(own)
        for module, name, packed in deployment["companions"]:
            with suppress(Exception):  # most have nothing to do with the actors
                key = module, name
                own.setdefault(key, table.load(packed, self._ids))
                table.classes[key] = own[key]
        if has_related(deployment):
            for _module, _name, packed in deployment["related"]:
                with suppress(Exception):  # on failure, the class arrives with its instances
                    table.load(packed, self._ids)
        return own

    def _current_class(self, key: Key, packed: bytes) -> type:
        """Resolve a class in state or arguments to the current class.

        A module's name can differ between programs, for example when it runs as `__main__`.
        """
        module, name = key
        self._table.compare(key, packed)
        cls = self.cls if key == ACTOR_CLASS else self.catalogue.get(key)
        if cls is not None:
            return cls
        cls = self._by_last_name.get(name)
        # Another module may have a different class with the same name.
        if cls and (not packed or module in self._former_modules or cls.__module__ in MAIN_MODULES):
            return cls
        cls = self._table.find(key)
        if cls is None and is_outline(packed):
            return error_stand_in(packed, self.find_class) or self._class_for_outline(key, packed)
        if cls is None and not packed:
            raise LookupError(describe_removed(self._deployment["class"], name))
        return cls or self._table.add(key, packed)

    def _class_for_outline(self, key: Key, packed: bytes) -> type:
        """Resolve the class of a value that was pickled by a source deployment.

        If that deployment was an earlier version of this group, a stand-in without methods would be
        wrong.
        """
        cls = class_of_caller(key, packed, loads)
        packages = {module.partition(".")[0] for module in self._deployment["modules"]}
        if is_stand_in(cls) and cls.__module__.partition(".")[0] in packages:
            raise LookupError(
                f"the pickled code does not include the class {'.'.join(key)}: import it at the "
                f"top of the module of {self._deployment['class']}, or deploy with source=True"
            )
        return check_not_moved(cls, self._deployment.get("former_packages", ()))


def _add_later_globals(functions: list[FunctionType]) -> None:
    """Give copied functions the globals that the program defined after deploying their class.

    The live functions had access to these globals.
    """
    for function, name in list(undefined_globals(functions)):
        own = getattr(sys.modules.get(function.__globals__.get("__name__", "")), "__dict__", {})
        if name in own:
            function.__globals__[name] = own[name]


def _named(classes: list[type], names: list[Key]) -> dict[Key, type]:
    """Key loaded classes by the full `names` that they had in the program.

    The program found the classes in the same order. Without full names, nested classes could be
    confused with each other.
    """
    left = list(names)
    named = dict[Key, type]()
    for cls in classes:
        for module, name in left:
            last_part = name.rpartition(".")[2]
            if module == cls.__module__ and last_part == cls.__name__:
                left.remove((module, name))
                cls.__qualname__ = name
                break
        named.setdefault(key_of(cls), cls)
    return named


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
        attributes = names_in(function.__code__)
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
