"""The class of a deployed object, as a citizen knows it."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import cached_property
from io import BytesIO
from typing import Any

from paxos_ray.machines.classes.call_digest import signatures_of
from paxos_ray.machines.classes.constant_finder import unpicklable
from paxos_ray.machines.classes.constant_guard import Constants
from paxos_ray.machines.classes.decorators import (
    ARGUMENT_BYTES,
    TOLD,
    check_class,
    hooks_of,
    methods_of,
    options_of,
    parameters_of,
    unknown_method,
)
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.errors import (
    InvalidArguments,
    InvalidClass,
    TooLarge,
    UnknownMethod,
    WrongKind,
    format_error,
)
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.pickling.by_value import (
    SHARED_CLASSES,
    Catalogue,
    Key,
    Limited,
    key_of,
    load_class,
    pack,
    pack_class,
    was_sent,
)
from paxos_ray.machines.pickling.changed_classes import unpack_arguments
from paxos_ray.machines.pickling.fingerprint import fingerprint
from paxos_ray.machines.pickling.structural_digest import examine_class
from paxos_ray.machines.pickling.user_modules import including_package_of, is_user_module

log = logging.getLogger("paxos_ray")

PYTHON = "{}.{}".format(*sys.version_info)
"""The version of this Python, as far as it matters for compiled code."""


class DeployedClass:
    """A class and what a citizen needs to know of it, made from what `pack_for_deployment`
    returns."""

    def __init__(self, fingerprint: str, packed: bytes) -> None:
        """Raises `InvalidClass`."""
        try:
            cls: Any = retry_on_recursion_error(lambda: load_class(packed))
        except BaseException as error:  # noqa: BLE001 - what is unpickled may raise anything
            why = f"the class cannot be read: {format_error(error)}"
            raise InvalidClass(why) from None
        self.terms = options_of(cls)
        check_class(cls)
        self.fingerprint = fingerprint
        self.packed = packed
        self.python = PYTHON
        self.cls: type = cls
        self.key: Key = key_of(cls)
        self.name: str = cls.__qualname__
        self.methods = methods_of(cls)
        self.functions: dict[str, Callable[..., Any]] = {
            name: getattr(cls, name) for name in self.methods
        }
        self.hooks = hooks_of(cls)
        self.catalogue = Catalogue()
        with including_package_of(cls) if was_sent(cls) else nullcontext():
            for each in examine_class(cls)[1]:
                self.catalogue.own(each)
            self.constants = _constants(cls, self.functions)
            """None if its methods cannot change any constants, as with most classes."""
        # Callers name the classes of installed packages. If the class was sent with the code of its
        # package, they mean those that were sent with it.
        installed = any(not is_user_module(module) for module, _ in self.catalogue.names())
        self._find = self._sent_as if installed else None

    def _sent_as(self, module: str, name: str) -> type | None:
        return self.catalogue.get((module, name))

    @property
    def listens(self) -> frozenset[str]:
        """The parts of `Listener` and `Alarmed` that the class defines."""
        listens = {"session_ended", "due"} & self.hooks
        return frozenset(listens | ({"governed"} if TOLD & self.hooks else set()))

    def check_call(
        self, object: str, method: str, arguments: tuple[Any, ...], query: bool
    ) -> bytes:
        """The packed arguments of a call of the object `object`. Raises the error for the caller if
        there is no such method, or if it is a query and should not be, or the other way round."""
        if len(arguments) != 1 or type(arguments[0]) is not bytes:
            raise WrongKind(
                f"{object!r} is an object of the class {self.name}, not a standard object"
            )
        is_query = self.methods.get(method)
        if is_query is None:
            raise unknown_method(self.name, self.methods, method)
        if is_query is not query:
            why = "is a query" if is_query else "is not a query"
            raise UnknownMethod(f"{self.name}.{method} {why}: this handle is outdated")
        payload: bytes = arguments[0]
        self.check_size(method, len(payload))
        return payload

    def arguments(
        self, payload: bytes, level: int = LEVEL
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """The positional and the named arguments of a call at this feature level. Raises
        `InvalidArguments`."""
        catalogue = self.catalogue
        before, catalogue.shares = catalogue.shares, level >= SHARED_CLASSES
        try:
            positional, named = unpack_arguments(payload, catalogue, self._find, level)
        except BaseException as error:  # noqa: BLE001 - what is unpickled may raise anything
            what = f"the arguments cannot be read: {format_error(error)}"
            raise InvalidArguments(what) from None
        finally:  # `Catalogue.sharing` would slow down each call
            catalogue.shares = before
        return positional, named

    def mend_constants(self) -> None:
        """Undo what a hook has changed in the constants that is not called at a fixed position of
        the log."""
        if self.constants is not None and self.constants.guarded:
            self.constants.put_back()

    def check_size(self, method: str, weight: int) -> None:
        """Raises `TooLarge` if the arguments of a call have more than the allowed number of
        bytes."""
        check_size(f"{self.name}.{method}", weight, self.terms.argument_bytes)

    @cached_property
    def about(self) -> dict[str, Any]:
        """What a caller needs to know, in plain values."""
        return {
            "class": self.name,
            "fingerprint": self.fingerprint,
            "methods": dict(self.methods),
            "argument_bytes": self.terms.argument_bytes,
            "parameters": parameters_of(self.cls),
            "signatures": signatures_of(self.cls),
        }

    def snapshot(self) -> dict[str, Any]:
        """The class in a snapshot, and what is to be known of it where it cannot be loaded."""
        return {
            "fingerprint": self.fingerprint,
            "class": self.packed,
            "python": self.python,
            "key": self.key,
            "hooks": sorted(self.hooks),
            "about": self.about,
        }


def check_size(what: str, weight: int, limit: int) -> None:
    """Raises `TooLarge` if the arguments of `what` have `weight` bytes, and `limit` are allowed."""
    if weight > limit:
        raise TooLarge(
            f"the arguments of {what} have {weight:,} bytes, the class allows {limit:,} "
            "(see argument_bytes of paxos_ray.replicated)"
        )


def pack_arguments(what: str, args: tuple[Any, ...], kwargs: dict[str, Any], limit: int) -> bytes:
    """The pickled arguments of a call. Raises `InvalidArguments`, `TooLarge`."""
    try:
        payload = pack((args, kwargs))
    except Exception as error:
        why = f"the arguments of {what} cannot be pickled: {format_error(error)}"
        raise InvalidArguments(why) from error
    check_size(what, len(payload), limit)
    return payload


def pack_for_deployment(cls: type) -> tuple[str, bytes]:
    """The fingerprint and the pickle of a class that is to be deployed. Raises `InvalidClass`."""
    options_of(cls)
    check_class(cls)
    try:
        return fingerprint(cls), pack_class(cls, BytesIO())
    except Exception as error:
        why = f"{cls.__qualname__} cannot be pickled: {format_error(error)}"
        with suppress(Exception):  # compares values of users' classes
            culprit = unpicklable(cls)
            if culprit is not None:
                why += f". It refers to {culprit}: create that in the method that needs it"
        raise InvalidClass(why) from error


def fingerprints_of(cls: type) -> tuple[str, str]:
    """The fingerprint of the class, and the one that it has if it is sent with the code of its
    package. They differ only for installed classes."""
    with including_package_of(cls):
        whole = fingerprint(cls)
    return fingerprint(cls), whole


def companions_of(cls: type) -> tuple[tuple[str, str, bytes], ...]:
    """The user's other classes that the module of `cls` names, each as module, name and pickle.
    Instances of them may be in the state of an object, though `cls` does not refer to them."""
    known = examine_class(cls)[1]
    found = []
    for each in list(vars(sys.modules.get(cls.__module__, object)).values()):
        if isinstance(each, type) and each not in known and is_user_module(each.__module__):
            with suppress(Exception):  # many classes have nothing to do with the object
                found.append((*key_of(each), pack_class(each, Limited(ARGUMENT_BYTES))))
    return tuple(found)


def _constants(cls: type, functions: dict[str, Callable[..., Any]]) -> Constants | None:
    try:
        return Constants(cls, functions.values()) or None
    except Exception:  # constants that raise when they are compared must not prevent a deployment
        log.exception("changes to the constants of %s will not be noticed", cls.__qualname__)
        return None
