"""Propagates a test's patches to its hosts, which run copies of pickled code."""

import gc
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from inspect import getattr_static
from operator import is_
from types import BuiltinMethodType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from paxos_ray.machines.classes.decorators import is_workflow
from paxos_ray.machines.user_code.digests.structural_digest import ABSENT
from paxos_ray.machines.user_code.reducer import on_loaded
from paxos_ray.machines.user_code.user_modules import is_user_module
from paxos_ray.machines.values.scalar_types import ATOMS
from paxos_ray.testing.local.mock_proxies import Bridge, is_mock

if TYPE_CHECKING:
    from paxos_ray.durable.runtime.runner import Runner

_DATA: Final[tuple[Any, ...]] = (*ATOMS, tuple, list, dict, set, frozenset, Enum)


class _Original(NamedTuple):
    """A pickled object whose variables a test can patch.

    Attributes:
        owner: The object. A function represents its module.
        live: Its current variables.
        deployed: Its variables at deployment.
        patched: The names that were already patched at deployment.
    """

    owner: Any
    live: dict[str, Any] | MappingProxyType[str, Any]
    deployed: dict[str, Any]
    patched: frozenset[str]


@dataclass
class _Copy:
    """A host's copy of an `_Original`.

    Attributes:
        target: The copy: a class or a dict of variables.
        seen: The original's variables as of the last sync.
        replaced: The copy's own values that patches have replaced.
    """

    original: _Original
    target: Any
    seen: dict[str, Any]
    replaced: dict[str, Any]


class Patches:
    """One island's patches. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        # By pickle, then by object number within the pickle.
        self._originals: dict[bytes, dict[int, _Original]] = {}
        self._proxies: list[object] = []  # states and journals can use them after a host stops
        self._hosted: WeakKeyDictionary[Runner, _HostedCode] = WeakKeyDictionary()

    def note_packed(self, packed: bytes, objects: Mapping[int, Any]) -> None:
        """Record a pickle's original objects. Used as a deployment's `Observer`."""
        originals = {}
        by_variables: dict[int, _Original] = {}
        for number, owner in objects.items():
            if (live := _variables_of(owner)) is not None:
                if id(live) not in by_variables:
                    deployed = dict(live)
                    patched = frozenset(_early_patches(owner, deployed))
                    by_variables[id(live)] = _Original(owner, live, deployed, patched)
                originals[number] = by_variables[id(live)]
        self._originals[packed] = originals

    def load(self, make: Callable[[], Runner]) -> Runner:
        """Create a runner whose code tracks the test's patches."""
        hosted = _HostedCode(self._originals, self._lock, Bridge(self._proxies.append))
        with on_loaded.set(hosted.note_loaded):
            runner = make()
        with self._lock:
            hosted.begin(runner)
            self._hosted[runner] = hosted
        return runner

    def apply(self) -> None:
        """Apply the currently active patches to all hosts."""
        with self._lock:
            for hosted in list(self._hosted.values()):
                hosted.apply()


class _HostedCode:
    """One runner's copies of the original objects."""

    def __init__(
        self, originals: dict[bytes, dict[int, _Original]], lock: threading.RLock, bridge: Bridge
    ) -> None:
        self._originals = originals
        self._lock = lock
        self._copies: dict[object, _Copy] = {}
        self._bridge = bridge
        self._methods: dict[str, Any] = {}
        self._imported: dict[str, Any] = {}  # the members behind the methods, for code from source
        self._is_earlier = False

    def note_loaded(self, packed: bytes, objects: Mapping[int, Any]) -> None:
        """Record the copies loaded from a pickle. Used as the runner's `Observer`."""
        copies = {}
        for number, original in self._originals.get(packed, {}).items():
            loaded = objects.get(number, original.owner)
            variables = _variables_of(loaded)
            if loaded is original.owner or variables is None or variables is original.live:
                continue
            target = loaded if isinstance(loaded, type) else variables
            seen = {n: v for n, v in original.deployed.items() if n not in original.patched}
            copies[id(target)] = _Copy(original, target, seen, {})
            if isinstance(loaded, type):
                self._bridge.add_class(original.owner, loaded)
        with self._lock:
            for key, copy in copies.items():
                self._copies.setdefault(key, copy)
            if self._bridge.actor_class is not None:  # a migration, which is loaded for one call
                self.apply()
                for key in [key for key, each in copies.items() if type(each.target) is dict]:
                    del self._copies[key]

    def begin(self, runner: Runner) -> None:
        """Apply the first patches, now that the runner has examined its code."""
        self._bridge.actor_class = runner.code.cls
        self._methods = runner.code.functions
        if runner.application is not None:
            self._imported = dict.fromkeys(runner.deployment["methods"]) | self._methods
        self._is_earlier = runner.deployment.get("is_earlier", False)
        self.apply()

    def apply(self) -> None:
        """Sync the variables that changed since the last call."""
        for name, before in self._imported.items():
            if (member := getattr_static(self._bridge.actor_class, name, before)) is not before:
                self._imported[name] = member
                self._methods[name] = _as_function(member)
        for copy in self._copies.values():
            live = copy.original.live.copy()
            seen = copy.seen
            if len(live) == len(seen) and all(map(is_, live.values(), seen.values())):
                continue
            for name in live.keys() | seen.keys():
                if (value := live.get(name, ABSENT)) is not seen.get(name, ABSENT):
                    self._follow(copy, name, value)
            copy.seen = live

    def _follow(self, copy: _Copy, name: str, value: Any) -> None:
        original = copy.original
        if not self._is_late_patch(original, name, value):
            # A deployed patch stays in effect. Otherwise, undoing it would let the real function
            # run.
            value = original.deployed[name] if name in original.patched else ABSENT
        if value is not ABSENT:
            own = vars(copy.target) if isinstance(copy.target, type) else copy.target
            replaced = copy.replaced.setdefault(name, own.get(name, ABSENT))
            # A deployed mock has hidden the function, whose name is usually the variable's.
            is_deployed_mock = is_mock(original.deployed.get(name))
            stand_in = self._bridge.in_place_of(replaced, value, name if is_deployed_mock else "")
            self._assign(copy.target, name, stand_in)
        elif name in copy.replaced:
            self._assign(copy.target, name, copy.replaced.pop(name))

    def _is_late_patch(self, original: _Original, name: str, value: Any) -> bool:
        if value is ABSENT or value is original.deployed.get(name) or not _can_stand_in(value):
            return False
        if self._is_earlier:  # A patch deployed later counts as a release, which pinned runs skip.
            pickles = list(self._originals.values())
            if any(each.deployed.get(name) is value for p in pickles for each in p.values()):
                return False
        return is_mock(value) or _is_patched(original.owner, name)

    def _assign(self, target: Any, name: str, value: Any) -> None:
        if not isinstance(target, type):
            target[name] = value
            if value is ABSENT:
                del target[name]
            return
        type.__setattr__(target, name, value)
        if value is ABSENT:
            type.__delattr__(target, name)
        if name in self._methods:
            self._methods[name] = _as_function(getattr_static(self._bridge.actor_class, name))


