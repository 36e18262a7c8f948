"""How programs send the class of a deployed object, and how citizens load it."""

import logging
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from functools import cached_property
from io import BytesIO
from typing import Any
from weakref import WeakValueDictionary

from paxos_ray.machines.classes.call_digest import signatures_of
from paxos_ray.machines.classes.decorators import (
    ARGUMENT_BYTES,
    GOVERNMENT_HOOKS,
    check_class,
    hooks_of,
    methods_of,
    options_of,
    parameters_of,
    unknown_method,
)
from paxos_ray.machines.classes.recursion import retry_on_recursion_error
from paxos_ray.machines.classes.results import Refused
from paxos_ray.machines.classes.running_method import in_replicated_method
from paxos_ray.machines.errors import (
    ClassNeeded,
    ConstantChanged,
    InvalidArguments,
    InvalidClass,
    TooLarge,
    UnknownMethod,
    WrongKind,
    format_error,
)
from paxos_ray.machines.user_code.applications import Key, key_of
from paxos_ray.machines.user_code.by_value import LimitedBuffer, pack, pack_class, pack_with_code
from paxos_ray.machines.user_code.checks.constant_finder import (
    ConstantFinder,
    unpicklable,
    within_budget,
)
from paxos_ray.machines.user_code.digests.fingerprint import fingerprint, fingerprints
from paxos_ray.machines.user_code.digests.structural_digest import examine_class, result_size
from paxos_ray.machines.user_code.loader import load_class, was_sent
from paxos_ray.machines.user_code.reducer import Reduce
from paxos_ray.machines.user_code.stored_code import PYTHON as PYTHON
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module

log = logging.getLogger("paxos_ray")


class ReplayNeedsPython(ClassNeeded):
    """Stored calls ran on version `python`, and could have other results on this one."""

    def __init__(self, python: str) -> None:
        super().__init__(
            f"it contains calls to replicated classes that only Python {python} can repeat, and "
            f"this is Python {PYTHON}"
        )
        self.python = python


def has_stored_text(python: str) -> bool:
    """Return whether a release that stores text runs on this Python version."""
    return tuple(map(int, python.split("."))) >= (3, 14)


class ConstantGuard:
    """Detects and rolls back changes to a deployed class's constants.

    A constant is anything the methods use other than `self`: class attributes, global variables,
    closure variables and default arguments. Constants are deployed with the class but not
    replicated, so a new citizen sees their values as of deployment. Citizens would diverge if a
    method modified one. The guard checks for changes after each call and rolls them back.

    Only mutable constants are compared: collections such as lists and dicts, instances of user
    classes, and names that the code assigns to. Most classes have none and incur no overhead. For
    the others, the check takes 0.5 µs per call, plus 0.7 µs per 1,000 numbers in lists or 12 µs per
    1,000 dict keys, up to 25 µs. Larger constants are compared only by length, although
    `paxos_ray.testing.twice` compares everything.

    A class's constants and the values they had when the guard was created.
    """

    __slots__ = ("_checks", "_cls", "_constants", "_functions", "guarded", "has_blind_spots")

    def __init__(self, cls: type, functions: Iterable[Any] = ()) -> None:
        """Find the constants of `cls` and of the `functions` that will be called."""
        self.guarded = False
        """Whether calls are forbidden to modify constants (feature level 2 and later)."""
        self._cls = cls
        self._functions = tuple(functions)
        finder = ConstantFinder()
        for value in (cls, *self._functions):
            finder.visit(value, cls.__qualname__, None)
        self._constants = finder.finish()
        affordable = within_budget(self._constants)
        self._checks = [constant.is_unchanged for constant in affordable]
        self.has_blind_spots = finder.has_blind_spots() or affordable != self._constants

    def __bool__(self) -> bool:
        return bool(self._constants)

    def watch(self, work: Callable[[], Any]) -> Any:
        """Return `work()`. If it modifies a constant, roll back and raise `Refused`."""
        try:
            result = work()
        except BaseException:
            self.restore()
            raise
        if not self.unchanged(self._checks):
            error = self.changed()
            if error is not None:
                raise Refused(error)
        return result

    def watch_query(self, work: Callable[[], Any]) -> Any:
        """Run a query under `watch`. Queries must not modify constants at any feature level."""
        return (self if self.guarded else ConstantGuard(self._cls, self._functions)).watch(work)

    def unchanged(self, checks: Sequence[Callable[[], bool]] | None = None) -> bool:
        """Return whether all constants are unchanged, using `checks` or a full comparison."""
        try:
            for check in checks or [constant.is_unchanged for constant in self._constants]:
                if not check():
                    return False
        except Exception:  # noqa: BLE001 - this compares instances of user classes
            return False
        return True

    def changed(self) -> ConstantChanged | None:
        """Roll back all changes. Returns an error for the first differing constant, or None."""
        name = self.restore()
        if name is None:
            return None
        return ConstantChanged(
            f"{name} was changed by a method, and the change was undone: it is not replicated, so "
            "new citizens would not have it. Keep in `self` what methods change"
        )

    def restore(self) -> str | None:
        """Roll back all changes. Returns the name of the first differing constant, or None."""
        first_changed = None
        for constant in self._constants:
            try:
                if constant.is_unchanged():
                    continue
                equal = constant.is_equal()
            except Exception:  # noqa: BLE001 - this compares instances of user classes
                equal = False
            constant.restore()
            if not equal and first_changed is None:
                first_changed = constant.name
        return first_changed


