"""Warns about clocks, random numbers and remote calls in a class that is being deployed.

The check inspects the bytecode of the methods and of the user functions that they reach. It only
warns, because it cannot tell how a value is used: a timestamp in a log line is harmless.
"""

import dis
import inspect
import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice, takewhile
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple

from paxos_ray.machines.classes.decorators import hooks_of, methods_of, options_of
from paxos_ray.machines.user_code.bytecode import imported_by, nested_code
from paxos_ray.machines.user_code.digests.structural_digest import cell_content, examine_class
from paxos_ray.machines.user_code.user_modules import including_package_of, is_user_module
from paxos_ray.wire.errors import NotDeterministic

_CLOCK = "use context().now"
_RANDOM = "use context().random"
_REMOTE = "every citizen makes this call while the island waits; leave it to the caller"
_IMPORT = "each citizen runs its own file, with its own classes; import it at the top of the module"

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
"""Maps patterns for suspicious dotted names to advice. `()` means a call without arguments."""

_ATTRIBUTE = ("LOAD_ATTR", "LOAD_METHOD")
_PREPARATION = ("PUSH_NULL", "PRECALL", "EXTENDED_ARG")
_CONSTRUCTORS = ("__new__", "__init__", "__post_init__", "model_post_init")


class SuspiciousUse(NamedTuple):
    """A direct or indirect use of `name` by `method`, at the source location `place`."""

    method: str
    name: str
    place: str
    advice: str

    def __str__(self) -> str:
        return f"{self.method} uses {self.name} ({self.place}): {self.advice}"


def warn_if_not_deterministic(cls: type, migrate: object = None) -> None:
    """Issue a `NotDeterministic` warning if `suspicious_uses` finds anything.

    The warning points at the caller's caller. Raises `InvalidClass` if the class is not marked as
    replicated.
    """
    options_of(cls)
    uses = suspicious_uses(cls, migrate)
    if uses:
        lines = "".join(f"\n  {use}" for use in uses)
        text = (
            f"{cls.__qualname__} may not be deterministic. Every citizen runs its methods, and "
            f"acknowledged data can be lost if their results differ.{lines}"
        )
        warnings.warn(text, NotDeterministic, stacklevel=3)


def suspicious_uses(cls: type, migrate: object = None) -> list[SuspiciousUse]:
    """Return the distinct suspicious uses in the methods and hooks of `cls` and in `migrate`.

    A query runs on a single citizen, so only remote calls are reported for queries.
    """
    methods = methods_of(cls)
    writers = [*_CONSTRUCTORS, *sorted(hooks_of(cls)), *(n for n in methods if not methods[n])]
    uses: dict[tuple[str, str], SuspiciousUse] = {}
    # Inspecting a user's class can raise anything. `deploy` reports the real problems.
    with including_package_of(cls), suppress(Exception):
        scanner = _Scanner(examine_class(cls)[1])
        roots = [(f"{cls.__qualname__}.{name}", getattr(cls, name, None)) for name in writers]
        for method, function in (*roots, ("migrate", migrate)):
            for name, place, advice in scanner.scan(function):
                uses.setdefault((name, place), SuspiciousUse(method, name, place, advice))
        for query in (name for name in methods if methods[name]):
            method = f"{cls.__qualname__}.{query}"
            for name, place, advice in scanner.scan(getattr(cls, query)):
                if advice is _REMOTE:
                    uses.setdefault((name, place), SuspiciousUse(method, name, place, advice))
    return list(uses.values())


_Use = tuple[str, str, str]
"""The name, place and advice of a `SuspiciousUse`."""


