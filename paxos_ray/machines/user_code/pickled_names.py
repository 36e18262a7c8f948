"""Makes deployed classes and functions picklable in a detached step's process.

The standard pickle writes them by name and rejects any object that is not identical to its module's
member. Deployed objects are copies, so `multiprocessing` and `torch.save` would reject all of them.
This module patches user modules so that pickle sees the deployed member, while other code sees the
one from the file, as it does on a host.
"""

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

from paxos_ray.machines.user_code.applications import Key
from paxos_ray.machines.user_code.reductions.common import converts
from paxos_ray.machines.user_code.user_modules import is_user_module

_PROTOCOL: Final = 4  # a reducer is not told its pickler's protocol
_CLOUDPICKLE_LOOKUP: Final = "_lookup_module_and_qualname"
_CLOUDPICKLE_DEPTH: Final = 3  # stack frames from that function to the module


def lend_names(members: Mapping[Key, Any], imports: Collection[str]) -> None:
    """Make these classes and functions visible to pickle throughout this process.

    `imports` lists the modules that functions import in their bodies.
    """
    by_module = defaultdict[str, dict[str, Any]](dict)
    for (module, name), member in members.items():
        # A spawned child could not import members of `__main__`, so a pool would hang forever.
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
    """Decides what pickle sees in a module that has `deployed` members.

    If the module's file is also in use, each name has two members. The file's member then keeps the
    name, except that a class takes over its name whenever one of its instances is pickled.
    """

    def __init__(self, deployed: Mapping[str, Any], is_file_in_use: bool) -> None:
        self._deployed = deployed
        self._owners = {} if is_file_in_use else dict(deployed)
        if is_file_in_use:
            self._watch(deployed.values())

    def adapt(self, module: ModuleType) -> None:
        """Patch an imported module so that pickle sees these members."""
        owners = self._owners

        class Module(ModuleType):
            def __getattribute__(self, name: str) -> Any:
                if name in owners and _is_pickle(sys._getframe().f_back):  # noqa: SLF001
                    return owners[name]
                return super().__getattribute__(name)

            def __reduce__(self) -> Any:  # cloudpickle does not handle module subclasses
                return import_module, (self.__name__,)

        if type(module) is ModuleType:
            self._watch([*self._deployed.values(), *map(vars(module).get, self._deployed)])
            module.__class__ = Module

    def _watch(self, members: Iterable[Any]) -> None:
        """Install reducers, without overriding a metaclass's reducer or `reduce_converted`."""
        classes: list[Any] = [each for each in members if isinstance(each, type)]
        for cls in classes:
            if not converts(cls) and not issubclass(cls, type):
                copyreg.dispatch_table.setdefault(cls, self._reduce)

    def _reduce(self, instance: Any) -> Any:
        self._owners[type(instance).__qualname__] = type(instance)
        return instance.__reduce_ex__(_PROTOCOL)


def _is_pickle(caller: FrameType | None) -> bool:
    """Return whether the frame looks up a member the way pickle does.

    Pickle uses a call rather than `import` or attribute syntax. Cloudpickle must not find deployed
    code, or it would send only the name to a Ray task.
    """
    if caller is None:
        return True
    instruction = dis.opname[caller.f_code.co_code[caller.f_lasti]]
    callers = (frame.f_code.co_name for frame, _ in islice(walk_stack(caller), _CLOUDPICKLE_DEPTH))
    is_call = "CALL" in instruction and "INTRINSIC" not in instruction  # excludes `import *`
    return is_call and _CLOUDPICKLE_LOOKUP not in callers


class _Finder:
    """A `sys.meta_path` finder that patches `modules` as they are imported."""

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
