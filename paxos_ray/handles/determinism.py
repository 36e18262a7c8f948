"""Warns of clocks, random numbers and remote calls in a class that is about to be deployed.

The check reads the bytecode of the methods, and of the user's functions that they reach. It cannot
know what becomes of a value, so it only warns: a time for a log line is harmless.
"""

from __future__ import annotations

import dis
import inspect
import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import takewhile
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from paxos_ray.machines.classes.decorators import hooks_of, methods_of, options_of
from paxos_ray.machines.pickling.bytecode import nested_code
from paxos_ray.machines.pickling.structural_digest import cell_content, examine_class
from paxos_ray.machines.pickling.user_modules import including_package_of, is_user_module
from paxos_ray.wire.errors import NotDeterministic

_CLOCK = "use context().now"
_RANDOM = "use context().random"
_REMOTE = "every citizen makes this call, and the island waits meanwhile; leave it to the caller"

_ADVICE = {
    r"time\.(time|monotonic|perf_counter|process_time|thread_time|clock_gettime)(_ns)?": _CLOCK,
    r"time\.(localtime|gmtime|ctime|asctime)\(\)": _CLOCK,
    r"(datetime|pandas)(\.\w+)*\.(now|utcnow|today)": _CLOCK,
    r"uuid\.uuid[14678]": "use context().uuid()",
    r"random\.([a-z]\w*|SystemRandom|Random\(\))": _RANDOM,
    r"secrets\.(token_\w+|rand\w+|choice)|(os|posix)\.(urandom|getrandom)": _RANDOM,
    r"numpy\.random(\.\w+)*\.(default_rng|RandomState)\(\)": _RANDOM,
    r"numpy\.random\.(?!default_rng|mtrand|bit_generator)[a-z]\w*": _RANDOM,
    r"(os|posix)\.getpid|_?socket\.gethostname": "pass the value as an argument",
    r"ray(\._private\.worker)?\.(get|put|wait|get_actor|kill|cancel)": _REMOTE,
}
"""What to do instead, by a pattern of the dotted name. `()` stands for a call without arguments."""

_ATTRIBUTE = ("LOAD_ATTR", "LOAD_METHOD")
_PREPARATION = ("PUSH_NULL", "PRECALL", "EXTENDED_ARG")
_CONSTRUCTORS = ("__new__", "__init__", "__post_init__", "model_post_init")


class Finding(NamedTuple):
    """The function `method` uses `name` at `place`, directly or through other functions."""

    method: str
    name: str
    place: str
    advice: str

    def __str__(self) -> str:
        return f"{self.method} uses {self.name} ({self.place}): {self.advice}"


def warn_if_not_deterministic(cls: type, migrate: object = None) -> None:
    """Warn with `NotDeterministic` if there are `findings`. The warning points at the caller of the
    function that calls this one. Raises `InvalidClass` if the class is not marked as replicated."""
    options_of(cls)
    found = findings(cls, migrate)
    if found:
        lines = "".join(f"\n  {each}" for each in found)
        text = (
            f"{cls.__qualname__} may not be deterministic. Every citizen runs its methods, and "
            f"acknowledged data can be lost if their results differ.{lines}"
        )
        warnings.warn(text, NotDeterministic, stacklevel=3)


def findings(cls: type, migrate: object = None) -> list[Finding]:
    """The suspicious places in the methods and hooks of `cls`, and in `migrate`, each once. In a
    query only remote calls count, because one citizen answers it."""
    methods = methods_of(cls)
    writers = [*_CONSTRUCTORS, *sorted(hooks_of(cls)), *(n for n in methods if not methods[n])]
    found: dict[tuple[str, str], Finding] = {}
    # Users' classes can raise anything when they are examined; `deploy` reports what matters.
    with including_package_of(cls), suppress(Exception):
        scanner = _Scanner(examine_class(cls)[1])
        roots = [(f"{cls.__qualname__}.{name}", getattr(cls, name, None)) for name in writers]
        for method, function in (*roots, ("migrate", migrate)):
            for name, place, advice in scanner.scan(function):
                found.setdefault((name, place), Finding(method, name, place, advice))
        for query in (name for name in methods if methods[name]):
            method = f"{cls.__qualname__}.{query}"
            for name, place, advice in scanner.scan(getattr(cls, query)):
                if advice is _REMOTE:
                    found.setdefault((name, place), Finding(method, name, place, advice))
    return list(found.values())