def _as_function(member: Any) -> Any:
    """Wrap a class member as a function that takes the actor as its first argument."""
    if type(member) is FunctionType:
        return member

    def call(actor: Any, /, *args: Any, **kwargs: Any) -> Any:
        is_bound = hasattr(type(member), "__get__")
        return (member.__get__(actor, type(actor)) if is_bound else member)(*args, **kwargs)

    return call


def _variables_of(owner: Any) -> Any:
    """Return the variables that a test can patch in a pickled object, if any."""
    if is_mock(owner):
        return None
    if type(owner) is FunctionType:
        return owner.__globals__ if is_user_module(owner.__globals__.get("__name__")) else None
    if type(owner) is ModuleType:
        return vars(owner) if is_user_module(owner.__name__) else None
    if issubclass(type(owner), type):
        return vars(owner) if is_user_module(owner.__module__) else None
    if not str(type(owner).__module__).startswith(("builtins", "paxos_ray.", "unittest.mock")):
        with suppress(AttributeError):
            return object.__getattribute__(owner, "__dict__")
    return None


def _can_stand_in(value: Any) -> bool:
    """Return whether a value can be propagated as a patch.

    Constants and workflows are excluded, because tests change them to simulate a release.
    """
    if type(value) is FunctionType:
        return not is_workflow(value)
    return not issubclass(type(value), _DATA)


def _early_patches(owner: Any, variables: Mapping[str, Any]) -> Iterator[str]:
    """Yield the names of the variables that are patched when `owner` is deployed."""
    home = variables.get("__name__") or variables.get("__module__")
    for name, value in variables.items():
        if is_mock(value) or (_may_be_fake(value, home) and _is_patched(owner, name)):
            yield name


def _may_be_fake(value: Any, home: object) -> bool:
    """Return whether a value in the module `home` is worth checking for a patch."""
    if type(value) is BuiltinMethodType:  # as in `monkeypatch.setattr(shop, "send", sent.append)`
        return type(value.__self__) in (list, set)
    code = value if type(value) in (FunctionType, MethodType) else type(value)
    module = str(getattr(code, "__module__", ""))
    is_inner = "<" in getattr(code, "__qualname__", "")
    is_of_test = is_inner or "test" in module.rpartition(".")[2]
    return is_of_test and module != home and is_user_module(module) and _can_stand_in(value)


def _is_patched(owner: Any, name: str) -> bool:
    """Return whether `mock.patch` or pytest's `monkeypatch` has replaced a variable.

    Only their records distinguish a patch from a new definition. Neither lists its patches, so this
    searches the heap.
    """
    patch = getattr(sys.modules.get("unittest.mock"), "_patch", None)
    monkeypatch = getattr(sys.modules.get("pytest"), "MonkeyPatch", None)
    targets = []
    for each in gc.get_referrers(*filter(None, (patch, monkeypatch))):
        if type(each) is patch and getattr(each, "attribute", None) == name:
            targets.append(getattr(each, "target", None))
        elif type(each) is monkeypatch:
            targets += [target for target, n, _ in getattr(each, "_setattr", ()) if n == name]
    variables = _variables_of(owner)
    return any(each is owner or _variables_of(each) is variables for each in targets)
