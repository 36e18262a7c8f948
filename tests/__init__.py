"""The tests. Importing them changes `HOME`: see `tests.support.home`."""

import ast
import gc
import sys
from typing import Any

from tests.support.home import switch_home

switch_home()


def _parse_without_gc(*args: Any, _parse: Any = ast.parse, **kwargs: Any) -> Any:
    """`ast.parse` for the Pythons in which it raises `SystemError` if a second parse begins during
    the first. Only a collection lets that happen: a finalizer formats a traceback, or lets another
    thread run. Pytest, Hypothesis and `inspect` all parse in the middle of tests."""
    if not gc.isenabled():
        return _parse(*args, **kwargs)
    gc.disable()
    try:
        return _parse(*args, **kwargs)
    finally:
        gc.enable()


if sys.version_info < (3, 11, 8):  # the bug came with 3.11.5, and Debian has copied it to 3.11.2
    ast.parse = _parse_without_gc
