"""Stores functions as source text, which unlike bytecode works on any Python version."""

import __future__

import ast
import dis
import linecache
from copy import deepcopy
from functools import lru_cache
from hashlib import blake2b
from types import CodeType
from typing import Any, Final, NamedTuple

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda

NO_FILE: Final = "<dynamic-code>"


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
        node = deepcopy(definition)
        node.args.defaults = []
        node.args.kw_defaults = [None] * len(node.args.kwonlyargs)
        for argument in ast.walk(node.args):
            if isinstance(argument, ast.arg):
                argument.annotation = None
        if not isinstance(node, ast.Lambda):
            vars(node).update(name="_function_", decorator_list=[], returns=None, type_params=[])
        return cls(code.co_qualname, ast.unparse(node), code.co_freevars)


@lru_cache(maxsize=1024)
def compiled(function: FunctionText) -> CodeType:
    """Compile a function for this Python version. May raise `SyntaxError`."""
    *outer, name = parts = function.qualname.split(".")
    # Private names such as `self.__total` are mangled with the nearest class's name.
    classes = [a for a, b in zip(outer, parts[1:], strict=True) if "<" not in a and b != "<locals>"]
    tree: Any = ast.parse(f"class {['_', *classes][-1]}:\n def _({', '.join(function.free)}): pass")
    tree.body[0].body[0].body = ast.parse(function.text).body
    # Register the source so that `definition_of` finds nested functions, which may also be stored.
    file = f"<stored function {blake2b(function.text.encode(), digest_size=8).hexdigest()}>"
    linecache.cache[file] = len(function.text), None, function.text.splitlines(keepends=True), file
    code: CodeType = compile(tree, file, "exec", __future__.annotations.compiler_flag)
    for _ in ("class", "outer function", "function"):
        code = next(each for each in code.co_consts if type(each) is CodeType)
    return code.replace(co_name=name, co_qualname=function.qualname)


def syntax_of(file: str) -> ast.Module:
    """Return a file's syntax tree, which is empty if it is unreadable. Do not modify it."""
    linecache.checkcache(file)
    return _parsed("".join(linecache.getlines(file)))


@lru_cache(maxsize=16)
def _parsed(text: str) -> ast.Module:
    try:
        return ast.parse(text)
    except SyntaxError:
        return ast.parse("")


def definition_of(code: CodeType) -> Definition | None:
    """Return the definition that this code was compiled from, or None if it is not in a file."""
    found = [
        node
        for node in ast.walk(syntax_of(code.co_filename))
        if isinstance(node, Definition)
        and getattr(node, "name", "<lambda>") == code.co_name
        and [*getattr(node, "decorator_list", ()), node][0].lineno == code.co_firstlineno
    ]
    if len(found) > 1:  # several lambdas on one line; the inner ones come last
        found = [node for node in found if _encloses(node.body, code)]
    return found[-1] if found else None


def _encloses(body: Any, code: CodeType) -> bool:
    instructions = (each for each in dis.get_instructions(code) if each.opname != "RETURN_VALUE")
    spans = [e.positions for e in instructions if e.positions and e.positions.end_col_offset]
    return bool(spans) and all(
        (body.lineno, body.col_offset) <= (span.lineno, span.col_offset)
        and (span.end_lineno, span.end_col_offset) <= (body.end_lineno, body.end_col_offset)
        for span in spans
    )
