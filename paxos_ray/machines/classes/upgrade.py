"""The request that gives an object another class, and the comparison with its present class.
`state_migration` hands the state over."""

from __future__ import annotations

import sys
from contextlib import nullcontext, suppress
from io import BytesIO
from typing import Any, Literal, NamedTuple

from paxos_ray.machines.classes.deployed_class import (
    PYTHON,
    DeployedClass,
    companions_of,
    pack_for_deployment,
)
from paxos_ray.machines.errors import AlreadyDeployed, InvalidArguments, InvalidClass, format_error
from paxos_ray.machines.pickling.by_value import (
    Catalogue,
    Classes,
    Key,
    key_of,
    load_class,
    pack_class,
    pack_function,
    was_sent,
)
from paxos_ray.machines.pickling.fingerprint import fingerprint as fingerprint_of
from paxos_ray.machines.pickling.layouts import layouts_in
from paxos_ray.machines.pickling.structural_digest import differences, examine_class
from paxos_ray.machines.pickling.user_modules import including_package_of

Comparison = Literal["same", "moved", "different"]
"""How a class relates to the deployed one. `moved` is the same code in other modules."""


class Successor(NamedTuple):
    """The request to upgrade an object: the new class, as from `pack_for_deployment`; a
    pickled function that adapts the state, or nothing; and further classes of the program."""

    fingerprint: str
    packed: bytes
    migrate: bytes = b""
    others: Classes = ()

    @classmethod
    def checked(cls, arguments: tuple[Any, ...]) -> Successor:
        """The successor in the arguments of a call. Raises `InvalidArguments`."""
        match arguments:
            case str(), bytes(), bytes(), tuple(others):
                if all(_is_packed_class(other) for other in others):
                    return cls(*arguments)
        raise InvalidArguments("the registry's upgrade takes other arguments")


def _is_packed_class(sent: Any) -> bool:
    return type(sent) is tuple and [type(part) for part in sent] == [str, str, bytes]


def successor_of(cls: type, migrate: object = None) -> Successor:
    """The request to upgrade an object to the class `cls`. It has the code of its package, even if
    that is installed, as the nodes may not have the same version of it. Raises `InvalidClass` and
    `InvalidArguments`."""
    try:
        with including_package_of(cls):
            return _successor_of(cls, migrate)
    except InvalidClass:  # some installed code can only be used by its name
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
    """The other names that classes have in their modules. After `Item = Article`, instances of a
    former class `Item` are those of `Article`, as with pickle."""
    packed = {(module, name): other for module, name, other in companions}
    values = list(vars(sys.modules.get(cls.__module__, object)).copy().values())
    classes = [other for other in values if isinstance(other, type) and key_of(other) in packed]
    aliases = []
    for other in dict.fromkeys(examine_class(cls)[1][1:] + classes):
        for name, value in vars(sys.modules.get(other.__module__, object)).copy().items():
            if value is other and name != other.__name__:
                aliases.append((other.__module__, name, pack_class(other, BytesIO())))
    return tuple(aliases)


def other_code(name: str, present: DeployedClass, packed: bytes) -> AlreadyDeployed:
    """The error for deploying a class under the name of an object with another one."""
    difference = "it is not the class that was deployed"
    with suppress(Exception):  # whatever is wrong with the new class, all releases reply alike
        difference = differences(present.cls, load_class(packed))
    return AlreadyDeployed(
        f"{name!r} has other code: {difference}. To put the new code under its state, call "
        f"island.upgrade({name!r}, …)"
    )


def compare(
    present: DeployedClass, catalogue: Catalogue, fingerprint: str, packed: bytes
) -> Comparison:
    """Compare a class with the `present` one of an object that has this `catalogue`.

    The stored fingerprint alone cannot show a difference: release 0.3 gave some classes another one
    in each process. So both classes are loaded here, and compared anew. This is for queries only,
    as the result may depend on the versions of installed libraries."""
    if present.python != PYTHON:
        return "different"
    if present.fingerprint != fingerprint:
        try:
            if _loaded_fingerprint(present.packed) != _loaded_fingerprint(packed):
                return "different"
        except Exception:  # noqa: BLE001 - an upgrade says why the class cannot be loaded
            return "different"
    known = catalogue.former.keys()
    return "same" if known >= moved_classes(present, packed) else "moved"


def _loaded_fingerprint(packed: bytes) -> str:
    cls = load_class(packed)
    with including_package_of(cls) if was_sent(cls) else nullcontext():
        return fingerprint_of(cls)


def moved_classes(present: DeployedClass, packed: bytes) -> set[Key]:
    """The classes in a pickle that the deployed class knows in other modules."""
    try:
        old, new = layouts_in(present.packed).keys(), layouts_in(packed).keys()
    except Exception:  # noqa: BLE001 - a malformed pickle has no classes that could have moved
        return set()
    gone = {name for _, name in old - new}
    return {key for key in new - old if key[1] in gone}