class DeployedClass:
    """A loaded class with its methods, hooks and constants.

    It holds no object state, so several objects can share it (see `ClassCache`).
    """

    needs_level = False
    """Whether an upgrade from this class failed only because of the island's feature level."""

    def __init__(self, fingerprint: str, packed: bytes, *, guarded: bool = False) -> None:
        """Load the result of `pack_for_deployment`, or raise `InvalidClass`.

        If `guarded` is true, calls are forbidden to modify the class's constants.
        """
        try:
            cls: Any = retry_on_recursion_error(lambda: load_class(packed))
        except BaseException as error:  # noqa: BLE001 - unpickling can raise nearly anything
            raise InvalidClass(f"the class cannot be read: {format_error(error)}") from None
        self.options = options_of(cls)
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
        self.own_classes: dict[Key, type] = {}
        """The class itself and the user classes that it refers to."""
        with including_package_of(cls) if was_sent(cls) else nullcontext():
            for own in examine_class(cls)[1]:
                self.own_classes.setdefault(key_of(own), own)
            guard = _guard_of(cls, self.functions)
        self.includes_package = any(not is_user_module(module) for module, _ in self.own_classes)
        """Whether the class was sent with its package's code even though the package is
        installed.
        """
        self.has_blind_spots = guard is None or guard.has_blind_spots
        """Whether the class's methods may be able to change constants unnoticed."""
        self.constants = guard or None
        """The constant guard, or None in the common case that no constant needs one."""
        if self.constants is not None:
            self.constants.guarded = guarded

    @cached_property
    def listens(self) -> frozenset[str]:
        """The parts of `Listener` and `Alarmed` that the class defines."""
        listens = {"session_ended", "due"} & self.hooks
        return frozenset(listens | ({"governed"} if GOVERNMENT_HOOKS & self.hooks else set()))

    def check_call(
        self, object: str, method: str, arguments: tuple[Any, ...], query: bool
    ) -> bytes:
        """Validate a call to `object` and return its packed arguments.

        Raises an error for the caller if the method does not exist, or if `query` does not match
        whether the method is a query.
        """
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
        return payload

    def restore_constants(self) -> None:
        """Roll back changes to constants made by code that runs outside the log.

        Examples are the `snapshot`, `join` and `due` hooks.
        """
        if self.constants is not None and self.constants.guarded:
            self.constants.restore()

    def check_size(self, method: str, size: int) -> None:
        """Raise `TooLarge` if a call's arguments exceed the class's size limit."""
        check_size(f"{self.name}.{method}", size, self.options.argument_bytes)

    @cached_property
    def about(self) -> dict[str, Any]:
        """A description of the class for callers, as plain values."""
        return {
            "class": self.name,
            "fingerprint": self.fingerprint,
            "methods": dict(self.methods),
            "argument_bytes": self.options.argument_bytes,
            "parameters": parameters_of(self.cls),
            "signatures": signatures_of(self.cls),
        }

    def snapshot(self) -> dict[str, Any]:
        """Return the class's snapshot, with a description for citizens that cannot load it."""
        return {
            "fingerprint": self.fingerprint,
            "class": self.packed,
            "python": self.python,
            "key": self.key,
            "hooks": sorted(self.hooks),
            "about": self.about,
        }


def check_size(method: str, size: int, limit: int) -> None:
    """Raise `TooLarge` if the arguments of `method` exceed `limit` bytes."""
    if size > limit:
        raise TooLarge(
            f"the arguments of {method} have {size:,} bytes, the class allows {limit:,} "
            "(see argument_bytes of paxos_ray.replicated)"
        )


def pack_arguments(
    method: str,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    limit: int,
    reduce: Reduce | None = None,
) -> bytes:
    """Pickle a call's arguments. Raises `InvalidArguments` or `TooLarge`."""
    try:
        payload = pack((args, kwargs), reduce=reduce)
    except Exception as error:
        why = f"the arguments of {method} cannot be pickled: {format_error(error)}"
        raise InvalidArguments(why) from error
    check_size(method, argument_size(payload, args, kwargs), limit)
    return payload