_Use = tuple[str, str, str]
"""The name, place and advice of a `Finding`."""


class _Scanner:
    """Scans each of the user's functions once. An attribute with the name of a method of one of
    `classes` counts as a call of that method."""

    def __init__(self, classes: list[type]) -> None:
        self._classes = classes
        self._scanned: set[FunctionType] = set()

    def scan(self, value: Any) -> Iterator[_Use]:
        """The uses in `value`, if it is or wraps a function of the user, and in all it reaches."""
        for function in _functions_in(value):
            if function in self._scanned or not is_user_module(
                function.__globals__.get("__name__")
            ):
                continue
            self._scanned.add(function)
            code = function.__code__
            if code.co_qualname.startswith("__create_fn__"):  # of a dataclass, see `_constructed`
                continue
            defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
            for default in defaults:
                yield from self._used(default, [], f"{code.co_filename}:{code.co_firstlineno}")
            variables = dict(function.__globals__)
            cells = map(cell_content, function.__closure__ or ())
            variables.update(zip(code.co_freevars, cells, strict=True))
            imported: dict[str, _Imported] = {}
            for inner in nested_code(code):
                yield from self._scan_code(inner, variables, imported)

    def _scan_code(
        self, code: CodeType, variables: dict[str, Any], imported: dict[str, _Imported]
    ) -> Iterator[_Use]:
        steps = [each for each in dis.get_instructions(code) if each.opname not in _PREPARATION]
        imported.update(_imports(steps))
        calls = {_start(each) for each in steps if each.opname.startswith("CALL")}
        for index, step in enumerate(steps):
            if not step.opname.startswith(("LOAD_", "STORE_FAST_LOAD")):
                continue
            place = f"{code.co_filename}:{_start(step)[0]}"
            following = (steps[at] for at in range(index + 1, len(steps)))
            attributes = [e.argval for e in takewhile(lambda e: e.opname in _ATTRIBUTE, following)]
            is_called = _start(step) in calls and not attributes
            if step.opname in (*_ATTRIBUTE, "LOAD_SUPER_ATTR"):
                if step.argval == "remote" and is_called:
                    yield ".remote()", place, _REMOTE
                for cls in self._classes:
                    if step.argval in vars(cls):
                        yield from self._used(vars(cls)[step.argval], [], place)
            elif (value := _loaded(step, code, variables, imported)) is not None:
                while attributes and _is_users_module(value):
                    value = vars(value).get(attributes.pop(0))
                    index += 1
                after = steps[index + 1 + len(attributes)]
                yield from self._used(value, attributes, place, _is_empty_call(after))
                if isinstance(value, type) and not attributes and _start(step) in calls:
                    yield from self._constructed(value, code, place)

    def _used(
        self, value: Any, attributes: list[str], place: str, empty_call: bool = False
    ) -> Iterator[_Use]:
        """The uses in an expression: `value`, followed by these attributes."""
        name = ".".join((_name_of(value), *attributes))
        for pattern, advice in _ADVICE.items():
            match = re.match(rf"(?:{pattern})(?!\w)", f"{name}()" if empty_call else name)
            if match is not None:
                yield (
                    match[0].replace("posix.", "os.").replace("._private.worker", ""),
                    place,
                    advice,
                )
                return
        yield from self.scan(value)

    def _constructed(self, cls: type, caller: CodeType, place: str) -> Iterator[_Use]:
        """The uses in creating an instance. They include the default factories of a dataclass or
        pydantic model, except for fields that `caller` passes by name."""
        for name in _CONSTRUCTORS:
            yield from self.scan(getattr(cls, name, None))
        passed = [name for each in caller.co_consts if type(each) is tuple for name in each]
        for kind in ("__dataclass_fields__", "__pydantic_fields__"):
            for name, field in getattr(cls, kind, {}).items():
                if name not in passed:
                    where = f"{place}, the default of {cls.__qualname__}.{name}"
                    yield from self._used(field.default_factory, [], where, empty_call=True)


