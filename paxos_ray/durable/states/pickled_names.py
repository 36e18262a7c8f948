"""Lets the standard pickle find deployed classes and functions, in the process of a detached step.

Pickle writes them by name, and refuses any that is not the member of its module. The deployed ones
are copies, so `multiprocessing` and `torch.save` would refuse them all. Here a module gives pickle
the deployed member, while other code gets the one from the file, as in a host.
"""

from __future__ import annotations

import copyreg
import dis
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from itertools import islice
from traceback import walk_stack
from types import FrameType, ModuleType
from typing import Any, Final

from paxos_ray.machines.pickling.class_loader import Key
from paxos_ray.machines.pickling.converted import converts
from paxos_ray.machines.pickling.user_modules import is_user_module

_PROTOCOL: Final = 4  # a reducer is not told that of its pickler
_CLOUDPICKLE_LOOKUP: Final = "_lookup_module_and_qualname"
_CLOUDPICKLE_DEPTH: Final = 3  # of the frames from that function to the module


def lend_names(members: Mapping[Key, Any], imports: Collection[str]) -> None:
    """From now on, pickle finds these classes and functions in all of this process. `imports` are
    the modules that functions import in their bodies."""
    by_module = defaultdict[str, dict[str, Any]](dict)
    for (module, name), member in members.items():
        # A spawned child could not import those of `__main__`, so a pool would wait for ever.
        if name.isidentifier() and module not in (None, "__main__") and is_user_module(module):
            by_module[module][name] = member
    modules = {
        name: _Names(deployed, is_file_in_use=name in imports or name in sys.modules)
        for name, deployed in by_module.items()
    }
    sys.meta_path.insert(0, _Finder(modules))
    for name in modules.keys() & sys.modules.keys():
        modules[name].adapt(sys.modules[name])


class _Names:
    """What pickle finds in a module that has these `deployed` members.

    If the code of its file is in use as well, there are two members of a name. Those of the file
    then keep their names, but a class takes its name whenever one of its instances is pickled."""

    def __init__(self, deployed: Mapping[str, Any], is_file_in_use: bool) -> None:
        self._deployed = deployed
        self._owners = {} if is_file_in_use else dict(deployed)
        if is_file_in_use:
            self._watch(deployed.values())

    def adapt(self, module: ModuleType) -> None:
        """Let the module, which has been imported, give these members to pickle."""
        owners = self._owners

        class Module(ModuleType):
            def __getattribute__(self, name: str) -> Any:
                if name in owners and _is_pickle(sys._getframe().f_back):  # noqa: SLF001
                    return owners[name]
                return super().__getattribute__(name)

            def __reduce__(self) -> Any:  # cloudpickle knows only the exact class of modules
                return import_module, (self.__name__,)

        if type(module) is ModuleType:
            self._watch([*self._deployed.values(), *map(vars(module).get, self._deployed)])
            module.__class__ = Module

    def _watch(self, members: Iterable[Any]) -> None:
        """A reducer must not replace that of a metaclass, or `reduce_converted`."""
        classes: list[Any] = [each for each in members if isinstance(each, type)]
        for cls in classes:
            if not converts(cls) and not issubclass(cls, type):
                copyreg.dispatch_table.setdefault(cls, self._reduce)

    def _reduce(self, instance: Any) -> Any:
        self._owners[type(instance).__qualname__] = type(instance)
        return instance.__reduce_ex__(_PROTOCOL)


def _is_pickle(caller: FrameType | None) -> bool:
    """Whether this frame asks for a member as pickle does: by a call, and not by `import` or a dot.
    Cloudpickle must not find deployed code, or it would send a Ray task only the name."""
    if caller is None:
        return True
    instruction = dis.opname[caller.f_code.co_code[caller.f_lasti]]
    callers = (frame.f_code.co_name for frame, _ in islice(walk_stack(caller), _CLOUDPICKLE_DEPTH))
    is_call = "CALL" in instruction and "INTRINSIC" not in instruction  # that is `import *`
    return is_call and _CLOUDPICKLE_LOOKUP not in callers


class _Finder:
    """For `sys.meta_path`: adapts these `modules` when they are imported."""

    def __init__(self, modules: Mapping[str, _Names]) -> None:
        self._modules = modules

    def find_spec(self, name: str, path: Any, target: Any = None) -> ModuleSpec | None:
        if name not in self._modules:
            return None
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        spec = next(filter(None, (each.find_spec(name, path, target) for each in later)), None)
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(spec.loader, self._modules[name])
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, usual: SourceFileLoader, names: _Names) -> None:
        super().__init__(usual.name, usual.path)
        self._names = names

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        self._names.adapt(module)
