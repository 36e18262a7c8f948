"""Pickles code objects so that they outlive the Python version that compiled them.

Every code object is stored as its bytecode, that bytecode's Python version and its source text. The
same version runs the bytecode, and any other compiles the text. Another version's bytecode never
becomes a code object, because even creating one can crash the process.

Code has no text if it was not compiled from a readable file, or if it is `bare_code`. On another
version, such code loads as a *stub*, which raises when it is called. A stub is pickled as the code
that it stands for, so that code still runs on its own Python.
"""

import marshal
import sys
from collections.abc import Iterator
from functools import lru_cache
from hashlib import blake2b
from types import CodeType
from typing import Any, Final, NamedTuple, NoReturn

from paxos_ray.machines.errors import ClassNeeded
from paxos_ray.machines.user_code.bytecode import in_file, nested_code
from paxos_ray.machines.user_code.function_text import (
    EVALUATES_ANNOTATIONS,
    NO_FILE,
    Definition,
    FunctionText,
    compiled,
    definition_of,
    located,
)

PYTHON = "{}.{}".format(*sys.version_info)
"""This Python's major and minor version, which determine bytecode compatibility."""

_MARSHAL_VERSION: Final = 2  # the output of later versions depends on reference counts


_GENERATED: Final = "__create_fn__.<locals>.", "namedtuple.<locals>."

_STUB: Final = """\
def _function_(*args, **kwargs):
    from {module} import refuse
    refuse({name!r}, {python!r}, {digest!r})"""

type Reduction = tuple[Any, tuple[Any, ...]]


class _Origin(NamedTuple):
    """The stored function that contains code, and the code's place in `_functions_in` it."""

    function: FunctionText
    place: int


# These have one row for each distinct function that the process has stored or loaded. Keys are
# compared by value, and an equal copy may outlive a key, so they cannot be weak.
_origins: dict[CodeType, _Origin] = {}
_stubs: dict[CodeType, Reduction] = {}


def reduce_code(code: CodeType, keeps_file: bool = False) -> Reduction:
    """Reduce a code object. With `keeps_file`, tracebacks on the same Python show its file."""
    file = code.co_filename if keeps_file or code.co_filename.startswith("<") else NO_FILE
    if stub := _stubs.get(code):
        return stub
    return load_code, _stored(code, code.co_qualname, file, _origins.get(code))


@lru_cache(maxsize=1024)
def _stored(code: CodeType, name: str, file: str, _: _Origin | None) -> tuple[Any, ...]:
    """Return `load_code`'s arguments. Equal code can differ in the other parameters."""
    moved = in_file(code, file)
    try:
        bytecode = marshal.dumps(moved, _MARSHAL_VERSION)
    except ValueError:  # only the latest version can write a constant slice, as in `text[:3]`
        bytecode = marshal.dumps(moved)
    function = FunctionText(name, text_of(code), code.co_freevars)
    _note_origin(code, function)  # equal code in a stored value may be bare, and have no file
    return *function, PYTHON, bytecode


def _note_origin(code: CodeType, function: FunctionText) -> None:
    if function.text:
        for place, nested in enumerate(_functions_in(code)):
            _origins.setdefault(nested, _Origin(function, place))


def text_of(code: CodeType) -> str:
    """Return the `FunctionText.text` of running or loaded code, or "" if it has none."""
    if is_generated(code.co_qualname) or is_stub(code):
        return ""
    if "_tuple_new" in code.co_names and code.co_varnames[:1] == ("_cls",):  # a named tuple's
        fields = "".join(f"{name}, " for name in code.co_varnames[1:])
        return f"lambda _cls, {fields}: _tuple_new(_cls, ({fields}))"
    if (origin := _origins.get(code)) is None:
        definition = definition_of(code)
    elif origin.place == 0:
        return origin.function.text
    else:
        definition = _nested_definition(code, origin)
    if definition is None:
        return ""
    has_annotations = any(each.co_name == "__annotate__" for each in nested_code(code))
    return FunctionText.of(code, definition).text + EVALUATES_ANNOTATIONS * has_annotations


def _nested_definition(code: CodeType, origin: _Origin) -> Definition | None:
    twins = list(_functions_in(compiled(origin.function)))[origin.place :]
    return located(twins[0]) if twins and twins[0].co_name == code.co_name else None


def _functions_in(code: CodeType) -> Iterator[CodeType]:
    """Yield nested code in an order that does not depend on how annotations are compiled."""
    yield code
    for constant in code.co_consts:
        if type(constant) is CodeType and constant.co_name != "__annotate__":
            yield from _functions_in(constant)


@lru_cache(maxsize=1024)
def load_code(name: str, text: str, free: tuple[str, ...], python: str, packed: bytes) -> CodeType:
    """Reverse `reduce_code`. Pickles refer to this function by name, in `by_name`."""
    if python != PYTHON and not text:
        return stub_for(name, free, python, packed, (load_code, (name, text, free, python, packed)))
    function = FunctionText(name, text, free)
    code: CodeType = marshal.loads(packed) if python == PYTHON else compiled(function)
    _note_origin(code, function)
    return code


load_code.__module__ = "paxos_ray.machines.pickling.by_name"


def stub_for(
    name: str, free: tuple[str, ...], python: str, content: bytes, original: Reduction
) -> CodeType:
    """Return the code to load instead of the `original`, whose identity is `content`."""
    digest = blake2b(content, digest_size=16).hexdigest()
    text = _STUB.format(module=__name__, name=name, python=python, digest=digest)
    stub = compiled(FunctionText(name, text, free))
    _stubs.setdefault(stub, original)
    return stub


def refuse(name: str, python: str, _digest: str) -> NoReturn:
    """Raise a stub's error. The digest makes the stubs of different code unequal."""
    raise ClassNeeded(
        f"the stored function {name} was compiled by Python {python} and has no source text, so "
        f"it cannot run on Python {PYTHON}. Replace it, for example in a migration; a "
        "replicated class migrates only if its code has changed"
    )


def is_stub(code: CodeType) -> bool:
    """Return whether code stands for a function that cannot run on this Python."""
    return code in _stubs


def is_generated(qualname: str) -> bool:
    """Return whether code with this qualified name was generated by `dataclass` or `namedtuple`."""
    return qualname.startswith(_GENERATED)