class _Imported(NamedTuple):
    """The dotted name of something that a function imports itself. It may not be loaded here."""

    name: str


def _imports(steps: list[dis.Instruction]) -> Iterator[tuple[str, _Imported]]:
    """The local variables that import statements set."""
    module, name, names_given = "", "", False
    for index, step in enumerate(steps):
        if step.opname == "IMPORT_NAME":
            module, names_given = step.argval, steps[index - 1].argval is not None
            name = module.partition(".")[0]
        elif step.opname == "IMPORT_FROM":
            name = f"{module}.{step.argval}" if names_given else module
        elif step.opname.startswith("STORE_") and name:
            yield step.argval[0] if type(step.argval) is tuple else step.argval, _Imported(name)
            name = ""


def _loaded(
    step: dis.Instruction, code: CodeType, variables: dict[str, Any], imported: dict[str, _Imported]
) -> Any:
    """The value of the variable that an instruction loads; None if it is not known."""
    if step.opname == "LOAD_GLOBAL":
        return variables.get(step.argval)
    if step.opname != "LOAD_DEREF" and "LOAD_FAST" not in step.opname:
        return None
    name = step.argval[-1] if type(step.argval) is tuple else step.argval
    if name in imported:
        module, _, attribute = imported[name].name.rpartition(".")
        found = sys.modules.get(imported[name].name)
        return found or getattr(sys.modules.get(module), attribute, imported[name])
    return variables.get(name) if name in code.co_freevars else None


def _functions_in(value: Any) -> Iterator[FunctionType]:
    """The function that `value` is, and those that it wraps."""
    if isinstance(value, property):
        value = value.fget
    elif isinstance(value, cached_property | partial):
        value = value.func
    elif inspect.ismethod(value) or isinstance(value, staticmethod | classmethod):
        value = value.__func__
    if isinstance(value, FunctionType):
        yield value
    wrapped = inspect.getattr_static(value, "__wrapped__", None) if callable(value) else None
    if isinstance(wrapped, FunctionType):
        yield from _functions_in(wrapped)


def _name_of(value: Any) -> str:
    """The dotted name of a module, class or function; empty for other values."""
    if isinstance(value, _Imported):
        return value.name
    if isinstance(value, ModuleType):
        return value.__name__
    if isinstance(value, staticmethod):
        value = value.__func__
    if not (isinstance(value, type) or inspect.isroutine(value)):
        return ""
    name, owner = getattr(value, "__name__", ""), getattr(value, "__self__", None)
    if isinstance(owner, type):
        return f"{_name_of(owner)}.{name}"
    for module in ("random", "numpy.random"):  # their functions are methods of a hidden generator
        if getattr(sys.modules.get(module), name, None) is value:
            return f"{module}.{name}"
    return f"{getattr(value, '__module__', '')}.{getattr(value, '__qualname__', name)}"


def _is_users_module(value: Any) -> bool:
    return isinstance(value, ModuleType) and is_user_module(value.__name__)


def _is_empty_call(step: dis.Instruction) -> bool:
    return step.opname == "CALL" and step.arg == 0


def _start(step: dis.Instruction) -> tuple[int | None, int | None]:
    """The line and column at which the expression of an instruction begins."""
    at = step.positions
    return (None, None) if at is None else (at.lineno, at.col_offset)
