"""Upgrade requests, and comparison of a new class with the deployed one.

`state_migration` transfers the state.
"""

import sys
from collections.abc import Callable, Set
from contextlib import nullcontext, suppress
from io import BytesIO
from typing import Any, Literal, NamedTuple

from paxos_ray.machines.classes.decorators import methods_of
from paxos_ray.machines.classes.deployed_class import (
    PYTHON,
    DeployedClass,
    companions_of,
    pack_for_deployment,
)
from paxos_ray.machines.errors import AlreadyDeployed, InvalidArguments, InvalidClass, format_error
from paxos_ray.machines.user_code.applications import Key, key_of
from paxos_ray.machines.user_code.by_value import Catalogue, Classes, pack_class, pack_function
from paxos_ray.machines.user_code.digests.fingerprint import base_of, wrapped_digest
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint as fingerprint_of
from paxos_ray.machines.user_code.digests.structural_digest import differences, examine_class
from paxos_ray.machines.user_code.layouts import layouts_in
from paxos_ray.machines.user_code.loader import load_class, was_sent
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.user_code.text_fingerprint import text_fingerprint
from paxos_ray.machines.user_code.user_modules import including_package_of

Comparison = Literal["same", "moved", "different", "former", "unknown"]
"""How a class relates to the deployed one.

`moved` is the same code, which the object must still load, for example from other modules. `former`
is different code that the object had before. `unknown` occurs only after a change of Python.
Release 0.18 treats the last two as `different`.
"""


class Successor(NamedTuple):
    """A request to upgrade an object.

    It contains the new class as returned by `pack_for_deployment`, an optional pickled function
    that migrates the state, and other classes from the program.
    """

    fingerprint: str
    packed: bytes
    migrate: bytes = b""
    others: Classes = ()

    @classmethod
    def checked(cls, arguments: tuple[Any, ...]) -> Successor:
        """Parse a successor from a call's arguments, or raise `InvalidArguments`."""
        match arguments:
            case str(), bytes(), bytes(), tuple(others):
                if all(_is_packed_class(other) for other in others):
                    return cls(*arguments)
        raise InvalidArguments("the registry's upgrade takes other arguments")


def _is_packed_class(sent: Any) -> bool:
    return type(sent) is tuple and [type(part) for part in sent] == [str, str, bytes]


def successor_of(cls: type, migrate: object = None) -> Successor:
    """Build the request to upgrade an object to `cls`.

    The request includes the code of the class's package even if it is installed, because the nodes
    may have different versions. Raises `InvalidClass` or `InvalidArguments`.
    """
    try:
        with including_package_of(cls):
            return _successor_of(cls, migrate)
    except InvalidClass:  # some installed code can only be referenced by name
        return _successor_of(cls, migrate)


def _successor_of(cls: type, migrate: object) -> Successor:
    fingerprint, packed = pack_for_deployment(cls)
    packed_migrate = b""
    if migrate is not None:
        if not callable(migrate):
            raise InvalidArguments(f"migrate must be a function, not {migrate!r}")
        try:
            packed_migrate = pack_function(migrate)
        except Exception as error:
            raise InvalidArguments(f"migrate cannot be pickled: {format_error(error)}") from error
    companions = companions_of(cls)
    return Successor(fingerprint, packed, packed_migrate, companions + _aliases(cls, companions))


def _aliases(cls: type, companions: Classes) -> Classes:
    """Return the aliases that classes have in their modules.

    As with pickle, `Item = Article` turns instances of a former `Item` class into instances of
    `Article`.
    """
    packed = {(module, name): other for module, name, other in companions}
    values = list(vars(sys.modules.get(cls.__module__, object)).copy().values())
    classes = [other for other in values if isinstance(other, type) and key_of(other) in packed]
    aliases = []
    for other in dict.fromkeys(examine_class(cls)[1][1:] + classes):
        for name, value in vars(sys.modules.get(other.__module__, object)).copy().items():
            if value is other and name != other.__name__:
                aliases.append((other.__module__, name, pack_class(other, BytesIO())))
    return tuple(aliases)


