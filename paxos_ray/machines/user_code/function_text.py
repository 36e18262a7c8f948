"""Stores functions as source text, which unlike bytecode works on any Python version."""

import __future__

import ast
import dis
import linecache
from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from functools import lru_cache
from hashlib import blake2b
from types import CodeType
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.bytecode import nested_code, without_positions

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

NO_FILE: Final = "<dynamic-code>"

EVALUATES_ANNOTATIONS: Final = "\n# evaluates annotations"
"""Ends a function's text if the annotations in its body are values instead of strings."""

_STRING_ANNOTATIONS: Final = __future__.annotations.compiler_flag
_OUTER: Final = "_outer_"


class FunctionText(NamedTuple):
    """A `def` or `lambda` without its name, decorators, defaults and annotations.

    `free` lists the variables that it captures from enclosing functions.
    """

    qualname: str
    text: str
    free: tuple[str, ...]

    @classmethod
    def of(cls, code: CodeType, definition: Definition) -> FunctionText:
        """Build the source text for code that was compiled from `definition`."""
        given = definition.args
        arguments = ast.arguments(
            posonlyargs=[ast.arg(each.arg) for each in given.posonlyargs],
            args=[ast.arg(each.arg) for each in given.args],
            vararg=given.vararg and ast.arg(given.vararg.arg),
            kwonlyargs=[ast.arg(each.arg) for each in given.kwonlyargs],
            kw_defaults=[None] * len(given.kwonlyargs),
            kwarg=given.kwarg and ast.arg(given.kwarg.arg),
        )
        node = replace(definition, args=arguments)
        if not isinstance(node, ast.Lambda):
            vars(node).update(name="_function_", decorator_list=[], returns=None, type_params=[])
        return cls(code.co_qualname, ast.unparse(node), code.co_freevars)


@lru_cache(maxsize=1024)
def compiled(function: FunctionText) -> CodeType:
    """Compile a function for this Python version. May raise `SyntaxError`."""
    *outer, name = parts = function.qualname.split(".")
    # Private names such as `self.__total` are mangled with the nearest class's name.
    classes = [a for a, b in zip(outer, parts[1:], strict=True) if "<" not in a and b != "<locals>"]
    free = ", ".join(function.free)
    # Inside a class, a function that mentions `super` would capture `__class__`.
    scope = f"class {classes[-1]}" if classes else "def _()"
    tree: Any = ast.parse(f"{scope}:\n def {_OUTER}({free}): pass")
    tree.body[0].body[0].body = (definition,) = ast.parse(function.text).body
    if free and not isinstance(definition, ast.Expr):
        # A stored closure has a cell for each variable, even one that only an annotation used.
        definition.body += ast.parse(f"if False: {free}").body  # type: ignore[attr-defined]
    # Register the source for tracebacks, and so that `located` finds nested functions.
    file = f"<stored function {blake2b(function.text.encode(), digest_size=8).hexdigest()}>"
    linecache.cache[file] = len(function.text), None, function.text.splitlines(keepends=True), file
    flags = 0 if function.text.endswith(EVALUATES_ANNOTATIONS) else _STRING_ANNOTATIONS
    code: CodeType = compile(tree, file, "exec", flags, dont_inherit=True)
    for _ in ("scope", "outer function", "function"):
        code = next(each for each in code.co_consts if type(each) is CodeType)
    renamed: CodeType = _renamed(code, code.co_qualname, function.qualname)
    return renamed.replace(co_name=name)


def _renamed(value: Any, old: str, new: str) -> Any:
    """Replace the prefix `old` in the qualified names of nested functions and classes."""
    if type(value) is CodeType:
        constants = tuple(_renamed(each, old, new) for each in value.co_consts)
        return value.replace(co_qualname=_renamed(value.co_qualname, old, new), co_consts=constants)
    return new + value.removeprefix(old) if type(value) is str and value.startswith(old) else value


def syntax_of(file: str) -> ast.Module:
    """Return a file's syntax tree, which is empty if it is unreadable. Do not modify it."""
    return _source_of(file).tree


def definition_of(code: CodeType) -> Definition | None:
    """Return a definition in the code's file that compiles to this code, or None.

    The file may have been edited since it was imported.
    """
    source = _source_of(code.co_filename)
    wanted = without_positions(code)
    for namesake in source.namesakes(code):
        if without_positions(namesake) == wanted:
            return source.at_position_of(namesake)
    return None


def located(code: CodeType) -> Definition | None:
    """Return the definition at the code's position in its file, whatever that compiles to."""
    return _source_of(code.co_filename).at_position_of(code)


class _Source:
    """A file's definitions, and the code that they compile to."""

    def __init__(self, text: str) -> None:
        try:
            self.tree = ast.parse(text)
        except SyntaxError:
            self.tree = ast.parse("")
        self._definitions: dict[tuple[str, int], list[Definition]] = {}
        for node in ast.walk(self.tree):
            if isinstance(node, Definition):
                line = [*getattr(node, "decorator_list", ()), node][0].lineno
                name = getattr(node, "name", "<lambda>")
                self._definitions.setdefault((name, line), []).append(node)
        self._code: dict[tuple[int, bool], dict[str, list[CodeType]]] = {}

    def at_position_of(self, code: CodeType) -> Definition | None:
        found = self._definitions.get((code.co_name, code.co_firstlineno), [])
        if len(found) > 1:  # several lambdas on one line; the inner ones come last
            found = [node for node in found if _encloses(node.body, code)]
        return found[-1] if found else None

    def namesakes(self, code: CodeType) -> Iterator[CodeType]:
        """Yield the file's code with this code's name, starting with any on the same line.

        A notebook compiles each statement alone, which can result in other bytecode.
        """
        flags = code.co_flags & _STRING_ANNOTATIONS
        for is_whole in (True, False):
            if (flags, is_whole) not in self._code:
                self._code[flags, is_whole] = self._compile(flags, is_whole)
            found = self._code[flags, is_whole].get(code.co_name, ())
            yield from sorted(found, key=lambda each: each.co_firstlineno != code.co_firstlineno)

    def _compile(self, flags: int, is_whole: bool) -> dict[str, list[CodeType]]:
        by_name: dict[str, list[CodeType]] = {}
        flags |= ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
        for body in [self.tree.body] if is_whole else ([each] for each in self.tree.body):
            with suppress(SyntaxError):
                module = compile(ast.Module(body), NO_FILE, "exec", flags, dont_inherit=True)
                for code in nested_code(module):
                    by_name.setdefault(code.co_name, []).append(code)
        return by_name


def _source_of(file: str) -> _Source:
    linecache.checkcache(file)
    return _parsed("".join(linecache.getlines(file)))


_parsed = lru_cache(maxsize=16)(_Source)


def _encloses(body: Any, code: CodeType) -> bool:
    instructions = (each for each in dis.get_instructions(code) if each.opname != "RETURN_VALUE")
    spans = [e.positions for e in instructions if e.positions and e.positions.end_col_offset]
    return bool(spans) and all(
        (body.lineno, body.col_offset) <= (span.lineno, span.col_offset)
        and (span.end_lineno, span.end_col_offset) <= (body.end_lineno, body.end_col_offset)
        for span in spans
    )
