"""Finds the top-level packages that a file imports, without running it."""

import ast
import re
from collections.abc import Callable
from importlib.util import decode_source
from typing import Final

_IMPORT: Final = re.compile(r"from[ \t.](?:[\w. \t]*[ \t.])?import\b|import[ \t][\w., \t]+")
_FIRST_NAME: Final = re.compile(r"(?:^from|^import|,)[ \t]*(\w+)")


def imported_packages(content: bytes, is_wanted: Callable[[str], bool]) -> set[str]:
    """Return the top-level names in a file's `import` statements that satisfy `is_wanted`."""
    try:
        text = decode_source(content)
    except SyntaxError, ValueError, LookupError:
        return set()  # Python cannot import it either
    # Parsing is slow and few files mention a wanted package, so try a regex first. It also matches
    # strings and comments.
    statements = _IMPORT.findall(text.replace("\\\n", " "))
    names = {name for statement in statements for name in _FIRST_NAME.findall(statement)}
    candidates = set(filter(is_wanted, names))
    if not candidates:
        return candidates
    try:
        tree = ast.parse(content)
    except SyntaxError, ValueError, RecursionError:
        return candidates  # another version of Python may accept the file
    modules = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            modules += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            modules.append(node.module)
    return candidates & {module.partition(".")[0] for module in modules}