class _Scanner:
    """Scans each user function once.

    An attribute that has the same name as a method in one of the `classes` is treated as a call to
    that method.
    """

    def __init__(self, classes: list[type]) -> None:
        self._classes = classes
        self._scanned: set[FunctionType] = set()

    def scan(self, value: Any) -> Iterator[_Use]:
        """Yield the uses reachable from `value`, if it is or wraps a user function."""
        for function in _functions_in(value):
            if function in self._scanned or not is_user_module(
                function.__globals__.get("__name__")
            ):
                continue
            self._scanned.add(function)
            code = function.__code__
            # Skip generated dataclass methods. See `_uses_in_constructor`.
            if code.co_qualname.startswith("__create_fn__"):
                continue
            defaults = *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()
            for default in defaults:
                yield from self._uses_in(default, [], f"{code.co_filename}:{code.co_firstlineno}")
            for module in islice(imported_by(code, function.__globals__.get("__package__")), 1):
                yield f"an import of {module}", f"{code.co_filename}:{code.co_firstlineno}", _IMPORT
            variables = dict(function.__globals__)
            cells = map(cell_content, function.__closure__ or ())
            variables.update(zip(code.co_freevars, cells, strict=True))
            imported: dict[str, _Imported] = {}
            for inner in nested_code(code):
                yield from self._scan_code(inner, variables, imported)

    def _scan_code(
        self, code: CodeType, variables: dict[str, Any], imported: dict[str, _Imported]
    ) -> Iterator[_Use]:
        instructions = [op for op in dis.get_instructions(code) if op.opname not in _PREPARATION]
        imported.update(_imports(instructions))
        calls = {_source_start(op) for op in instructions if op.opname.startswith("CALL")}
        for index, instruction in enumerate(instructions):
            if not instruction.opname.startswith(("LOAD_", "STORE_FAST_LOAD")):
                continue
            place = f"{code.co_filename}:{_source_start(instruction)[0]}"
            following = (instructions[later] for later in range(index + 1, len(instructions)))
            attributes = [
                ahead.argval
                for ahead in takewhile(lambda ahead: ahead.opname in _ATTRIBUTE, following)
            ]
            is_called = _source_start(instruction) in calls and not attributes
            if instruction.opname in (*_ATTRIBUTE, "LOAD_SUPER_ATTR"):
                if instruction.argval == "remote" and is_called:
                    yield ".remote()", place, _REMOTE
                for cls in self._classes:
                    if instruction.argval in vars(cls):
                        yield from self._uses_in(vars(cls)[instruction.argval], [], place)
            elif (value := _loaded_value(instruction, code, variables, imported)) is not None:
                while attributes and _is_users_module(value):
                    value = vars(value).get(attributes.pop(0))
                    index += 1
                after = instructions[index + 1 + len(attributes)]
                yield from self._uses_in(value, attributes, place, _is_empty_call(after))
                if (
                    isinstance(value, type)
                    and not attributes
                    and _source_start(instruction) in calls
                ):
                    yield from self._uses_in_constructor(value, code, place)

    def _uses_in(
        self, value: Any, attributes: list[str], place: str, empty_call: bool = False
    ) -> Iterator[_Use]:
        """Yield the uses in an expression made of `value` and a chain of attributes."""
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

    def _uses_in_constructor(self, cls: type, caller: CodeType, place: str) -> Iterator[_Use]:
        """Yield the uses involved in creating an instance.

        These include the default factories of a dataclass or pydantic model, except for fields that
        `caller` passes by keyword.
        """
        for name in _CONSTRUCTORS:
            yield from self.scan(getattr(cls, name, None))
        passed = [
            name for constant in caller.co_consts if type(constant) is tuple for name in constant
        ]
        for kind in ("__dataclass_fields__", "__pydantic_fields__"):
            for name, field in getattr(cls, kind, {}).items():
                if name not in passed:
                    where = f"{place}, the default of {cls.__qualname__}.{name}"
                    yield from self._uses_in(field.default_factory, [], where, empty_call=True)


class _Imported(NamedTuple):
    """The dotted name of a function-level import, which may not be loaded in this process."""

    name: str


def _imports(instructions: list[dis.Instruction]) -> Iterator[tuple[str, _Imported]]:
    """Yield the local variables that import statements bind."""
    module, name, names_given = "", "", False
    for index, instruction in enumerate(instructions):
        if instruction.opname == "IMPORT_NAME":
            module, names_given = instruction.argval, instructions[index - 1].argval is not None
            name = module.partition(".")[0]
        elif instruction.opname == "IMPORT_FROM":
            name = f"{module}.{instruction.argval}" if names_given else module
        elif instruction.opname.startswith("STORE_") and name:
            yield (
                instruction.argval[0] if type(instruction.argval) is tuple else instruction.argval,
                _Imported(name),
            )
            name = ""


def _loaded_value(
    instruction: dis.Instruction,
    code: CodeType,
    variables: dict[str, Any],
    imported: dict[str, _Imported],
) -> Any:
    """Return the value of the variable that an instruction loads, or None if unknown."""
    if instruction.opname == "LOAD_GLOBAL":
        return variables.get(instruction.argval)
    if instruction.opname != "LOAD_DEREF" and "LOAD_FAST" not in instruction.opname:
        return None
    name = instruction.argval[-1] if type(instruction.argval) is tuple else instruction.argval
    if name in imported:
        module, _, attribute = imported[name].name.rpartition(".")
        module_object = sys.modules.get(imported[name].name)
        return module_object or getattr(sys.modules.get(module), attribute, imported[name])
    return variables.get(name) if name in code.co_freevars else None


def _functions_in(value: Any) -> Iterator[FunctionType]:
    """Yield the function behind `value` and any functions that it wraps."""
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
    """Return the dotted name of a module, class or function, or else an empty string."""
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


def _is_empty_call(instruction: dis.Instruction) -> bool:
    return instruction.opname == "CALL" and instruction.arg == 0


def _source_start(instruction: dis.Instruction) -> tuple[int | None, int | None]:
    """Return the line and column where an instruction's expression starts."""
    positions = instruction.positions
    return (None, None) if positions is None else (positions.lineno, positions.col_offset)