def argument_size(payload: bytes, args: tuple[Any, ...], kwargs: dict[str, Any]) -> int:
    """Return the argument size to check against limits.

    Inside a replicated method, this is not the pickle size, which may differ between citizens.
    """
    return result_size((args, kwargs)) if in_replicated_method() else len(payload)


def pack_for_deployment(cls: type) -> tuple[str, bytes]:
    """Return the fingerprint and pickle of a class to deploy, or raise `InvalidClass`."""
    options_of(cls)
    check_class(cls)
    try:
        return fingerprint(cls), pack_class(cls, BytesIO())
    except Exception as error:
        why = f"{cls.__qualname__} cannot be pickled: {format_error(error)}"
        with suppress(Exception):  # this compares instances of user classes
            culprit = unpicklable(cls)
            if culprit is not None:
                why += (
                    f". It refers to {culprit}: create that value inside the method that needs it"
                )
        raise InvalidClass(why) from error


def has_secret(*code: object) -> bool:
    """Return whether the pickle of these classes or functions would contain a secret."""
    parts: list[Any] = []
    if secret_types():
        with suppress(Exception):  # the deployment reports what cannot be pickled
            pack_with_code(code, parts.append)
    return any(map(is_secret, parts))


def is_secret(value: Any) -> bool:
    """Return whether a value is a pydantic secret that is not empty."""
    return issubclass(type(value), secret_types()) and bool(value.get_secret_value())


def secret_types() -> tuple[type, ...]:
    """Return pydantic's secret types. Empty unless the program has imported pydantic."""
    modules = map(sys.modules.get, ("pydantic.types", "pydantic.v1.types"))
    names = "Secret", "SecretStr", "SecretBytes"
    return tuple(getattr(each, name) for each in modules for name in names if hasattr(each, name))


def fingerprints_of(cls: type) -> Iterator[str]:
    """Yield the class's `fingerprints` as sent without and with its package's code.

    The two sets differ only for installed classes.
    """
    yield from fingerprints(cls)
    with including_package_of(cls):
        with_package = list(fingerprints(cls))
    yield from with_package


def are_aliases(cls: type, one: str, other: str) -> bool:
    """Return whether both are `fingerprints` of the class for the same way of sending it."""
    with including_package_of(cls):
        with_package = set(fingerprints(cls))
    return {one, other} <= (with_package if one in with_package else set(fingerprints(cls)))


def companion_classes(cls: type) -> list[type]:
    """Return the other user classes that are visible in the module of `cls`.

    An object's state may contain their instances even though `cls` does not refer to them.
    """
    known = examine_class(cls)[1]
    return [
        other
        for other in vars(sys.modules.get(cls.__module__, object)).copy().values()
        if isinstance(other, type) and other not in known and is_user_module(other.__module__)
    ]


def companions_of(cls: type) -> tuple[tuple[str, str, bytes], ...]:
    """Return the module, name and pickle of each of the `companion_classes`."""
    companions = []
    for other in companion_classes(cls):
        with suppress(Exception):  # many classes have nothing to do with the object
            companions.append((*key_of(other), pack_class(other, LimitedBuffer(ARGUMENT_BYTES))))
    return tuple(companions)


def _guard_of(cls: type, functions: dict[str, Callable[..., Any]]) -> ConstantGuard | None:
    try:
        return ConstantGuard(cls, functions.values())
    except Exception:  # a constant that raises on comparison must not block deployment
        log.exception("changes to the constants of %s will not be noticed", cls.__qualname__)
        return None


class ClassCache:
    """Lets the objects in a replica share one loaded copy of their class.

    A loaded class takes about 30 KB, many times more than a small object. Objects deployed with the
    same pickled class therefore share it, as long as the sharing is unobservable:

    * Methods cannot modify its constants, or the guard (see `ConstantGuard`) rolls back each
      change before another object runs. There is no guard below feature level 2.
    * The guard has no known blind spots in the class (see `constant_finder`).

    Any other object gets its own copy. Classes that arrive in call arguments are never shared,
    because they are part of one object's state. Replicas share nothing, because they may run in
    different threads.

    The shared classes of one replica. A class is freed with the last object that uses it.
    """

    __slots__ = ("_shared",)

    def __init__(self) -> None:
        # The fingerprint alone is not a sufficient key: it omits module names, for example.
        self._shared: WeakValueDictionary[tuple[str, bytes], DeployedClass] = WeakValueDictionary()

    def load(self, fingerprint: str, packed: bytes, *, guarded: bool) -> DeployedClass:
        """Return the class for a new object, or raise `InvalidClass`.

        `guarded` indicates whether the object is forbidden to modify constants.
        """
        code = self._shared.get((fingerprint, packed))
        if code is None or not (guarded or code.constants is None):
            code = DeployedClass(fingerprint, packed, guarded=guarded)
            if not code.has_blind_spots and (guarded or code.constants is None):
                self._shared[fingerprint, packed] = code
        return code