def difference_from(present: DeployedClass, packed: bytes) -> str:
    """Describe how a pickled class differs from the deployed one."""
    with suppress(Exception):  # all releases must reply alike, however broken the class is
        return differences(present.cls, load_class(packed))
    return "it is not the class that was deployed"


def other_code(name: str, difference: str) -> AlreadyDeployed:
    """Build the error for deploying a different class under an existing object's name."""
    return AlreadyDeployed(
        f"{name!r} has other code: {difference}. To put the new code under its state, call "
        f"island.upgrade({name!r}, …)"
    )


def compare(
    present: DeployedClass, catalogue: Catalogue, fingerprint: str, packed: bytes
) -> Comparison:
    """Compare a class with an object's current class, `present`, given its `catalogue`.

    A different stored fingerprint does not prove that the classes differ: it may come from another
    Python, or from release 0.3, which gave some classes a different fingerprint in each process.
    Both classes are therefore loaded and compared again. Use this only in queries, because the
    result may depend on installed library versions.
    """
    is_loaded = present.python == PYTHON
    if present.fingerprint != fingerprint:
        try:
            if present.fingerprint == base_of(fingerprint):  # only wrapped functions can differ
                comparison = _compare_wrapped(present.packed, packed)
            else:
                comparison = _compare_code(present, packed)
        except Exception:  # noqa: BLE001 - an upgrade says why the class cannot be loaded
            comparison = "different" if is_loaded else "unknown"
        if comparison != "same":
            return comparison
    known = catalogue.former.keys()
    return "same" if is_loaded and known >= moved_classes(present, packed) else "moved"


def _compare_wrapped(one: bytes, other: bytes) -> Comparison:
    with suppress(Exception):  # a class that cannot be loaded is known only by its fingerprint
        if _loaded_digest(one, wrapped_digest) != _loaded_digest(other, wrapped_digest):
            return "different"
    return "same"


def _compare_code(present: DeployedClass, packed: bytes) -> Comparison:
    is_loaded = present.python == PYTHON
    if is_loaded or not missing_functions(present.packed):
        if has_same_code(present.packed, packed):
            return "same"
        old, new = text_fingerprint(present.packed), text_fingerprint(packed)
        if is_loaded and not old.is_recompiled and not new.is_recompiled:
            return "different"
        if old.full and new.full:
            if old.full == new.full:
                return "same"
            return "unknown" if old.certain == new.certain else "different"
    cls = load_class(packed)
    is_alike = cls.__qualname__ == present.name and _own_methods(cls) <= present.methods.items()
    return "unknown" if is_alike else "different"


def _own_methods(cls: type) -> Set[tuple[str, bool]]:
    """Return `methods_of` a class, except the standard library's, which vary between versions."""
    return {
        (name, is_query)
        for name, is_query in methods_of(cls).items()
        if str(getattr(cls, name).__module__).partition(".")[0] not in sys.stdlib_module_names
    }


def text_digest(packed: bytes) -> str:
    """Return a digest of a pickled class that is the same on every Python, or "" if it has none."""
    try:
        return text_fingerprint(packed).full
    except Exception:  # noqa: BLE001 - loading runs the user's code
        return ""


def has_same_code(one: bytes, other: bytes) -> bool:
    """Return whether two pickles from this Python version contain the same class."""
    return _loaded_digest(one, fingerprint_of) == _loaded_digest(other, fingerprint_of)


def _loaded_digest(packed: bytes, digest: Callable[[type], str]) -> str:
    cls = load_class(packed)
    with including_package_of(cls) if was_sent(cls) else nullcontext():
        return digest(cls)


def moved_classes(present: DeployedClass, packed: bytes) -> set[Key]:
    """Return the classes in a pickle that the deployed class knows under other modules."""
    try:
        old, new = layouts_in(present.packed).keys(), layouts_in(packed).keys()
    except Exception:  # noqa: BLE001 - a malformed pickle has no classes that could have moved
        return set()
    gone = {name for _, name in old - new}
    return {key for key in new - old if key[1] in gone}
