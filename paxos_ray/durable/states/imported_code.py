"""The code of a source deployment."""

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from types import FunctionType
from typing import Any, override

from paxos_ray.client.client import Client
from paxos_ray.durable.code.deployment import ACTOR_CLASS
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.data.deployment_fields import Deployed, SourceRecord, is_guarded
from paxos_ray.durable.source.loading import import_class
from paxos_ray.durable.states.loaded_code import (
    LoadedCode,
    check_not_moved,
    describe_moved,
    imported_class,
)
from paxos_ray.durable.states.state_pickling import has_finalizer
from paxos_ray.machines.user_code.applications import Key, key_of
from paxos_ray.machines.user_code.by_name import named_member
from paxos_ray.machines.user_code.by_value import Catalogue, unpack
from paxos_ray.machines.user_code.checks.class_survey import Survey
from paxos_ray.machines.user_code.checks.shared_values import ClassGuard, GlobalValueWatch
from paxos_ray.machines.user_code.layouts import Layout, layout_of
from paxos_ray.machines.user_code.loader import load_class
from paxos_ray.machines.user_code.outlines import error_stand_in, is_outline
from paxos_ray.machines.user_code.text_loading import load_migration
from paxos_ray.machines.user_code.user_modules import MAIN_MODULES, is_user_module


class ImportedCode(LoadedCode):
    """The application in a deployment's `record`, imported for `group`. Raises `ImportFailed`."""

    def __init__(
        self, client: Client, group: str, deployment: Deployed, record: SourceRecord
    ) -> None:
        self._application, self.cls = import_class(client, group, record)
        # On an embedded island, classes can move out of the modules that have contained the group's
        # class, and out of any other module that the program imports.
        is_live = isinstance(client.link.hosts, ProgramHosts) and not self._application.prefix
        self._known_modules = deployment["modules"] if is_live else ()
        self._former_packages = deployment.get("former_packages", ())
        self._module = record.module
        self._classes: dict[Key, type] = {ACTOR_CLASS: self.cls}
        self._arrived: dict[Key, type] = {}  # non-application classes that came with their code
        self.catalogue = Catalogue({}, self._application)
        self.catalogue.find_successor = self._current_class
        self.renamed = {}
        self.alarms = []
        self.constants = {}
        self.shared = ClassGuard.of_bases(self.cls, is_guarded(deployment))
        self.globals = GlobalValueWatch(Survey(self.cls, [], [], []))
        self.has_finalizers = has_finalizer(self.cls)

    @override
    def layouts(self) -> Mapping[Key, Layout]:
        packages = tuple(f"{self._application.prefix}{p}." for p in self._application.packages)
        modules = (m for name, m in sys.modules.copy().items() if f"{name}.".startswith(packages))
        values = (each for module in modules for each in vars(module).copy().values())
        classes = (each for each in values if issubclass(type(each), type))
        own = (cls for cls in classes if self._application.owns(cls.__module__))
        return {key_of(cls): layout_of(cls) for cls in own if layout_of(cls).form != "class"}

    @override
    def find_class(self, key: Key) -> type | None:
        if key not in self._classes and isinstance(cls := self._application.find(*key), type):
            self._classes[key] = cls
        return self._classes.get(key)

    @override
    def known_class(self, key: Key) -> type | None:
        return self.find_class(key) or self._arrived.get(key)

    @override
    def find_function(self, key: Key) -> FunctionType | None:
        module, name = key
        function = self._application.find(self._module if module in MAIN_MODULES else module, name)
        is_same = type(function) is FunctionType and function.__code__.co_qualname == name
        return function if is_same else None

    @override
    def has_namesake(self, cls: type) -> bool:
        is_local = "<locals>" in cls.__qualname__ and self._application.owns(cls.__module__)
        return is_local and self.known_class(key_of(cls)) is not cls

    @override
    def load_function(self, packed: bytes) -> Any:
        builtins = vars(self._application.module(self._module))["__builtins__"]
        return load_migration(packed, partial(unpack, catalogue=self.catalogue), builtins)

    def _current_class(self, key: Key, packed: bytes) -> type:
        """Resolve a class in state or arguments to the current class. Raises `LookupError`."""
        module, name = key
        cls = self._classes.get(key) or self.known_class(key)
        if cls is None and (module in MAIN_MODULES or not packed):
            cls = self.find_class((self._module, name))  # the group started out as a script
        has_moved = module in self._known_modules and not self._application.owns(module)
        if cls is None and self._known_modules and is_outline(packed):
            cls = imported_class(module, name)
            cls = cls or (self.find_class((self._module, name)) if has_moved else None)
        if cls is None and is_outline(packed):
            cls = error_stand_in(packed, self.find_class)
        if cls is not None:
            return cls
        if not packed or (is_outline(packed) and (has_moved or self._application.owns(module))):
            raise LookupError(describe_moved(module if packed else self._module, name))
        if not is_outline(packed):
            return self._arrived.setdefault(key, load_class(packed, self.known_class))
        cls = self._installed_class(key) or load_class(packed, self.known_class)
        return check_not_moved(cls, self._former_packages)

    def _installed_class(self, key: Key) -> type | None:
        """Find a class that has moved from the application to an installed library."""
        module, name = key
        if module.partition(".")[0] in self._former_packages and not is_user_module(module):
            with suppress(ImportError, LookupError):
                found = named_member(module, name)
                return found if isinstance(found, type) else None
        return None
